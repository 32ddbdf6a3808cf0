//! Message conversion: an MQTT message to a native message's routing key, headers and TTL, and
//! back.
//!
//! A message is stored like one from AMQP, so that every protocol reads it. MQTT 5 properties
//! become AMQP properties and headers. If that loses anything, one more header holds them in their
//! wire encoding, because subscribers must receive them unaltered (MQTT-3.3.2-15 to 20).

mod export;
mod import;
#[cfg(test)]
pub(crate) mod tests;
mod visible;

use mqtt_proto::Encodable;
use mqtt_proto::v5::PublishProperties;

pub use self::export::{export, export_sparkplug};
pub use self::import::{Imported, Importer};

/// The limit for a message's encoded properties. Native headers may hold them three times.
pub const PROPERTIES_BYTES_MAX: usize = 16 * 1024;

/// The header with the exact properties, including their length. This is a stored format.
const EXACT_PROPERTIES: &str = "x-mqtt-properties";

/// The header with the Response Topic as a routing key, as in RabbitMQ.
const REPLY_TO_TOPIC: &str = "x-reply-to-topic";

/// Whether a header means something to the broker, and so never stands for a user property.
fn is_reserved(name: &str) -> bool {
    name.starts_with("x-mqtt-")
        || [REPLY_TO_TOPIC, "CC", "BCC", bellwether_protocol::amqp_properties::ENVELOPE]
            .contains(&name)
}

/// The properties behind their length.
fn encode(properties: &PublishProperties) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(properties.encode_len());
    properties.encode(&mut encoded).expect("writing to a vector cannot fail");
    encoded
}
