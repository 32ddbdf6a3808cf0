//! The keys of the commands.

/// The bit that marks a response.
pub(crate) const RESPONSE: u16 = 0x8000;

pub const DECLARE_PUBLISHER: u16 = 0x01;
pub const PUBLISH: u16 = 0x02;
pub const PUBLISH_CONFIRM: u16 = 0x03;
pub const PUBLISH_ERROR: u16 = 0x04;
pub const QUERY_SEQUENCE: u16 = 0x05;
pub const DELETE_PUBLISHER: u16 = 0x06;
pub const SUBSCRIBE: u16 = 0x07;
pub const DELIVER: u16 = 0x08;
pub const CREDIT: u16 = 0x09;
pub const STORE_OFFSET: u16 = 0x0a;
pub const QUERY_OFFSET: u16 = 0x0b;
pub const UNSUBSCRIBE: u16 = 0x0c;
pub const CREATE: u16 = 0x0d;
pub const DELETE: u16 = 0x0e;
pub const METADATA: u16 = 0x0f;
pub const METADATA_UPDATE: u16 = 0x10;
pub const PEER_PROPERTIES: u16 = 0x11;
pub const SASL_HANDSHAKE: u16 = 0x12;
pub const SASL_AUTHENTICATE: u16 = 0x13;
pub const TUNE: u16 = 0x14;
pub const OPEN: u16 = 0x15;
pub const CLOSE: u16 = 0x16;
pub const HEARTBEAT: u16 = 0x17;
pub const ROUTE: u16 = 0x18;
pub const PARTITIONS: u16 = 0x19;
pub const CONSUMER_UPDATE: u16 = 0x1a;
pub const COMMAND_VERSIONS: u16 = 0x1b;
pub const STREAM_STATS: u16 = 0x1c;
pub const CREATE_SUPER_STREAM: u16 = 0x1d;
pub const DELETE_SUPER_STREAM: u16 = 0x1e;

/// The highest version of a command. The lowest is 1.
pub(crate) fn version_max(key: u16) -> u16 {
    if key == PUBLISH || key == DELIVER { 2 } else { 1 }
}
