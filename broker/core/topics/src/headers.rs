//! The native headers that carry a message's MQTT fields. Any publisher may set them, and
//! [`hidden_headers`] says what they mean in a copy.

use bellwether_protocol::hidden_headers;

/// The exact topic, as text. It counts only if it has the message's routing key, because the
/// publisher's permission was checked for that key.
pub const TOPIC: &str = "x-mqtt-topic";

/// The QoS, as an integer. Without it, an MQTT client's transient message has QoS 0, and any other
/// QoS 1. Before the fourth rules, every transient message has QoS 0.
pub const QOS: &str = "x-mqtt-publish-qos";

/// `true` if the message replaces its topic's retained message.
pub const RETAIN: &str = hidden_headers::MQTT_RETAIN;

/// The publisher's client id, for the No Local option.
pub const CLIENT_ID: &str = hidden_headers::MQTT_CLIENT_ID;

/// The `copy_bytes_max` in the envelope of a message that an MQTT client has published. It limits no
/// header, and marks the topic as exact without making every message larger.
pub const MQTT_COPY_BYTES_MAX: u16 = u16::MAX - 1;

/// The [`crate::NameHash`] of the user whose share a retained message counts toward, as an integer.
pub const OWNER: &str = hidden_headers::MQTT_OWNER;
