//! The topic log: the stream in which a virtual host keeps its MQTT sessions and retained messages,
//! and through which MQTT and STOMP subscribers get their messages. Only brokers use it.

use uuid::Uuid;

use crate::ids::QueueId;
use crate::names::{ExchangeName, QueueName};

/// The start of the names of the queues in which RabbitMQ keeps MQTT sessions.
pub const SESSION_QUEUE_PREFIX: &str = "mqtt-subscription-";

/// The queue in which RabbitMQ keeps a client's messages for subscriptions of this QoS.
#[must_use]
pub fn session_queue(client_id: &str, qos: u8) -> String {
    format!("{SESSION_QUEUE_PREFIX}{client_id}qos{}", qos.min(1))
}

/// The client id and the QoS for which [`session_queue`] gives this name.
#[must_use]
pub fn session_of_queue(queue: &str) -> Option<(&str, u8)> {
    match queue.strip_prefix(SESSION_QUEUE_PREFIX)?.rsplit_once("qos")? {
        ("", _) => None,
        (client_id, "0") => Some((client_id, 0)),
        (client_id, "1") => Some((client_id, 1)),
        _ => None,
    }
}

/// The stream's name in every virtual host.
pub const QUEUE: &str = "amq.bellwether.topics";

/// The exchange that the stream is bound to.
pub const EXCHANGE: &str = "amq.topic";

/// The cursor below which a snapshot has replaced the stream's messages.
pub const SNAPSHOT_CURSOR: &str = "snapshot";

/// A topic log's id has these bits, which include those of a stream's id. They never change.
const ID_MARK: u128 = 0x0000_0000_746f_d070_a963_6c6f_0000_0000;
const ID_MASK: u128 = 0x0000_0000_ffff_ffff_ffff_ffff_0000_0000;

/// [`QUEUE`] as a name.
#[must_use]
pub fn queue_name() -> QueueName {
    QueueName::new(QUEUE).expect("the name is valid")
}

/// [`EXCHANGE`] as a name.
#[must_use]
pub fn exchange_name() -> ExchangeName {
    ExchangeName::new(EXCHANGE).expect("the name is valid")
}

/// Whether a queue with this name is a topic log.
#[must_use]
pub fn is_topic_log(queue: &str) -> bool {
    queue == QUEUE
}

/// Whether the queue with this id is a topic log.
#[must_use]
pub fn is_topic_log_id(queue: QueueId) -> bool {
    queue.0.as_u128() & ID_MASK == ID_MARK
}

/// A topic log's id that takes all its other bits from `bits`.
#[must_use]
pub fn id(bits: u128) -> QueueId {
    QueueId(Uuid::from_u128(bits & !ID_MASK | ID_MARK))
}
