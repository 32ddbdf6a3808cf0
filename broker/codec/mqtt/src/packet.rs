//! The packets that a client sends, in one form for all versions. What MQTT 3 lacks has the default
//! of MQTT 5.

use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::TopicName;
use mqtt_proto::v5::{PublishProperties, SubscriptionOptions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V31,
    V311,
    V5,
}

impl Version {
    pub fn name(self) -> &'static str {
        match self {
            Version::V31 => "3.1",
            Version::V311 => "3.1.1",
            Version::V5 => "5.0",
        }
    }
}

/// The first packet of a connection. It has no `Debug`, because it holds a password.
pub struct Connect {
    pub version: Version,
    /// The client is a broker that has announced itself as a bridge, as Mosquitto does in MQTT 3.
    pub is_bridge: bool,
    /// Empty if the server is to assign one.
    pub client_id: Arc<str>,
    pub user: Option<Arc<str>>,
    pub password: Option<Bytes>,
    pub clean_start: bool,
    /// How long the session outlasts the connection. `u32::MAX` is forever.
    pub session_expiry_s: u32,
    pub keep_alive_s: u16,
    pub will: Option<Will>,
    /// The unacknowledged QoS 1 and 2 messages that the client accepts.
    pub receive_max: u16,
    /// The largest packet that the client accepts.
    pub packet_bytes_max: u32,
    /// Whether acknowledgements may carry reason strings.
    pub wants_problem_information: bool,
    pub has_authentication_method: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    pub message: Message,
    pub delay_s: u32,
}

/// An application message, from a PUBLISH or a will.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Empty if a topic alias stands for it.
    pub topic: TopicName,
    pub qos: u8,
    pub retain: bool,
    pub expiry_s: Option<u32>,
    /// The properties that subscribers receive unchanged, if there are any.
    pub properties: Option<Box<PublishProperties>>,
    pub payload: Bytes,
}

/// A packet that follows the CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    Publish(Publish),
    Ack { step: Ack, id: u16, is_failure: bool },
    Subscribe(Subscribe),
    Unsubscribe { id: u16, filters: Vec<String> },
    Ping,
    Disconnect { with_will: bool, session_expiry_s: Option<u32> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The packet id, which is zero at QoS 0.
    pub id: u16,
    /// The client may have sent it before.
    pub is_dup: bool,
    pub alias: Option<u16>,
    pub message: Message,
}

/// A step in acknowledging a PUBLISH. The value is the packet's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Ack {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    pub id: u16,
    pub subscription_id: Option<u32>,
    pub filters: Vec<(String, SubscriptionOptions)>,
}
