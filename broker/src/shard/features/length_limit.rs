//! Queue length limits: on overflow the leader either rejects publishes before appending them or
//! drops the oldest messages.

use bellwether_coordinator::records::FEATURE_LEVEL_LENGTHS;
use bellwether_protocol::client::{Overflow, QueueLimits};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::Message;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::LengthLimit;

use super::expiry::broker_below_feature_level;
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
        let Some(full) = self.machine.is_full(for_letters) else { return Ok(()) };
        let text = format!(
            "queue {} is full: {full}; consume some, then send again",
            self.definition.name
        );
        Err(ErrorBody::not_done(ErrorCode::QueueFull, text))
    }

    /// Drops the oldest messages while the queue exceeds its limit, after delivering what the
    /// consumers have capacity for. Waits until the previous leader's consumers have had time to
    /// claim, because until then their messages look ready and are the oldest.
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
