//! Queue length limits: on overflow the leader either rejects publishes before appending them or
//! drops the oldest messages.

use bellwether_coordinator::records::FEATURE_LEVEL_LENGTHS;
use bellwether_protocol::client::{Overflow, QueueLimits};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::Message;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::LengthLimit;

use super::expiry::broker_below_feature_level;
use crate::names::amqp_producer::is_amqp_producer;
use crate::shard::context::ShardContext;
use crate::shard::queue::LocalQueue;

/// Converts a queue's limits to the state machine's length limit.
pub(crate) fn length_limit(limits: QueueLimits) -> LengthLimit {
    LengthLimit {
        messages: limits.max_length,
        bytes: limits.max_bytes,
        reject_publish: limits.overflow == Overflow::RejectPublish,
    }
}

/// An AMQP connection takes `QueueFull` for the length limit, and gives the messages up. Any other
/// lack of space therefore gets a code on which it blocks the publisher and retries.
pub(crate) fn retried_for_amqp(error: ErrorBody, producer: Option<&ProducerName>) -> ErrorBody {
    // A connection also publishes the dead letters of `reject-publish-dlx`.
    let is_of_amqp = |name: &ProducerName| is_amqp_producer(name) || name.is_of_dead_letters();
    match error.code == ErrorCode::QueueFull && producer.is_some_and(is_of_amqp) {
        true => ErrorBody { code: ErrorCode::DiskFull, ..error },
        false => error,
    }
}

impl LocalQueue {
    /// Whether the queue has a message or byte limit.
    pub(crate) fn has_length_limit(&self) -> bool {
        let limits = &self.definition.limits;
        limits.max_length.is_some() || limits.max_bytes.is_some()
    }

    /// Whether the queue drops its oldest messages on overflow.
    pub(crate) fn drops_head(&self) -> bool {
        self.has_length_limit() && self.definition.limits.overflow != Overflow::RejectPublish
    }

    /// Whether a short wait of a consumer would cost messages: they are dropped at the limit, or
    /// refused to AMQP publishers, which do not resend.
    pub(crate) fn loses_overflow(&self) -> bool {
        self.drops_head() || self.has_length_limit() && self.definition.amqp.is_some()
    }

    /// Measures a message for the byte limit. Queues declared over AMQP count only the body, as
    /// RabbitMQ does.
    pub(crate) fn message_size(&self) -> fn(&Message) -> usize {
        match self.definition.amqp {
            Some(_) => |message| message.body.len(),
            None => Message::size,
        }
    }

    /// Rejects new messages if the queue is full. Not called for a partly stored publish, for which
    /// "not done" would be false.
    pub(crate) fn check_capacity(
        &mut self,
        producer: Option<&ProducerName>,
    ) -> Result<(), ErrorBody> {
        let is_of_queue = |name: &ProducerName| name.is_of_dead_letters() || name.is_of_moved();
        let for_letters = producer.is_some_and(is_of_queue);
        let error = |full: String| {
            let name = &self.definition.name;
            let text = format!("queue {name} is full: {full}; consume some, then send again");
            ErrorBody::not_done(ErrorCode::QueueFull, text)
        };
        if let Some(backlog) = self.machine.dead_letter_backlog(for_letters) {
            return Err(retried_for_amqp(error(backlog), producer));
        }
        // RabbitMQ delivers before it counts, so a burst that the consumers can take is not refused.
        let after_dispatch = producer.is_some_and(is_amqp_producer);
        self.machine.overflow(for_letters, after_dispatch).map_or(Ok(()), |full| Err(error(full)))
    }

    /// Drops the oldest messages while the queue exceeds its limit, after delivering what the
    /// consumers have capacity for. Waits for the takeover, because until then the messages of the
    /// previous leader's consumers look ready and are the oldest.
    pub(crate) fn drop_oldest(&mut self, ctx: &mut ShardContext) {
        if !self.drops_head() || !self.deliver_before_removal(ctx) {
            return;
        }
        let Some(leader) = &self.leader else { return };
        if !leader.serving || leader.deleting || self.replica.leader_epoch().is_none() {
            return;
        }
        // An older broker could not read the record. Normally there is none; see
        // `broker_below_feature_level`.
        if broker_below_feature_level(ctx, FEATURE_LEVEL_LENGTHS).is_some() {
            return;
        }
        if let Some(record) = self.machine.drop_oldest() {
            self.append_machine_record(ctx, &record);
        }
    }
}
