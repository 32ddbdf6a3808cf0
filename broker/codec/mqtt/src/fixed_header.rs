//! The fixed header that starts every packet. Its first byte has the packet's type and flags, and
//! the remaining length follows. Only PUBLISH varies its flags:
//!
//! ```text
//! | type: 4 bits | DUP: 1 bit | QoS: 2 bits | RETAIN: 1 bit |
//! ```

use crate::Ack;

pub(crate) const CONNECT: u8 = 0x10;
pub(crate) const CONNACK: u8 = 0x20;
pub(crate) const PUBLISH: u8 = 0x30;
pub(crate) const PUBACK: u8 = Ack::Puback as u8;
pub(crate) const SUBACK: u8 = 0x90;
pub(crate) const UNSUBACK: u8 = 0xb0;
pub(crate) const PINGRESP: u8 = 0xd0;
pub(crate) const DISCONNECT: u8 = 0xe0;

pub(crate) const DUP: u8 = 0x08;
pub(crate) const RETAIN: u8 = 0x01;
pub(crate) const QOS_SHIFT: u32 = 1;
const QOS_MASK: u8 = 0x06;
const TYPE_SHIFT: u32 = 4;

/// The size of a packet id, which is also the remaining length of a plain acknowledgement.
pub(crate) const PACKET_ID_BYTES: u8 = 2;

/// The number that the standard gives to the type of the packet with this first byte.
pub(crate) fn packet_type(first: u8) -> u8 {
    first >> TYPE_SHIFT
}

/// The QoS of the PUBLISH with this first byte.
pub(crate) fn qos(first: u8) -> u8 {
    (first & QOS_MASK) >> QOS_SHIFT
}
