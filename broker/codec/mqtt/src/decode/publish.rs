//! Decoding of PUBLISH. The library would copy the payload, so it parses only what precedes that.
//!
//! ```text
//! topic length: u16   topic   packet id: u16 (QoS 1, 2)   length: varint, properties (5)   payload
//! ```

use bytes::Bytes;
use mqtt_proto::v5::PublishProperties;
use mqtt_proto::{Encodable, Pid, v3, v5};

use super::{check_text, parse, unexpected};
use crate::error::{require, truncated};
use crate::fixed_header::{DUP, PACKET_ID_BYTES, qos};
use crate::message::PROPERTIES_BYTES_MAX;
use crate::{Error, Message, Publish, Reason, Version, varint};

pub(super) fn decode(first: u8, mut body: Bytes, version: Version) -> Result<Publish, Error> {
    let is_dup = first & DUP != 0;
    require(!is_dup || qos(first) > 0, Reason::MalformedPacket, "DUP is set at QoS 0")?;
    let head = body.split_to(payload_offset(first, &body, version)?);
    let (qos_pid, retain, topic, properties) = if version == Version::V5 {
        let v5::Packet::Publish(publish) = parse::<v5::Header>(first, &head)? else {
            return Err(unexpected(first));
        };
        (publish.qos_pid, publish.retain, publish.topic_name, publish.properties)
    } else {
        let v3::Packet::Publish(publish) = parse::<v3::Header>(first, &head)? else {
            return Err(unexpected(first));
        };
        (publish.qos_pid, publish.retain, publish.topic_name, PublishProperties::default())
    };
    let alias = properties.topic_alias;
    let expiry_s = properties.message_expiry_interval;
    let properties = forwarded(properties)?;
    let qos = qos_pid.qos() as u8;
    let message = Message { topic, qos, retain, expiry_s, properties, payload: body };
    Ok(Publish { id: qos_pid.pid().map_or(0, Pid::value), is_dup, alias, message })
}

pub(super) fn payload_offset(first: u8, body: &[u8], version: Version) -> Result<usize, Error> {
    let topic_bytes = u16::from_be_bytes(*body.first_chunk().ok_or_else(truncated)?);
    let mut offset = size_of::<u16>() + usize::from(topic_bytes);
    if qos(first) > 0 {
        offset += usize::from(PACKET_ID_BYTES);
    }
    if version == Version::V5 {
        let rest = body.get(offset..).unwrap_or_default();
        let (length, width) = varint::read(rest)?.ok_or_else(truncated)?;
        check_size(width + length)?;
        offset += width + length;
    }
    if offset <= body.len() { Ok(offset) } else { Err(truncated()) }
}

/// Checks a publisher's properties, and keeps those that subscribers receive unchanged.
pub(crate) fn forwarded(
    properties: PublishProperties,
) -> Result<Option<Box<PublishProperties>>, Error> {
    let kept = PublishProperties { topic_alias: None, message_expiry_interval: None, ..properties };
    if kept == PublishProperties::default() {
        return Ok(None);
    }
    check_size(kept.encode_len())?;
    check_text(kept.content_type.as_ref(), &kept.user_properties)?;
    require(
        kept.subscription_id.is_none(),
        Reason::ProtocolError,
        "only a server may put a Subscription Identifier in a PUBLISH",
    )?;
    let is_empty = kept.response_topic.as_deref() == Some("");
    require(!is_empty, Reason::ProtocolError, "a Response Topic may not be empty")?;
    Ok(Some(Box::new(kept)))
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes <= PROPERTIES_BYTES_MAX {
        return Ok(());
    }
    Err(Reason::QuotaExceeded.because(format!(
        "message properties of {bytes} bytes exceed the limit of {PROPERTIES_BYTES_MAX} bytes; \
         move large values to the payload"
    )))
}
