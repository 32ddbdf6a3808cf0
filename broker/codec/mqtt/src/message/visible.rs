//! Visible properties: the AMQP properties and headers that stand for MQTT 5 properties.

use std::sync::Arc;

use bellwether_amqp::message::ENCODED_TYPE;
use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_protocol::amqp_properties::SHORT_STRING_BYTES_MAX;
use bytes::Bytes;
use mqtt_proto::TopicName;
use mqtt_proto::v5::{PublishProperties, UserProperty};

use super::{REPLY_TO_TOPIC, is_reserved};

/// RabbitMQ's content type for a payload of encoded AMQP 1.0 sections.
const ENCODED_CONTENT_TYPE: &str = "message/vnd.rabbitmq.amqp";

/// What other protocols see of `properties`.
pub(super) fn visible(properties: &PublishProperties) -> BasicProperties {
    let short = |bytes: &[u8]| {
        (bytes.len() <= SHORT_STRING_BYTES_MAX).then(|| Bytes::copy_from_slice(bytes))
    };
    let mut headers: Table = (properties.user_properties.iter())
        .filter(|property| (1..=SHORT_STRING_BYTES_MAX).contains(&property.name.len()))
        .filter(|property| !is_reserved(&property.name))
        .map(|property| (&*property.name, Field::text(&property.value)))
        .collect();
    if let Some(topic) = &properties.response_topic {
        headers.set(REPLY_TO_TOPIC, Field::text(&topic.replace('/', ".")));
    }
    BasicProperties {
        content_type: properties.content_type.as_deref().map(str::as_bytes).and_then(short),
        correlation_id: properties.correlation_data.as_deref().and_then(short),
        headers: (!headers.is_empty()).then_some(headers),
        ..BasicProperties::default()
    }
}

pub(super) fn from_amqp(amqp: &BasicProperties) -> PublishProperties {
    let mut properties = PublishProperties {
        content_type: amqp.content_type.as_deref().and_then(text),
        correlation_data: amqp.correlation_id.clone(),
        ..PublishProperties::default()
    };
    if amqp.kind.as_deref() == Some(ENCODED_TYPE.as_bytes()) {
        properties.content_type = Some(ENCODED_CONTENT_TYPE.into());
    }
    let Some(headers) = &amqp.headers else { return properties };
    properties.response_topic = response_topic(headers);
    // RabbitMQ puts correlation data here if it is long, or not text.
    if let Some(Field::LongString(data)) = headers.get("x-correlation-id")
        && u16::try_from(data.len()).is_ok()
    {
        properties.correlation_data.get_or_insert_with(|| data.clone());
    }
    for (name, value) in &headers.0 {
        if !is_reserved(name)
            && let Some(name) = text(name.as_bytes())
            && let Some(value) = field_text(value)
        {
            properties.user_properties.push(UserProperty { name, value });
        }
    }
    properties
}

fn response_topic(headers: &Table) -> Option<TopicName> {
    let key = field_text(headers.get(REPLY_TO_TOPIC)?)?;
    if key.is_empty() {
        return None;
    }
    let topic = key.replace('.', "/");
    TopicName::try_from(topic.as_str()).ok()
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
    let fits = u16::try_from(text.len()).is_ok();
    if fits && !text.contains(char::is_control) { Some(text.into()) } else { None }
}
