//! Topic logs in the cache. A topic log gets every message of `amq.topic`, so only its subscriptions
//! tell whether a message that reaches no other queue is unroutable.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bellwether_protocol::delayed_exchange::delay_queue_of;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::hidden_headers::asks_to_retain;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, QueueId};
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};
use bellwether_protocol::sparkplug;
use bellwether_protocol::topic_log::{EXCHANGE, exchange_name, is_topic_log_id, queue_name};
use bellwether_shard::publish::Leadership;
use bellwether_shard::shard::full_sessions::Content;
use bellwether_shard::shard::input::QueuePublish;
use bytes::Bytes;
use futures::future::BoxFuture;

use super::Catalog;
use super::exchange_types::is_delayed;

/// This broker's view of the MQTT and STOMP subscriptions.
pub trait TopicSubscribers: Send + Sync {
    /// Whether a subscription in this topic log matches a message. It must not read the catalog.
    /// `None` while this broker may not have read such a subscription yet.
    fn matches(
        &self,
        queue: QueueId,
        keys: &[&RoutingKey],
        headers: Option<&Bytes>,
    ) -> Option<bool>;

    /// Whether this broker has read of a session with this client id.
    fn has_session(&self, _queue: QueueId, _client_id: &str) -> bool {
        false
    }

    /// See [`bellwether_shard::shard::full_sessions::SessionPort::decide`].
    fn decide(&self, _log: QueueId, _contents: &[Content], _first: Offset) -> Option<Vec<bool>> {
        None
    }

    /// See [`bellwether_shard::shard::full_sessions::SessionPort::check_after_commit`].
    fn check_after_commit(self: Arc<Self>, _publish: &mut QueuePublish, _is_resend: bool) {}

    /// Changes soon after a subscription was added to any topic log.
    fn version(&self) -> u64;

    /// Whether a starting broker has yet to load this topic log. That ends after a fixed time.
    fn is_starting(&self, _queue: QueueId) -> bool {
        false
    }

    /// Waits, for a few seconds at most, until the topic logs have the current session limits.
    fn await_limits(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Waits, for a few seconds at most, until this broker has applied a topic log below `end`.
    /// Returns whether it has.
    fn await_offset(&self, _queue: QueueId, _end: u64) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
}

impl Catalog {
    pub fn topic_log(&self, host: &VirtualHost) -> Option<QueueId> {
        self.queue_named(host, &queue_name()).filter(|queue| is_topic_log_id(*queue))
    }

    /// Whether a message for this exchange may reach `amq.topic`.
    pub fn leads_to_topics(&self, host: &VirtualHost, exchange: &ExchangeName) -> bool {
        self.shared.tree().routing.leads_to(host, exchange, EXCHANGE)
    }

    pub fn topic_logs(&self) -> Vec<(VirtualHost, QueueId)> {
        let tree = self.shared.tree();
        let name = queue_name();
        let named = tree
            .names
            .iter()
            .filter_map(|(host, queues)| Some((host.clone(), *queues.get(&name)?)));
        named.filter(|(_, queue)| is_topic_log_id(*queue)).collect()
    }

    /// The epoch of a queue's last unclean election, or zero. `None` until its state is loaded.
    pub fn last_forced_epoch(&self, queue: QueueId) -> Option<Epoch> {
        let tree = self.shared.tree();
        let (_, state, _) = tree.queue(queue)?;
        Some(state.history.unclean_election.as_ref().map_or(Epoch(0), |taint| taint.epoch))
    }

    /// Whether a queue's leader, or a follower that it needs, has announced a full disk. This
    /// broker's own announcement may lag, so `is_own_full` replaces it.
    pub fn lacks_disk_space(&self, queue: QueueId, is_own_full: bool) -> bool {
        let tree = self.shared.tree();
        let is_full = |broker: BrokerId| match broker == self.me() {
            true => is_own_full,
            false => {
                tree.brokers.values().any(|it| it.disk_full && it.incarnation.broker == broker)
            }
        };
        let Some((_, state, _)) = tree.queue(queue) else { return false };
        let spared = state.isr.len().saturating_sub(usize::from(state.min_isr));
        state.isr.iter().filter(|member| is_full(member.broker)).count() > spared
            || matches!(tree.leader(queue), Leadership::Led(it) if is_full(it.incarnation.broker))
    }

    /// The queue in which scheduled messages wait for topic subscribers, once it has been created.
    ///
    /// # Errors
    /// The leader of that queue might route its messages to the bound queues a second time.
    pub fn subscriber_delay_queue(&self, host: &VirtualHost) -> Result<Option<QueueId>, ErrorBody> {
        let exchange = exchange_name();
        if self.delays_for_subscribers(host, &exchange) {
            return Ok(delay_queue_of(&exchange).and_then(|name| self.queue_named(host, &name)));
        }
        let text = "a scheduled message cannot wait for MQTT or STOMP subscribers; use the x-delay \
                    header, because amq.topic was declared as a delayed exchange";
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// Whether this exchange's delay queue holds messages for the topic log alone.
    pub(crate) fn delays_for_subscribers(&self, host: &VirtualHost, name: &ExchangeName) -> bool {
        name.as_str() == EXCHANGE
            && self.find_exchange(host, name).is_none_or(|(_, amqp)| !is_delayed(amqp.as_ref()))
    }

    pub fn set_topic_subscribers(&self, subscribers: Weak<dyn TopicSubscribers>) {
        self.shared.topic_subscribers.get_or_init(|| subscribers);
    }

    pub fn has_mqtt_session(&self, host: &VirtualHost, client_id: &str) -> bool {
        let subscribers = self.shared.topic_subscribers.get().and_then(Weak::upgrade);
        subscribers
            .zip(self.topic_log(host))
            .is_some_and(|(it, log)| it.has_session(log, client_id))
    }

    /// See [`TopicSubscribers::version`].
    pub fn subscriptions_version(&self) -> u64 {
        let subscribers = self.shared.topic_subscribers.get().and_then(Weak::upgrade);
        subscribers.map_or(0, |subscribers| subscribers.version())
    }

    /// Whether a publish is certain to be unroutable: see [`Catalog::is_wanted`].
    pub fn is_unwanted<'a>(
        &self,
        queues: &[QueueId],
        keys: impl IntoIterator<Item = &'a RoutingKey>,
        headers: Option<&Bytes>,
    ) -> bool {
        self.is_wanted(queues, keys, headers) == Some(false)
    }

    /// See [`TopicSubscribers::await_limits`].
    pub async fn await_session_limits(&self) {
        if let Some(subscribers) = self.shared.topic_subscribers.get().and_then(Weak::upgrade) {
            subscribers.await_limits().await;
        }
    }

    /// See [`TopicSubscribers::await_offset`].
    ///
    /// # Errors
    /// This broker has not got that far.
    pub async fn await_topic_log(&self, queue: QueueId, end: u64) -> Result<(), ErrorBody> {
        if let Some(subscribers) = self.shared.topic_subscribers.get().and_then(Weak::upgrade)
            && subscribers.await_offset(queue, end).await
        {
            return Ok(());
        }
        let text = "this broker is loading the topic log or lags behind it; ask again";
        Err(ErrorBody::not_done(ErrorCode::TimedOut, text))
    }

    /// Whether a mandatory publish must wait until this starting broker has loaded the topic log. It
    /// could otherwise be confirmed without a subscriber and without a return.
    pub fn awaits_subscribers(&self, queues: &[QueueId]) -> bool {
        let Some(log) = only_topic_log(queues) else { return false };
        let subscribers = self.shared.topic_subscribers.get().and_then(Weak::upgrade);
        subscribers.is_some_and(|it| it.is_starting(log))
            && self.shared.tree().leader(log) != Leadership::Stopped
    }

    /// Waits for the end of [`Catalog::awaits_subscribers`].
    pub async fn wait_for_subscribers(&self, queues: &[QueueId]) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(20);
        while self.awaits_subscribers(queues) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether a publish to these queues reaches a queue or a subscriber, or is retained. `None`
    /// while this broker cannot tell. A sender that can keep its message then does (G1).
    pub fn is_wanted<'a>(
        &self,
        queues: &[QueueId],
        keys: impl IntoIterator<Item = &'a RoutingKey>,
        headers: Option<&Bytes>,
    ) -> Option<bool> {
        let Some(log) = only_topic_log(queues) else { return Some(!queues.is_empty()) };
        let keys = Vec::from_iter(keys);
        let key = keys.first().map_or("", |key| key.as_str());
        let is_topic = !key.is_empty() && !key.contains(['+', '#']);
        if is_topic && headers.is_some_and(asks_to_retain) {
            return Some(true);
        }
        self.has_subscriber(log, &keys, headers, || self.escapes_sparkplug())
    }

    /// The caller may hold the tree's lock.
    pub(super) fn has_subscriber(
        &self,
        log: QueueId,
        keys: &[&RoutingKey],
        headers: Option<&Bytes>,
        escapes_sparkplug: impl FnOnce() -> bool,
    ) -> Option<bool> {
        let subscribers = self.shared.topic_subscribers.get()?.upgrade()?;
        let others = keys.iter().filter_map(|key| sparkplug::other_spelling(key.as_str()));
        let others: Vec<_> = others.filter_map(|key| RoutingKey::for_matching(&key).ok()).collect();
        if others.is_empty() || !escapes_sparkplug() {
            return subscribers.matches(log, keys, headers);
        }
        subscribers.matches(log, &Vec::from_iter(keys.iter().copied().chain(&others)), headers)
    }
}

/// The topic log, if a route has no other queue.
pub(super) fn only_topic_log(queues: &[QueueId]) -> Option<QueueId> {
    match queues {
        [queue] if is_topic_log_id(*queue) => Some(*queue),
        _ => None,
    }
}
