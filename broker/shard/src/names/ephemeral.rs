//! Ids and names of ephemeral queues. Both encode the owning broker.

use bellwether_protocol::ids::{BrokerId, QueueId};
use uuid::Uuid;

use super::QueueKind;

/// The prefix of the names that the broker chooses.
pub const NAME_PREFIX: &str = "amq.gen-";

const BROKER_SHIFT: u32 = 80;
const BROKER_BITS: u128 = 0xffff_ffff << BROKER_SHIFT;

/// Builds an id. It starts with random bits, because those choose the coordinator's bucket.
///
/// ```text
/// | random: 16 | broker: 32 | version: 4 | random: 12 | variant: 2 | random: 62 |
/// ```
pub fn id(broker: BrokerId, random: u128) -> QueueId {
    QueueKind::Ephemeral.id(u128::from(broker.0) << BROKER_SHIFT | random & !BROKER_BITS)
}

/// The broker that owns the queue.
pub fn broker(queue: QueueId) -> BrokerId {
    BrokerId((queue.0.as_u128() >> BROKER_SHIFT) as u32)
}

/// The name of a server-named AMQP queue. It contains the id, so that any broker can tell the owner.
pub fn name(queue: QueueId) -> String {
    format!("{NAME_PREFIX}{}", queue.0.simple())
}

/// The id in a name that [`name`] built.
pub fn named(name: &str) -> Option<QueueId> {
    let queue = QueueId(Uuid::try_parse(name.strip_prefix(NAME_PREFIX)?).ok()?);
    QueueKind::of(queue).is_ephemeral().then_some(queue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_names_its_broker_and_differs_from_other_kinds() {
        for (number, random) in [(1, 0), (0, u128::MAX), (u32::MAX, 0), (7, rand::random())] {
            let queue = id(BrokerId(number), random);
            assert_eq!(QueueKind::of(queue), QueueKind::Ephemeral);
            assert_eq!(broker(queue), BrokerId(number));
            assert_eq!(named(&name(queue)), Some(queue));
            assert_eq!(named(&name(QueueId(Uuid::new_v4()))), None);
        }
    }
}
