//! Export: the MQTT 5 properties of a stored message, whichever protocol published it.

use std::collections::BTreeMap;

use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::hidden_headers::is_from_mqtt_client;
use bellwether_protocol::message::Properties;
use bellwether_protocol::sparkplug;
use bytes::{Bytes, BytesMut};
use mqtt_proto::TopicName;
use mqtt_proto::v5::{PacketType, PublishProperties, UserProperty};

use super::visible::{from_amqp, visible};
use super::{EXACT_PROPERTIES, encode};
use crate::decode::forwarded;
use crate::varint::CONTINUATION_BIT;

/// The encoded properties, without their length, of a message with these native headers and
/// properties. They are valid whatever the headers hold.
pub fn export(headers: Option<&Bytes>, properties: Properties, body: &[u8]) -> Bytes {
    encode_without_length(&mqtt_properties(headers, properties, body))
}

/// Like [`export`], with the dot of a [Sparkplug](sparkplug) namespace in the Response Topic.
/// `escapes` is asked only if that topic has an escaped one.
pub fn export_sparkplug(
    headers: Option<&Bytes>,
    properties: Properties,
    body: &[u8],
    escapes: impl FnOnce() -> bool,
) -> Bytes {
    let mut exported = mqtt_properties(headers, properties, body);
    if let Some(topic) =
        exported.response_topic.as_deref().and_then(|it| sparkplug::unescaped(it, '/'))
        && escapes()
    {
        exported.response_topic = TopicName::try_from(topic.as_str()).ok();
    }
    encode_without_length(&exported)
}

fn mqtt_properties(
    headers: Option<&Bytes>,
    properties: Properties,
    body: &[u8],
) -> PublishProperties {
    let mut amqp = BytesMut::new();
    bellwether_amqp::message::export(headers, properties, 0, &mut amqp);
    // Exported properties always decode.
    let amqp = BasicProperties::decode(&amqp.freeze()).unwrap_or_default();
    match exact(&amqp) {
        Some(exact) if is_from_mqtt_client(headers) => exact,
        Some(exact) => with_edits(exact, from_amqp(&amqp), body),
        None => from_amqp(&amqp),
    }
}

fn encode_without_length(properties: &PublishProperties) -> Bytes {
    let encoded = encode(properties);
    // The encoding starts with its length as a variable byte integer.
    let length_bytes = 1 + encoded.iter().take_while(|byte| **byte & CONTINUATION_BIT != 0).count();
    Bytes::copy_from_slice(&encoded[length_bytes..])
}

/// Any publisher can write this header, and invalid properties would make every subscriber close
/// its connection. So they pass the checks of a PUBLISH again.
fn exact(amqp: &BasicProperties) -> Option<PublishProperties> {
    let header = amqp.headers.as_ref()?.get(EXACT_PROPERTIES)?;
    let (Field::Bytes(encoded) | Field::LongString(encoded)) = header else { return None };
    let decoded = PublishProperties::decode(encoded, &mut 0, PacketType::Publish).ok()?;
    let Ok(Some(checked)) = forwarded(decoded) else { return None };
    Some(*checked)
}

/// The properties of a message that was published again. Each exact one counts only if its visible
/// form is unchanged. See [`bellwether_protocol::hidden_headers`].
fn with_edits(
    mut exact: PublishProperties,
    current: PublishProperties,
    body: &[u8],
) -> PublishProperties {
    let published = from_amqp(&visible(&exact));
    if current.content_type != published.content_type {
        exact.content_type = current.content_type;
    }
    if current.correlation_data != published.correlation_data {
        exact.correlation_data = current.correlation_data;
    }
    if current.response_topic != published.response_topic {
        exact.response_topic = current.response_topic;
    }
    // A subscriber may close its connection over a payload that is wrongly marked as text.
    exact.payload_is_utf8.take_if(|is_text| *is_text && std::str::from_utf8(body).is_err());
    let before = by_name(&published.user_properties);
    let now = by_name(&current.user_properties);
    let is_edited = |it: &UserProperty| before.get(&*it.name) != now.get(&*it.name);
    exact.user_properties.retain(|it| !is_edited(it));
    let edited = current.user_properties.iter().filter(|it| is_edited(it));
    exact.user_properties.extend(edited.cloned());
    exact
}

fn by_name(properties: &[UserProperty]) -> BTreeMap<&str, Vec<&str>> {
    let mut values: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for property in properties {
        values.entry(&*property.name).or_default().push(&*property.value);
    }
    values
}
