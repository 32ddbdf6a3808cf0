//! The shared publisher: one [`Outbound`] per virtual host for all MQTT and STOMP connections of
//! this broker. Their messages share batches and one producer name, so a queue's work does not grow
//! with the number of devices.
//!
//! Connections add messages under a lock, within their own budgets. One task sends the batches and
//! returns the answers. It also finishes the publishes of connections that have ended.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::relay::AwaitedPublish;
use bellwether_cluster::stats::ExchangeCounts;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{RoutingKey, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::inline_task::InlineTask;
use bellwether_shard::shard::input::PublishOrigin;
use bellwether_telemetry::memory::{
    LARGE_MESSAGE_BYTES, SENT_PUBLISH_WEIGHT, SMALL_MESSAGE_BYTES_MAX,
};
use bellwether_telemetry::metrics::Metrics;
use bellwether_topics::Address;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, oneshot};

use super::command_order::AfterMessages;
use super::inbox::Inbox;
use super::leaders::Ports;
use super::outbound::{ChannelId, Finished, Holder, Message, Outbound, Route, Terms};
use super::{Published, Service};

/// Messages have the same channel, so that any two can share a batch.
const CHANNEL: ChannelId = ChannelId { number: 0, opening: 0 };
/// The exception: held messages for a queue that refuses overflow, which no other must wait with.
const HELD_CHANNEL: ChannelId = ChannelId { number: 1, opening: 0 };
/// How long an unused publisher is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Approximate memory that tracks one message until it is answered.
pub(super) const TRACKING_BYTES: u64 = 256;

/// The publishers that are in use, at most one per virtual host.
pub(super) type Publishers = Mutex<HashMap<VirtualHost, Arc<Publisher>>>;

/// The publisher of one virtual host.
pub(super) struct Publisher {
    state: Mutex<State>,
    metrics: Arc<Metrics>,
    outcomes: Arc<Outcomes>,
    command_outcomes: Arc<Outcomes>,
}

/// Who gets the answer to a message.
pub(super) enum Sender {
    /// With the message's number in that connection.
    Connection(Arc<Inbox>, u64),
    /// A connection's deferred part of a message, which was counted with its first part.
    Part(Arc<Inbox>, u64),
    Broker(oneshot::Sender<Result<(), ErrorBody>>),
}

/// What only some publishes have.
#[derive(Default)]
pub(super) struct Extras<'a> {
    pub address: Option<&'a Address>,
    pub holder: Option<&'a Arc<Holder>>,
    /// Whether the client is told if the message is unroutable.
    pub mandatory: bool,
    pub terms: Terms,
    pub awaited: Option<AwaitedPublish>,
}

struct State {
    outbound: Outbound,
    /// The topic log's commands; see [`AfterMessages`].
    commands: Outbound,
    /// The sender of each unanswered message, by tag.
    senders: FxHashMap<u64, Sender>,
    last_tag: u64,
    published: Published,
    /// Whether any message was added since the metrics were last updated.
    has_new: bool,
    exchange_counts: ExchangeCounts,
    /// This publisher's share of the broker's unconfirmed bytes.
    counted_bytes: u64,
}

#[derive(Default)]
pub(super) struct Outcomes {
    waiting: Mutex<Vec<(u64, Result<(), ErrorBody>)>>,
    /// Also notified when there are new messages.
    pub arrived: Notify,
}

impl Outcomes {
    pub fn pass_to(&self, outbound: &mut Outbound, now: Instant, ports: &Ports<'_>) {
        let outcomes = std::mem::take(&mut *self.waiting.lock());
        for outcome in outcomes {
            outbound.handle_outcome(now, outcome, ports);
        }
    }
}

impl PublishOrigin for Outcomes {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.waiting.lock().extend(outcomes);
        self.arrived.notify_one();
    }
}

impl Service {
    /// Publishes a message of the broker itself, in the order of the calls. The caller bounds the
    /// unanswered messages, and need not poll the result.
    pub fn publish(
        self: &Arc<Self>,
        host: &VirtualHost,
        route: &Arc<Route>,
        message: &Message<'_>,
    ) -> BoxFuture<'static, Result<(), ErrorBody>> {
        if route.queues.is_empty() {
            return Box::pin(std::future::ready(Ok(())));
        }
        let (reply, answer) = oneshot::channel();
        let closed = self.closed.clone();
        let publisher = Publisher::of(self, host);
        publisher.publish(Instant::now(), Sender::Broker(reply), route, message, Extras::default());
        Box::pin(async move {
            match closed.run_until_cancelled(answer).await {
                Some(Ok(result)) => result,
                Some(Err(_)) | None => {
                    Err(ErrorBody::unknown(ErrorCode::ShuttingDown, "this broker is stopping"))
                }
            }
        })
    }

    /// The address that takes a message to the subscribers of its permitted `CC` and `BCC` keys.
    pub fn address_for_keys(&self, route: &Route, keys: &[RoutingKey]) -> Option<Address> {
        let is_needed = !keys.is_empty() && route.queues.iter().copied().any(is_topic_log_id);
        if !is_needed {
            return None;
        }
        let extra_keys = keys.iter().map(|key| key.printable().to_string()).collect();
        Some(Address { topic: None, extra_keys })
    }

    /// Whether any shared publisher holds messages at an operator's cap.
    pub(super) fn holds_at_caps(&self) -> bool {
        self.publishers.lock().values().any(|it| it.is_capped())
    }

    /// Whether a queue has no space for messages, as far as this broker knows.
    pub fn lacks_space(&self, host: &VirtualHost, queue: QueueId) -> bool {
        let publisher = self.publishers.lock().get(host).cloned();
        publisher.is_some_and(|it| it.state.lock().outbound.lacks_space_in(queue))
            || self.catalog.lacks_disk_space(queue, self.metrics.disk_full.get() > 0)
    }
}

impl Publisher {
    /// Whether it holds messages at an operator's cap.
    pub(crate) fn is_capped(&self) -> bool {
        self.state.lock().outbound.is_capped()
    }

    /// The publisher of `host`, which is started if necessary.
    pub fn of(service: &Arc<Service>, host: &VirtualHost) -> Arc<Publisher> {
        let start = || {
            let state = Mutex::new(State {
                outbound: service.new_outbound(),
                commands: Outbound::new(Arc::clone(&service.producers)),
                senders: FxHashMap::default(),
                last_tag: 0,
                published: Published::default(),
                has_new: false,
                exchange_counts: ExchangeCounts::default(),
                counted_bytes: 0,
            });
            let publisher = Arc::new(Publisher {
                state,
                metrics: Arc::clone(&service.metrics),
                outcomes: Arc::default(),
                command_outcomes: Arc::default(),
            });
            let running = Arc::clone(&publisher).run(Arc::clone(service), host.clone());
            let closed = service.closed.clone();
            let running = async move {
                closed.run_until_cancelled_owned(running).await;
            };
            tokio::spawn(InlineTask::new(running));
            publisher
        };
        Arc::clone(service.publishers.lock().entry(host.clone()).or_insert_with(start))
    }

    /// Adds a message. Unless `route` has no queues, `sender` gets an answer.
    pub fn publish(
        &self,
        now: Instant,
        sender: Sender,
        route: &Arc<Route>,
        message: &Message<'_>,
        extras: Extras<'_>,
    ) {
        let state = &mut *self.state.lock();
        if !std::mem::replace(&mut state.has_new, true) {
            self.outcomes.arrived.notify_one();
        }
        // A topic log's commands are not messages of users.
        if matches!(sender, Sender::Connection(..)) {
            state.published.count(message.body);
            state.exchange_counts.add(&route.exchange, 1, route.queues.len(), extras.mandatory);
        }
        if !route.queues.is_empty() {
            let is_command = matches!(sender, Sender::Broker(_)) && route.exchange.is_default();
            let outbound = if is_command { &mut state.commands } else { &mut state.outbound };
            state.last_tag += 1;
            state.senders.insert(state.last_tag, sender);
            outbound.set_terms(extras.terms);
            let is_held = extras.holder.is_some_and(|it| matches!(**it, Holder::AtAnyRefusal));
            let may_wait = is_held && route.run_limit.is_some();
            let receipt = (if may_wait { HELD_CHANNEL } else { CHANNEL }, Some(state.last_tag));
            outbound.publish_addressed(now, receipt, route, message, None, extras.address);
            if let Some(holder) = extras.holder {
                outbound.hold(route, holder);
            }
            if let Some(awaited) = extras.awaited {
                outbound.finish_with_last(route, awaited);
            }
            // Every ready connection runs before the task counts this message and its copy.
            if message.bytes() > SMALL_MESSAGE_BYTES_MAX {
                let bytes = message.bytes()
                    + (SENT_PUBLISH_WEIGHT - 1) * message.bytes().min(LARGE_MESSAGE_BYTES);
                self.metrics.publish_bytes_in_flight.add(bytes);
                state.counted_bytes += bytes;
            }
        }
    }

    /// Counts a message as routed by `route`, although no queue needs it. Waking the publisher's task
    /// for that would cost more than the message has so far.
    pub fn count_skipped(
        &self,
        service: &Service,
        host: &VirtualHost,
        route: &Route,
        message: &Message<'_>,
    ) {
        let state = &mut *self.state.lock();
        state.published.count(message.body);
        state.exchange_counts.add(&route.exchange, 1, route.queues.len(), false);
        state.published.flush(&service.metrics);
        service.registry.exchanges.add(host, &mut state.exchange_counts);
    }

    async fn run(self: Arc<Self>, service: Arc<Service>, host: VirtualHost) {
        let mut changes = service.catalog.changes();
        loop {
            // The connections that are ready to run add their messages first, for larger batches.
            tokio::task::yield_now().await;
            let (is_busy, retry_at) = {
                let mut state = self.state.lock();
                state.pump(&self, &service);
                state.update_metrics(&service, &host);
                let retries = state.outbound.wake_at().into_iter().chain(state.commands.wake_at());
                (state.counted_bytes > 0, retries.min())
            };
            let wake_at = retry_at.unwrap_or_else(|| Instant::now() + IDLE_TIMEOUT);
            tokio::select! {
                () = self.outcomes.arrived.notified() => {}
                () = self.command_outcomes.arrived.notified() => {}
                Ok(()) = changes.changed(), if is_busy => {
                    let mut state = self.state.lock();
                    state.outbound.recheck_leaders();
                    state.commands.recheck_leaders();
                }
                () = tokio::time::sleep_until(wake_at.into()) => {
                    if !is_busy && self.retire(&service, &host) {
                        return;
                    }
                }
            }
        }
    }

    /// Removes the publisher if it has no new message, and only its task and the table hold it.
    fn retire(self: &Arc<Self>, service: &Service, host: &VirtualHost) -> bool {
        let mut publishers = service.publishers.lock();
        let is_unused = Arc::strong_count(self) == 2 && !self.state.lock().has_new;
        is_unused && publishers.remove(host).is_some()
    }
}

impl State {
    /// Handles the leaders' outcomes, sends what is due and answers the connections.
    fn pump(&mut self, publisher: &Publisher, service: &Service) {
        let now = Instant::now();
        let ports = &Ports { service, origin: publisher.outcomes.clone() };
        publisher.outcomes.pass_to(&mut self.outbound, now, ports);
        self.outbound.dispatch(now, ports);
        let ports = &Ports { service, origin: publisher.command_outcomes.clone() };
        publisher.command_outcomes.pass_to(&mut self.commands, now, ports);
        self.commands.dispatch(now, &AfterMessages { ports, messages: &self.outbound });
        for finished in service.take_finished(&mut self.outbound) {
            self.answer_senders(finished, now, service);
        }
        for finished in self.commands.take_finished() {
            self.answer_senders(finished, now, service);
        }
    }

    fn answer_senders(&mut self, finished: Finished, now: Instant, service: &Service) {
        let Finished { receipt, created_at, refusal, .. } = finished;
        let refusal = refusal.map(Arc::new);
        let mut user_messages = 0;
        for tag in receipt.tags.into_iter().flatten() {
            match self.senders.remove(&tag) {
                Some(Sender::Connection(inbox, number)) => {
                    user_messages += 1;
                    inbox.answer(number, refusal.clone());
                }
                Some(Sender::Part(inbox, number)) => inbox.answer(number, refusal.clone()),
                Some(Sender::Broker(reply)) => {
                    let result = match &refusal {
                        Some(error) => Err(ErrorBody::clone(error)),
                        None => Ok(()),
                    };
                    let _caller_gone = reply.send(result);
                }
                None => {}
            }
        }
        let metrics = &service.metrics;
        if refusal.is_some() {
            metrics.refused_messages.add(receipt.messages);
        } else {
            metrics.confirmed_messages.add(user_messages);
            metrics.confirm_seconds.observe_many(now - created_at, user_messages);
        }
    }

    fn update_metrics(&mut self, service: &Service, host: &VirtualHost) {
        let metrics = &service.metrics;
        service.registry.exchanges.add(host, &mut self.exchange_counts);
        self.has_new = false;
        self.published.flush(metrics);
        let tracking_bytes = TRACKING_BYTES * self.senders.len() as u64;
        let bytes = self.outbound.bytes() + self.commands.bytes() + tracking_bytes;
        metrics.publish_bytes_in_flight.add(bytes);
        metrics.publish_bytes_in_flight.subtract(self.counted_bytes);
        self.counted_bytes = bytes;
    }
}
