//! Decoding: finds complete packets in a connection's input, and checks them.
//!
//! ```text
//! type and flags: u8   remaining length: varint   body
//! ```

mod connect;
mod control;
mod publish;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use mqtt_proto::PollHeader;
use mqtt_proto::v5::UserProperty;

pub use self::connect::{decode_connect, version_of};
pub(crate) use self::publish::forwarded;
use crate::error::require;
use crate::fixed_header::{CONNECT, DUP, PACKET_ID_BYTES, PUBACK, PUBLISH, packet_type, qos};
use crate::{Ack, Error, Message, Packet, Reason, Version, varint};

/// The limit for every packet but PUBLISH. Parsed lists take many times their encoded size.
const CONTROL_BYTES_MAX: usize = 128 * 1024;

/// The size of a PUBACK that has only a packet id.
const PLAIN_PUBACK_BYTES: usize = 4;

/// Removes the first packet from `input`, if it is complete. A payload shares `input`'s memory.
///
/// # Errors
/// If the packet is invalid, or announces more than `bytes_max` bytes. The connection must end.
pub fn decode(
    input: &mut BytesMut,
    version: Version,
    bytes_max: usize,
) -> Result<Option<Packet>, Error> {
    // Hot path: a subscriber answers every QoS 1 message with this packet.
    if let [PUBACK, PACKET_ID_BYTES, high, low, ..] = input[..]
        && let id @ 1.. = u16::from_be_bytes([high, low])
    {
        input.advance(PLAIN_PUBACK_BYTES);
        return Ok(Some(Packet::Ack { step: Ack::Puback, id, is_failure: false }));
    }
    let Some(&first) = input.first() else { return Ok(None) };
    // Parsing a second CONNECT could fail with a code that no DISCONNECT may carry (MQTT-3.1.0-2).
    if first == CONNECT {
        return Err(unexpected(first));
    }
    let is_publish = publish_qos(input).is_some();
    let bytes_max = if is_publish { bytes_max } else { bytes_max.min(CONTROL_BYTES_MAX) };
    let Some(body) = take_body(input, version, bytes_max)? else { return Ok(None) };
    let packet = match version {
        _ if is_publish => Packet::Publish(publish::decode(first, body.freeze(), version)?),
        // MQTT 3.1 also sets DUP on a repeated PUBREL, SUBSCRIBE or UNSUBSCRIBE.
        Version::V31 => control::decode_v3(first & !DUP, &body)?,
        Version::V311 => control::decode_v3(first, &body)?,
        Version::V5 => control::decode_v5(first, &body)?,
    };
    Ok(Some(packet))
}

/// The QoS of the packet that starts `input`, if that is a PUBLISH. It need not be complete.
pub fn publish_qos(input: &[u8]) -> Option<u8> {
    let first = *input.first()?;
    let is_publish = packet_type(first) == packet_type(PUBLISH);
    is_publish.then_some(qos(first))
}

/// The message of the PUBLISH that starts `input`, without its payload, once all else has arrived.
/// [`decode`] reports an invalid packet.
pub fn publish_head(input: &[u8], version: Version) -> Option<Message> {
    publish_qos(input)?;
    let (length, width) = varint::read(&input[1..]).ok()??;
    let body = &input[1 + width..input.len().min(1 + width + length)];
    let head = &body[..publish::payload_offset(input[0], body, version).ok()?];
    Some(publish::decode(input[0], Bytes::copy_from_slice(head), version).ok()?.message)
}

/// The size of the packet that starts `input`, once that has a valid length.
pub fn packet_bytes(input: &[u8]) -> Option<usize> {
    let (length, width) = varint::read(input.get(1..)?).ok()??;
    Some(1 + width + length)
}

/// Removes the first packet from a nonempty `input` if it is complete, and returns its body.
fn take_body(
    input: &mut BytesMut,
    version: Version,
    bytes_max: usize,
) -> Result<Option<BytesMut>, Error> {
    let Some((length, width)) = varint::read(&input[1..])? else { return Ok(None) };
    let is_valid = version != Version::V5 || width == varint::width(length);
    require(is_valid, Reason::MalformedPacket, "a length must have its shortest encoding")?;
    let bytes = 1 + width + length;
    if bytes > bytes_max {
        let text = format!("a packet of {bytes} bytes exceeds the limit of {bytes_max} bytes");
        return Err(Reason::PacketTooLarge.because(text));
    }
    if input.len() < bytes {
        return Ok(None);
    }
    input.advance(1 + width);
    Ok(Some(input.split_to(length)))
}

/// Parses a packet that must fill `body`.
fn parse<Header: PollHeader>(first: u8, body: &[u8]) -> Result<Header::Packet, Error>
where
    Error: From<Header::Error>,
{
    let total = 1 + varint::width(body.len()) + body.len();
    let header = Header::new_with(first, body.len() as u32, total as u32)?;
    let mut parsed = 0;
    let packet = match header.build_empty_packet() {
        Some(packet) => packet,
        None => header.decode_buffer(body, &mut parsed)?,
    };
    require(parsed == body.len(), Reason::MalformedPacket, "bytes follow the packet's last field")?;
    Ok(packet)
}

/// Refuses U+0000 in strings (MQTT-1.5.4-2).
fn check_text(text: Option<&Arc<str>>, properties: &[UserProperty]) -> Result<(), Error> {
    let pairs = properties.iter().flat_map(|property| [&property.name, &property.value]);
    let has_null = pairs.chain(text).any(|text| text.contains('\0'));
    require(!has_null, Reason::MalformedPacket, "a string may not contain U+0000")
}

fn unexpected(first: u8) -> Error {
    let text = format!("a packet of type {} is not allowed now", packet_type(first));
    Reason::ProtocolError.because(text)
}
