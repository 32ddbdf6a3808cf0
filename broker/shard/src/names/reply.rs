//! Ids and names of reply queues. The name encodes the owning broker, so publishing needs no
//! lookup and the queue is never stored in the coordinator.

use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use uuid::Uuid;

use super::QueueKind;

/// The name prefix reserved for reply queues.
const PREFIX: &str = "bellwether.gen-";

/// AMQP's direct reply-to addresses are the name of a reply queue after this prefix.
const REPLY_TO_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// Builds an id. The 74 bits after the broker and the virtual host are random, so the name cannot
/// be guessed.
///
/// ```text
/// | broker: 32 | hash of the virtual host: 16 | version: 4 | random: 12 | variant: 2 | random: 62 |
/// ```
pub fn id(broker: BrokerId, host: &VirtualHost, random: u128) -> QueueId {
    let place = u128::from(broker.0) << 96 | u128::from(hash(host)) << 80;
    QueueKind::Reply.id(place | random & ((1 << 80) - 1))
}

/// The broker that holds the queue in memory.
pub fn broker(queue: QueueId) -> BrokerId {
    BrokerId((queue.0.as_u128() >> 96) as u32)
}

pub fn name(queue: QueueId) -> QueueName {
    QueueName::new(format!("{PREFIX}{}", queue.0.simple())).expect("47 plain characters")
}

/// Whether a name is reserved for reply queues.
pub fn is_reserved(name: &str) -> bool {
    without_reply_to(name).starts_with(PREFIX)
}

/// Parses the name or the direct reply-to address of a reply queue of this virtual host.
pub fn named(host: &VirtualHost, name: &str) -> Option<QueueId> {
    let queue = QueueId(Uuid::try_parse(without_reply_to(name).strip_prefix(PREFIX)?).ok()?);
    let of_host = (queue.0.as_u128() >> 80) as u16 == hash(host);
    (QueueKind::of(queue).is_reply() && of_host).then_some(queue)
}

fn without_reply_to(name: &str) -> &str {
    name.strip_prefix(REPLY_TO_PREFIX).unwrap_or(name)
}

/// FNV-1a folded to 16 bits, which is the same on every broker.
fn hash(host: &VirtualHost) -> u16 {
    let hash = host
        .as_str()
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash ^ hash >> 16) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_queue_name_encodes_its_location() {
        let host = VirtualHost::default();
        for (broker_id, random) in [(1, 0), (u32::MAX, u128::MAX), (7, 0x1234_5678_9abc)] {
            let queue = id(BrokerId(broker_id), &host, random);
            assert!(QueueKind::of(queue).is_reply() && is_reserved(name(queue).as_str()));
            assert_eq!(broker(queue), BrokerId(broker_id));
            assert_eq!(named(&host, name(queue).as_str()), Some(queue));
            let other = VirtualHost::new("other").unwrap();
            assert_eq!(named(&other, name(queue).as_str()), None);
        }
    }

    #[test]
    fn direct_reply_to_address_names_the_same_queue() {
        let host = VirtualHost::default();
        let queue = id(BrokerId(3), &host, 99);
        let address = format!("amq.rabbitmq.reply-to.{}", name(queue));
        assert!(is_reserved(&address));
        assert_eq!(named(&host, &address), Some(queue));
        assert!(!is_reserved("amq.rabbitmq.reply-to.orders"));
    }

    #[test]
    fn other_queue_names_are_not_parsed_as_reply_queues() {
        for _ in 0..1_000 {
            let queue = QueueId(Uuid::new_v4());
            assert!(!QueueKind::of(queue).is_reply());
            assert_eq!(named(&VirtualHost::default(), name(queue).as_str()), None);
        }
        assert_eq!(named(&VirtualHost::default(), "bellwether.gen-orders"), None);
    }
}
