//! The readable part of an exported message. A publish sends the stored headers, because JSON
//! would lose their types, but applies the edits that were made to their readable copy.

use std::collections::BTreeSet;
use std::error::Error;

use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{HeaderValue, Headers, MessageProperties};
use bellwether_protocol::amqp_properties::{ENVELOPE, SECTIONS};
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::text::header_json;

pub(super) fn of(queue: &str, message: &BrowsedMessage) -> Value {
    let headers = message.headers().unwrap_or_default();
    let headers = headers.0.iter().map(|(name, value)| (name.clone(), header_json(value)));
    json!({
        "queue": queue,
        "offset": message.offset(),
        "time_ms": message.time_ms(),
        "requeues": message.requeue_count(),
        "message_id": message.properties().ok().and_then(|all| all.message_id),
        "headers": headers.collect::<Map<_, _>>(),
        "headers_crc": checksum(message.encoded_headers()),
    })
}

/// The headers to publish. The checksum tells which of the two copies was edited.
pub(super) fn with_edits(
    stored: Option<Bytes>,
    info: &Value,
) -> Result<Option<Bytes>, Box<dyn Error>> {
    let is_original = info["headers_crc"].as_u64().map(|crc| crc == checksum(stored.as_ref()));
    let readable = info["headers"].as_object().filter(|_| is_original != Some(false));
    let Some(readable) = readable else { return Ok(stored) };
    let mut headers = stored.as_ref().map(Headers::decode).transpose()?.unwrap_or_default();
    let message_id = MessageProperties::of_encoded(stored.as_ref())?.message_id;
    if info.get("message_id").is_some_and(|id| *id != json!(message_id)) {
        return Err("info.message_id differs from the stored id, and cannot be edited".into());
    }
    let mut names: BTreeSet<String> = headers.0.keys().chain(readable.keys()).cloned().collect();
    // The properties and the AMQP 1.0 sections have no readable copy.
    names.retain(|name| name != ENVELOPE && !name.starts_with(SECTIONS));
    let is_edited = |name: &String| match (headers.0.get(name), readable.get(name)) {
        (Some(old), Some(new)) => !is_same(&header_json(old), new),
        _ => true,
    };
    let edited: Vec<String> = names.into_iter().filter(is_edited).collect();
    let Some(first) = edited.first() else { return Ok(stored) };
    if is_original.is_none() {
        return Err(format!(
            "header {first:?} differs between info and headers_base64, and this older export does \
             not tell which was edited; add \"headers_crc\":{} to info to send the readable headers, \
             or delete info to send the stored ones",
            checksum(stored.as_ref())
        )
        .into());
    }
    for name in edited {
        match readable.get(&name) {
            Some(value) => drop(headers.0.insert(name.clone(), header_of(&name, value)?)),
            None => drop(headers.0.remove(&name)),
        }
    }
    Ok(Some(headers.encode()?))
}

fn checksum(headers: Option<&Bytes>) -> u64 {
    headers.map_or(0, |bytes| crc32fast::hash(bytes)).into()
}

/// Tools such as jq round large numbers, which is no edit.
fn is_same(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Number(old), Value::Number(new)) => {
            // A rounded integer is a float's exact value, or its first digits followed by zeros.
            let is_rounded = |whole: i128| whole % 10 == 0 || whole as f64 as i128 == whole;
            old == new || old.as_f64() == new.as_f64() && new.as_i128().is_none_or(is_rounded)
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_same(old, new))
        }
        (Value::Object(old), Value::Object(new)) => {
            let has = |(name, old)| new.get::<String>(name).is_some_and(|new| is_same(old, new));
            old.len() == new.len() && old.iter().all(has)
        }
        _ => old == new,
    }
}

fn header_of(name: &str, value: &Value) -> Result<HeaderValue, String> {
    Ok(match value {
        Value::Null => HeaderValue::Nil,
        Value::Bool(truth) => HeaderValue::Bool(*truth),
        Value::String(text) => HeaderValue::Text(text.clone()),
        Value::Number(number) => (number.as_u64().map(HeaderValue::UInt))
            .or(number.as_i64().map(HeaderValue::Int))
            .unwrap_or(HeaderValue::Float(number.as_f64().unwrap_or_default())),
        Value::Array(_) | Value::Object(_) => {
            return Err(format!(
                "header {name:?} can be changed only to text, a number or a boolean"
            ));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(headers: &[(&str, HeaderValue)]) -> Option<Bytes> {
        let entries = headers.iter().map(|(name, value)| (name.to_string(), value.clone()));
        Some(Headers(entries.collect()).encode().unwrap())
    }

    #[test]
    fn what_has_no_readable_copy_is_kept() {
        let hidden = [ENVELOPE, SECTIONS].map(|name| (name, HeaderValue::Binary("x".into())));
        let stored = encoded(&hidden);
        for crc in [Value::Null, checksum(stored.as_ref()).into()] {
            let info = json!({ "headers": {}, "headers_crc": crc });
            assert_eq!(with_edits(stored.clone(), &info).unwrap(), stored);
        }
    }

    #[test]
    fn an_edit_of_a_large_integer_is_told_from_rounding() {
        let id = 1_790_000_000_000_000_001_u64;
        assert!(is_same(&json!(id), &json!(id - 1)) && is_same(&json!(id), &json!(id as f64)));
        assert!(!is_same(&json!(id), &json!(id + 1)));
    }

    #[test]
    fn the_copy_that_was_edited_wins() {
        let (text, large) =
            (|it: &str| HeaderValue::Text(it.into()), HeaderValue::UInt(u64::MAX - 1));
        let stored =
            encoded(&[("currency", text("EURO")), ("id", large.clone()), ("old", text(""))]);
        let readable = json!({ "currency": "EUR", "id": u64::MAX as f64, "new": true });
        let mut info = json!({ "headers": readable, "headers_crc": checksum(stored.as_ref()) });
        let edited = [("currency", text("EUR")), ("id", large), ("new", HeaderValue::Bool(true))];
        assert_eq!(with_edits(stored.clone(), &info).unwrap(), encoded(&edited));

        let replaced = encoded(&[("other", text("x"))]);
        assert_eq!(with_edits(replaced.clone(), &info).unwrap(), replaced);

        info["headers_crc"] = Value::Null;
        assert!(
            with_edits(stored, &info).unwrap_err().to_string().contains("\"currency\" differs")
        );
    }
}
