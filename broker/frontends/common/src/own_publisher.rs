//! A publisher that belongs to one [`Connection`]. It suits clients that send large batches: their
//! messages take no lock, and are answered in ranges.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_amqp::Exception;
use bellwether_cluster::stats::ExchangeCounts;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::ExchangeName;
use tokio::sync::watch;

use super::leaders::Ports;
use super::outbound::{ChannelId, Finished, Message, Outbound, PublishingId, Route};
use super::publisher::Outcomes;
use super::{Connection, Published, Service};

/// Approximate memory with which the caller tracks one message until it is answered.
const TRACKING_BYTES: u64 = 32;

/// Publishes through the default exchange, and retries across failovers.
pub struct OwnPublisher {
    service: Arc<Service>,
    outbound: Outbound,
    outcomes: Arc<Outcomes>,
    changes: watch::Receiver<u64>,
    published: Published,
    unanswered: u64,
    /// This publisher's share of the broker's unconfirmed bytes.
    counted_bytes: u64,
}

/// The answer to some messages of one sender. Without a refusal, their queue has committed them
/// (G1) or has been deleted.
pub struct AnsweredRange {
    pub sender: u64,
    pub numbers: Range<u64>,
    pub refusal: Option<ErrorBody>,
}

impl OwnPublisher {
    pub fn new(service: &Arc<Service>) -> OwnPublisher {
        OwnPublisher {
            service: Arc::clone(service),
            outbound: service.new_outbound(),
            outcomes: Arc::default(),
            changes: service.catalog.changes(),
            published: Published::default(),
            unanswered: 0,
            counted_bytes: 0,
        }
    }

    /// Adds a sender's message under `number`. `route` has one queue.
    pub fn publish(
        &mut self,
        now: Instant,
        (sender, number): (u64, u64),
        route: &Arc<Route>,
        message: &Message<'_>,
        id: Option<PublishingId<'_>>,
    ) {
        let receipt = (ChannelId { number: 0, opening: sender }, Some(number));
        self.published.count(message.body);
        self.unanswered += 1;
        match id {
            Some(id) => self.outbound.publish_with_id(now, receipt, route, message, id),
            None => self.outbound.publish(now, receipt, route, message),
        }
    }

    /// Handles the leaders' outcomes and sends what is due. Returns the new answers.
    pub fn pump(&mut self, connection: &mut Connection) -> Vec<AnsweredRange> {
        let mut answers = Vec::new();
        if self.unanswered == 0 {
            return answers;
        }
        let now = Instant::now();
        let ports = Ports { service: &self.service, origin: self.outcomes.clone() };
        self.outcomes.pass_to(&mut self.outbound, now, &ports);
        self.outbound.dispatch(now, &ports);
        let metrics = &self.service.metrics;
        for finished in self.service.take_finished(&mut self.outbound) {
            let Finished { receipt, created_at, refusal, .. } = finished;
            self.unanswered -= receipt.messages;
            if let Some(error) = &refusal {
                metrics.refused_messages.add(receipt.messages);
                self.service.unconfirmed_refused(&error.message, &connection.client);
            } else {
                metrics.confirmed_messages.add(receipt.messages);
                metrics.confirm_seconds.observe_many(now - created_at, receipt.messages);
            }
            let sender = receipt.channel.opening;
            for numbers in receipt.tags {
                answers.push(AnsweredRange { sender, numbers, refusal: refusal.clone() });
            }
        }
        self.account(connection);
        answers
    }

    /// Waits until [`OwnPublisher::pump`] has work or the catalog has changed. Cancel-safe.
    pub async fn progress(&mut self) {
        let retry_at = self.outbound.wake_at();
        let retry = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now).into());
        tokio::select! {
            () = self.outcomes.arrived.notified() => {}
            Ok(()) = self.changes.changed() => self.outbound.recheck_leaders(),
            () = retry, if retry_at.is_some() => {}
        }
    }

    /// Gives up the messages for queues that have had no working leader for `limit`, and returns
    /// those queues. The next pump answers the messages.
    pub fn give_up_stalled(&mut self, now: Instant, limit: Duration) -> Vec<QueueId> {
        let outbound = &mut self.outbound;
        let is_stalled = |queue: &QueueId| {
            outbound.unsent_since(*queue).is_some_and(|since| since + limit <= now)
                && !outbound.lacks_space_in(*queue)
        };
        let stalled = Vec::from_iter(outbound.queues_with_unsent().filter(is_stalled));
        for queue in &stalled {
            let text = format!("the stream was unavailable for {limit:?}");
            outbound.give_up(now, *queue, &ErrorBody::unknown(ErrorCode::TimedOut, text));
        }
        stalled
    }

    /// Fails if a network partition keeps messages from their leader.
    pub fn check_leaders_reachable(&self) -> Result<(), Exception> {
        self.service.check_leaders_reachable(self.outbound.queues_with_unsent())
    }

    /// Waits, for a limited time, until the messages of a closed connection are answered.
    pub async fn finish(&mut self, connection: &mut Connection) {
        let mut give_up = std::pin::pin!(connection.give_up_on_publishes());
        self.pump(connection);
        while self.unanswered > 0 {
            tokio::select! {
                () = self.progress() => drop(self.pump(connection)),
                () = &mut give_up => return,
            }
        }
    }

    fn account(&mut self, connection: &mut Connection) {
        let Service { metrics, registry, .. } = &*self.service;
        if self.published.messages() > 0 {
            let mut counts = ExchangeCounts::default();
            counts.add(&ExchangeName::default(), self.published.messages() as u32, 1, false);
            registry.exchanges.add(&connection.client.host, &mut counts);
            connection.meters.published.add(connection.now, self.published.messages());
            self.published.flush(metrics);
        }
        let bytes = self.outbound.bytes() + TRACKING_BYTES * self.unanswered;
        metrics.publish_bytes_in_flight.add(bytes);
        metrics.publish_bytes_in_flight.subtract(self.counted_bytes);
        self.counted_bytes = bytes;
        connection.set_own_publisher_bytes(bytes);
    }
}

impl Drop for OwnPublisher {
    fn drop(&mut self) {
        self.service.metrics.publish_bytes_in_flight.subtract(self.counted_bytes);
    }
}
