//! The shared publisher: one [`Outbound`] per virtual host for all MQTT and STOMP connections of
//! this broker. Their messages share batches and one producer name, so a queue's work does not grow
//! with the number of devices.
//!
//! Connections add messages under a lock, within their own budgets. One task sends the batches and
//! returns the answers. It also finishes the publishes of connections that have ended.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use futures::future::BoxFuture;
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, oneshot};

use super::inbox::Inbox;
use super::leaders::Ports;
use super::outbound::{ChannelId, Finished, Message, Outbound, Route};
use super::{Service, lock};
use crate::shard::input::PublishOrigin;
use crate::stats::ExchangeCounts;

/// All messages have the same channel, so that any two can share a batch.
const CHANNEL: ChannelId = ChannelId { number: 0, opening: 0 };
/// How long an unused publisher is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Approximate memory that tracks one message until it is answered.
pub(super) const TRACKING_BYTES: u64 = 256;

/// The publishers that are in use, at most one per virtual host.
pub(super) type Publishers = Mutex<HashMap<VirtualHost, Arc<Publisher>>>;

/// The publisher of one virtual host.
pub(super) struct Publisher {
    state: Mutex<State>,
    outcomes: Arc<Outcomes>,
}

/// Who gets the answer to a message.
pub(super) enum Sender {
    /// With the message's number in that connection.
    Connection(Arc<Inbox>, u64),
    Broker(oneshot::Sender<Result<(), ErrorBody>>),
}

struct State {
    outbound: Outbound,
    /// The sender of each unanswered message, by tag.
    senders: FxHashMap<u64, Sender>,
    last_tag: u64,
    /// Messages and bytes published since the metrics were last updated.
    published: (u64, u64),
    /// Whether any message was added since then.
    has_new: bool,
    exchange_counts: ExchangeCounts,
    /// This publisher's share of the broker's unconfirmed bytes.
    counted_bytes: u64,
}

#[derive(Default)]
struct Outcomes {
    waiting: Mutex<Vec<(u64, Result<(), ErrorBody>)>>,
    /// Also notified when there are new messages.
    arrived: Notify,
}

impl PublishOrigin for Outcomes {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        lock(&self.waiting).extend(outcomes);
        self.arrived.notify_one();
    }
}

impl Service {
    /// Publishes a message of the broker itself, in the order of the calls. The caller bounds the
    /// unanswered messages, and need not poll the result.
    pub(crate) fn publish(
        self: &Arc<Self>,
        host: &VirtualHost,
        route: &Arc<Route>,
        message: &Message<'_>,
    ) -> BoxFuture<'static, Result<(), ErrorBody>> {
        if route.queues.is_empty() {
            return Box::pin(std::future::ready(Ok(())));
        }
        let ((reply, answer), closed) = (oneshot::channel(), self.closed.clone());
        Publisher::of(self, host).publish(Instant::now(), Sender::Broker(reply), route, message);
        Box::pin(async move {
            match closed.run_until_cancelled(answer).await {
                Some(Ok(result)) => result,
                Some(Err(_)) | None => {
                    Err(ErrorBody::unknown(ErrorCode::ShuttingDown, "this broker is stopping"))
                }
            }
        })
    }
}

impl Publisher {
    /// The publisher of `host`, which is started if necessary.
    pub fn of(service: &Arc<Service>, host: &VirtualHost) -> Arc<Publisher> {
        let start = || {
            let state = Mutex::new(State {
                outbound: Outbound::new(Arc::clone(&service.producers)),
                senders: FxHashMap::default(),
                last_tag: 0,
                published: (0, 0),
                has_new: false,
                exchange_counts: ExchangeCounts::default(),
                counted_bytes: 0,
            });
            let publisher = Arc::new(Publisher { state, outcomes: Arc::default() });
            let running = Arc::clone(&publisher).run(Arc::clone(service), host.clone());
            tokio::spawn(service.closed.clone().run_until_cancelled_owned(running));
            publisher
        };
        Arc::clone(lock(&service.publishers).entry(host.clone()).or_insert_with(start))
    }

    /// Adds a message. Unless `route` has no queues, `sender` gets an answer.
    pub fn publish(&self, now: Instant, sender: Sender, route: &Arc<Route>, message: &Message<'_>) {
        let state = &mut *lock(&self.state);
        if !std::mem::replace(&mut state.has_new, true) {
            self.outcomes.arrived.notify_one();
        }
        // A topic log's commands are not messages of users.
        if matches!(sender, Sender::Connection(..)) {
            state.published.0 += 1;
            state.published.1 += message.body.len() as u64;
            state.exchange_counts.add(&route.exchange, 1, route.queues.len());
        }
        if !route.queues.is_empty() {
            state.last_tag += 1;
            state.senders.insert(state.last_tag, sender);
            state.outbound.publish(now, (CHANNEL, Some(state.last_tag)), route, message);
        }
    }

    async fn run(self: Arc<Self>, service: Arc<Service>, host: VirtualHost) {
        let mut changes = service.catalog.changes();
        let ports = Ports { service: &service, origin: self.outcomes.clone() };
        loop {
            // The connections that are ready to run add their messages first, for larger batches.
            tokio::task::yield_now().await;
            let outcomes = std::mem::take(&mut *lock(&self.outcomes.waiting));
            let (is_busy, retry_at) = {
                let mut state = lock(&self.state);
                state.pump(outcomes, &ports);
                state.update_metrics(&service, &host);
                (state.counted_bytes > 0, state.outbound.wake_at())
            };
            let wake_at = retry_at.unwrap_or_else(|| Instant::now() + IDLE_TIMEOUT);
            tokio::select! {
                () = self.outcomes.arrived.notified() => {}
                Ok(()) = changes.changed(), if is_busy => lock(&self.state).outbound.recheck_leaders(),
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
        let mut publishers = lock(&service.publishers);
        let is_unused = Arc::strong_count(self) == 2 && !lock(&self.state).has_new;
        is_unused && publishers.remove(host).is_some()
    }
}

impl State {
    /// Handles the leaders' outcomes, sends what is due and answers the connections.
    fn pump(&mut self, outcomes: Vec<(u64, Result<(), ErrorBody>)>, ports: &Ports<'_>) {
        let (now, metrics) = (Instant::now(), &ports.service.metrics);
        for outcome in outcomes {
            self.outbound.handle_outcome(now, outcome, ports);
        }
        self.outbound.dispatch(now, ports);
        for Finished { receipt, created_at, refusal, .. } in self.outbound.take_finished() {
            let mut of_users = 0;
            let (refusal, tags) = (refusal.map(Arc::new), receipt.tags.into_iter().flatten());
            for sender in tags.filter_map(|tag| self.senders.remove(&tag)) {
                match sender {
                    Sender::Connection(inbox, number) => {
                        of_users += 1;
                        inbox.answer(number, refusal.clone());
                    }
                    Sender::Broker(reply) => {
                        let _caller_gone =
                            reply.send(refusal.as_deref().cloned().map_or(Ok(()), Err));
                    }
                }
            }
            if refusal.is_some() {
                metrics.refused_messages.add(receipt.messages);
            } else {
                metrics.confirmed_messages.add(of_users);
                metrics.confirm_seconds.observe_many(now - created_at, of_users);
            }
        }
    }

    fn update_metrics(&mut self, service: &Service, host: &VirtualHost) {
        let (metrics, published) = (&service.metrics, std::mem::take(&mut self.published));
        service.registry.exchanges.add(host, &mut self.exchange_counts);
        self.has_new = false;
        metrics.published_messages.add(published.0);
        metrics.published_bytes.add(published.1);
        let bytes = self.outbound.bytes() + TRACKING_BYTES * self.senders.len() as u64;
        metrics.publish_bytes_in_flight.add(bytes);
        metrics.publish_bytes_in_flight.subtract(std::mem::replace(&mut self.counted_bytes, bytes));
    }
}
