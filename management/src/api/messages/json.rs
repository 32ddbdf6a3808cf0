//! A message's payload and AMQP properties as JSON. Properties pass through the same conversion as
//! on the AMQP port, so an AMQP client sees what an HTTP caller sees.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bellwether_amqp::{BasicProperties, Field, Table, message};
use bellwether_client::Message;
use bellwether_definitions::table;
use bellwether_protocol::message::{PRIORITY_MAX, Properties};
use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value, json};

use crate::ApiError;
use crate::api::input::Fields;

/// The longest property or header name.
const SHORT_STRING_BYTES_MAX: usize = 255;

/// `payload`, `payload_encoding` and `payload_bytes`, with the payload cut to `truncate` bytes.
pub(crate) fn payload_json(body: &[u8], always_base64: bool, truncate: Option<usize>) -> Value {
    let end = truncate.map_or(body.len(), |max| max.min(body.len()));
    let (payload, encoding) = match std::str::from_utf8(body) {
        Ok(text) if !always_base64 => {
            let end = (0..=end).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
            (text[..end].to_owned(), "string")
        }
        _ => (STANDARD.encode(&body[..end]), "base64"),
    };
    json!({ "payload": payload, "payload_encoding": encoding, "payload_bytes": body.len() })
}

/// The properties that an AMQP consumer would receive with a stored message.
pub(crate) fn properties_json(
    encoded_headers: Option<&Bytes>,
    ttl: Option<Duration>,
    priority: u8,
    requeue_count: u32,
) -> Value {
    let native = Properties { ttl_ms: ttl.map(|ttl| ttl.as_millis() as u64), priority };
    let mut encoded = BytesMut::new();
    message::export(encoded_headers, native, requeue_count, &mut encoded);
    // An export is well formed, so it always decodes.
    let mut properties = BasicProperties::decode(&encoded.freeze()).unwrap_or_default();
    let mut shown = Map::new();
    for (name, value) in short_strings(&mut properties) {
        shown.extend(value.as_deref().map(|bytes| (name.to_owned(), text(bytes))));
    }
    let others = [
        ("delivery_mode", properties.delivery_mode.map(Value::from)),
        ("priority", properties.priority.map(Value::from)),
        ("timestamp", properties.timestamp.map(Value::from)),
        ("headers", properties.headers.as_ref().map(table_json)),
    ];
    shown.extend(others.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    shown.into()
}

/// Gives a message the properties of a publish request.
pub(super) fn with_properties(mut message: Message, fields: &Fields) -> Result<Message, ApiError> {
    let mut encoded = BytesMut::new();
    parse_properties(fields)?.encode(&mut encoded);
    let imported = message::import(&encoded.freeze(), None);
    let imported = imported.map_err(|refusal| ApiError::bad_request(refusal.text))?;
    if imported.direct_reply || !imported.extra_keys.is_empty() {
        let reason = "direct reply-to and the CC and BCC headers need an AMQP connection";
        return Err(ApiError::bad_request(reason));
    }
    if let Some(headers) = imported.headers {
        message = message.with_encoded_headers(headers)?;
    }
    if let Some(ms) = imported.properties.ttl_ms {
        message = message.with_ttl(Duration::from_millis(ms))?;
    }
    Ok(message.with_priority(imported.properties.priority.min(PRIORITY_MAX))?)
}

/// Unknown properties are ignored, as in RabbitMQ.
fn parse_properties(fields: &Fields) -> Result<BasicProperties, ApiError> {
    let octet = |name: &str| {
        let too_large = |_| ApiError::bad_request(format!("'{name}' must be 0 to 255"));
        fields.number(name)?.map(u8::try_from).transpose().map_err(too_large)
    };
    let headers = fields.object("headers")?;
    headers.iter().try_for_each(|headers| check_names(headers.json()))?;
    let mut properties = BasicProperties {
        delivery_mode: octet("delivery_mode")?,
        priority: octet("priority")?,
        timestamp: fields.number("timestamp")?,
        headers: headers.and_then(|headers| headers.json().as_object().map(table)),
        ..BasicProperties::default()
    };
    for (name, property) in short_strings(&mut properties) {
        let value = match name {
            "expiration" | "user_id" => fields.nonempty(name)?,
            _ => fields.text(name)?,
        };
        let Some(value) = value else { continue };
        check_short(&format!("'{name}'"), value)?;
        *property = Some(Bytes::copy_from_slice(value.as_bytes()));
    }
    Ok(properties)
}

fn short_strings(properties: &mut BasicProperties) -> [(&'static str, &mut Option<Bytes>); 10] {
    [
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("expiration", &mut properties.expiration),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.kind),
        ("user_id", &mut properties.user_id),
        ("app_id", &mut properties.app_id),
        ("cluster_id", &mut properties.cluster_id),
    ]
}

/// The encoder would cut a long header name. The JSON parser has limited the depth.
fn check_names(value: &Value) -> Result<(), ApiError> {
    match value {
        Value::Array(items) => items.iter().try_for_each(check_names),
        Value::Object(fields) => fields.iter().try_for_each(|(name, value)| {
            check_short("a header name", name).and_then(|()| check_names(value))
        }),
        _ => Ok(()),
    }
}

fn check_short(what: &str, text: &str) -> Result<(), ApiError> {
    match text.len() {
        ..=SHORT_STRING_BYTES_MAX => Ok(()),
        bytes => Err(ApiError::bad_request(format!(
            "{what} has {bytes} bytes; at most {SHORT_STRING_BYTES_MAX} are allowed"
        ))),
    }
}

/// Of repeated names the first counts.
fn table_json(table: &Table) -> Value {
    table.0.iter().rev().map(|(name, field)| (name.clone(), field_json(field))).collect()
}

fn field_json(field: &Field) -> Value {
    match field {
        Field::LongString(bytes) | Field::Bytes(bytes) => text(bytes),
        Field::Array(fields) => fields.iter().map(field_json).collect(),
        Field::Table(table) => table_json(table),
        scalar => bellwether_amqp::field_json(scalar),
    }
}

/// Text, or RabbitMQ's notation for bytes that are not text.
fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => format!("Not UTF-8, base64 is: {}", STANDARD.encode(bytes)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_ends_at_a_character_and_reports_the_full_size() {
        let expected = json!({ "payload": "a", "payload_encoding": "string", "payload_bytes": 4 });
        assert_eq!(payload_json("aéb".as_bytes(), false, Some(2)), expected);
        let expected =
            json!({ "payload": "/w==", "payload_encoding": "base64", "payload_bytes": 2 });
        assert_eq!(payload_json(&[255, 0], false, Some(1)), expected);
    }
}
