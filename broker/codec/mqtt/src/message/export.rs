//! Export: the MQTT 5 properties of a stored message, whichever protocol published it.

use std::sync::Arc;

use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::message::Properties;
use bytes::{Bytes, BytesMut};
use mqtt_proto::TopicName;
use mqtt_proto::v5::{PacketType, PublishProperties, UserProperty};

use super::{EXACT_PROPERTIES, REPLY_TO_TOPIC, encode, is_reserved};
use crate::decode::forwarded;

/// The encoded properties, without their length, of a message with these native headers and
/// properties. They are valid whatever the headers hold.
pub fn export(headers: Option<&Bytes>, properties: Properties) -> Bytes {
    let mut amqp = BytesMut::new();
    bellwether_amqp::message::export(headers, properties, 0, &mut amqp);
    // Exported properties always decode.
    let amqp = BasicProperties::decode(&amqp.freeze()).unwrap_or_default();
    let encoded = encode(&exact(&amqp).unwrap_or_else(|| from_amqp(&amqp)));
    let length_bytes = 1 + encoded.iter().take_while(|byte| **byte >= 0x80).count();
    Bytes::copy_from_slice(&encoded[length_bytes..])
}

/// Any publisher can write this header, and invalid properties would make every subscriber close
/// its connection. So they pass the checks of a PUBLISH again.
fn exact(amqp: &BasicProperties) -> Option<PublishProperties> {
    let (Field::Bytes(encoded) | Field::LongString(encoded)) =
        amqp.headers.as_ref()?.get(EXACT_PROPERTIES)?
    else {
        return None;
    };
    let decoded = PublishProperties::decode(encoded, &mut 0, PacketType::Publish).ok()?;
    Some(*forwarded(decoded).ok()??)
}

pub(super) fn from_amqp(amqp: &BasicProperties) -> PublishProperties {
    let headers = amqp.headers.as_ref();
    let reply_key = headers.and_then(|headers| field_text(headers.get(REPLY_TO_TOPIC)?));
    let user_properties = (headers.iter().flat_map(|headers| &headers.0))
        .filter(|(name, _)| !is_reserved(name))
        .filter_map(|(name, value)| {
            Some(UserProperty { name: text(name.as_bytes())?, value: field_text(value)? })
        });
    PublishProperties {
        content_type: amqp.content_type.as_deref().and_then(text),
        correlation_data: amqp.correlation_id.clone(),
        response_topic: (reply_key.filter(|key| !key.is_empty()))
            .and_then(|key| TopicName::try_from(key.replace('.', "/").as_str()).ok()),
        user_properties: user_properties.collect(),
        ..PublishProperties::default()
    }
}

fn field_text(field: &Field) -> Option<Arc<str>> {
    let shown = match field {
        Field::LongString(bytes) => return text(bytes),
        Field::Bool(value) => value.to_string(),
        // `Debug` uses an exponent where `Display` would print 300 digits.
        Field::F32(value) => format!("{value:?}"),
        Field::F64(value) => format!("{value:?}"),
        Field::Timestamp(seconds) => seconds.to_string(),
        other => other.as_integer()?.to_string(),
    };
    Some(shown.into())
}

/// `bytes` as an MQTT string. Clients may treat control characters as a malformed packet.
fn text(bytes: &[u8]) -> Option<Arc<str>> {
    let text = std::str::from_utf8(bytes).ok()?;
    (u16::try_from(text.len()).is_ok() && !text.contains(char::is_control)).then(|| text.into())
}
