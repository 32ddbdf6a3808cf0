//! Queues that may have only so much: a leader refuses new messages before they are appended, or takes the oldest out.

use bellwether_coordinator::records::MODEL_OF_LENGTHS;
use bellwether_protocol::client::{Overflow, QueueLimits};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::ProducerName;
use bellwether_queue::Most;

use super::expiry::older_than;
use super::queue::LocalQueue;
use super::tools::Tools;

/// What a queue's leader goes by.
pub(super) fn most(limits: QueueLimits) -> Most {
    Most {
        messages: limits.max_length,
        bytes: limits.max_bytes,
        refuses: limits.overflow == Overflow::RejectPublish,
    }
}

impl LocalQueue {
    /// Whether it may have only so many messages, or bytes.
    pub(super) fn has_maximum(&self) -> bool {
        let limits = &self.definition.limits;
        limits.max_length.is_some() || limits.max_bytes.is_some()
    }

    /// Refuses messages that the queue does not have yet, when it has as much as it may have. What it has in part it takes whole: "not done" would not be
    /// true of that part.
    pub(super) fn check_room(&mut self, producer: Option<&ProducerName>) -> Result<(), ErrorBody> {
        let is_of_queue = |name: &ProducerName| name.is_of_dead_letters() || name.is_of_moved();
        let for_letters = producer.is_some_and(is_of_queue);
        let Some(full) = self.machine.is_full(for_letters) else { return Ok(()) };
        let words = format!(
            "queue {} is full: {full}; consume some, then send again",
            self.definition.name
        );
        Err(ErrorBody::not_done(ErrorCode::QueueFull, words))
    }

    /// Takes the oldest out where there are more than may be. Not before the consumers of the leader before this one had time to say what they hold: that
    /// looks as if it were ready until then, and is the oldest there is.
    pub(super) fn drop_oldest(&mut self, tools: &mut Tools) {
        if !self.has_maximum() {
            return;
        }
        let Some(leader) = &self.leader else { return };
        let waits = tools.now < leader.dispatch_from;
        if !leader.serves || leader.deleting || waits || self.replica.leads().is_none() {
            return;
        }
        // It could not read that. There is none as a rule: see `older_than`.
        if older_than(tools, MODEL_OF_LENGTHS).is_some() {
            return;
        }
        if let Some(record) = self.machine.drop_oldest() {
            self.append_own(tools, &record);
        }
    }
}
