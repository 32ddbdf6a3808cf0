//! Ids of ephemeral queues. The id alone tells that a queue is ephemeral, so a log found in the
//! journal can be recognized after its definition has gone with the owner's session.

use bellwether_protocol::ids::{BrokerId, QueueId};
use uuid::Uuid;

/// The prefix of the names that the broker chooses.
pub(crate) const NAME_PREFIX: &str = "amq.gen-";

/// A UUID version that no standard assigns. Durable queues use 4, and in-memory queues use 8.
const VERSION: u128 = 0xe << 76;
const VERSION_BITS: u128 = 0xf << 76;
/// The standard UUID variant.
const VARIANT: u128 = 0b10 << 62;
const VARIANT_BITS: u128 = 0b11 << 62;
const BROKER_SHIFT: u32 = 80;
const BROKER_BITS: u128 = 0xffff_ffff << BROKER_SHIFT;

/// Builds an id. It starts with random bits, because those choose the coordinator's bucket.
///
/// ```text
/// | random: 16 | broker: 32 | version: 4 | random: 12 | variant: 2 | random: 62 |
/// ```
pub(crate) fn id(broker: BrokerId, random: u128) -> QueueId {
    let random = random & !BROKER_BITS & !VERSION_BITS & !VARIANT_BITS;
    QueueId(Uuid::from_u128(u128::from(broker.0) << BROKER_SHIFT | VERSION | VARIANT | random))
}

/// Whether the id is that of an ephemeral queue.
#[must_use]
pub fn is(queue: QueueId) -> bool {
    queue.0.as_u128() & (VERSION_BITS | VARIANT_BITS) == VERSION | VARIANT
}

/// The broker that owns the queue.
pub(crate) fn broker(queue: QueueId) -> BrokerId {
    BrokerId((queue.0.as_u128() >> BROKER_SHIFT) as u32)
}

/// The name of a server-named AMQP queue. It contains the id, so that any broker can tell the owner.
pub(crate) fn name(queue: QueueId) -> String {
    format!("{NAME_PREFIX}{}", queue.0.simple())
}

/// The id in a name that [`name`] built.
pub(crate) fn named(name: &str) -> Option<QueueId> {
    Uuid::try_parse(name.strip_prefix(NAME_PREFIX)?).ok().map(QueueId).filter(|queue| is(*queue))
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::VirtualHost;

    use super::*;
    use crate::names::exclusive;

    #[test]
    fn id_names_its_broker_and_differs_from_other_kinds() {
        for (number, random) in [(1, 0), (0, u128::MAX), (u32::MAX, 0), (7, rand::random())] {
            let queue = id(BrokerId(number), random);
            assert!(is(queue) && !exclusive::is(queue));
            assert_eq!(broker(queue), BrokerId(number));
            assert!(!is(exclusive::id(BrokerId(number), &VirtualHost::default(), random)));
            assert!(!is(QueueId(Uuid::new_v4())));
            assert_eq!(named(&name(queue)), Some(queue));
            assert_eq!(named(&name(QueueId(Uuid::new_v4()))), None);
        }
    }
}
