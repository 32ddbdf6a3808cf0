//! The priority that a queue stores for a message.

use bellwether_protocol::amqp_properties::{Envelope, Property, PropertyList};
use bellwether_protocol::client::QueueLimits;
use bellwether_protocol::message::Message;
use bellwether_queue::LOW_PRIORITY_MIN;

/// The priority of a quorum queue's messages that state none.
const QUORUM_DEFAULT: u8 = 4;

/// The highest priority of a quorum queue.
const QUORUM_MAX: u8 = 31;

/// Whether the stored priorities from [`LOW_PRIORITY_MIN`] up are free to stand for low ones.
pub(super) fn has_low_priorities(limits: QueueLimits) -> bool {
    limits.max_priority.is_none_or(|max| max < LOW_PRIORITY_MIN)
}

/// The stored priority in a quorum queue: the distance from the default, which wraps around below
/// it. `priority` is 0 also for a message that states none.
pub(super) fn quorum_priority(message: &Message, priority: u8) -> u8 {
    let is_stated = || {
        let (envelope, _) = Envelope::split(message.headers.as_ref()?)?;
        PropertyList::parse(envelope.properties)?.get(Property::Priority)
    };
    match priority > 0 || is_stated().is_some() {
        true => priority.min(QUORUM_MAX).wrapping_sub(QUORUM_DEFAULT),
        false => 0,
    }
}
