//! The server's side of MQTT 3.1, 3.1.1 and 5 packets, and the mapping of their messages to
//! Bellwether's. This crate does no I/O.
//!
//! `mqtt-proto` parses the packets. This crate frames them, adds the checks that the standard
//! requires of a server, and presents all versions as one [`Packet`]. Memory depends on the bytes
//! received, never on an announced length. Labels such as MQTT-3.3.2-8 name requirements of the
//! MQTT 5 standard.

mod decode;
mod encode;
mod error;
mod fixed_header;
pub mod message;
mod packet;
pub mod topic;
mod varint;

pub use decode::{decode, decode_connect, packet_bytes, publish_head, publish_qos, version_of};
pub use encode::{Accepted, Encoder, OutgoingPublish};
pub use error::{Error, Reason};
pub use mqtt_proto::v5::{RetainHandling, SubscriptionOptions};
pub use packet::{Ack, Connect, Message, Packet, Publish, Subscribe, Version, Will};
