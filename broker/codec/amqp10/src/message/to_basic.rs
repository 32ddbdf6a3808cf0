//! The 0-9-1 properties of an AMQP 1.0 message.
//!
//! A delivery repeats this conversion to see what has changed, so it is part of the stored format.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_protocol::amqp_properties::SHORT_STRING_BYTES_MAX;
use bellwether_protocol::deduplication::KEY_HEADER;
use bellwether_protocol::delayed_exchange::DELAY_HEADER;
use bellwether_protocol::hidden_headers::MQTT_RETAIN;
use bytes::Bytes;

use super::values::{field_of, seconds, urn};
use super::{
    ANNOTATION_PREFIX, CC, ENCODED_TYPE, Metadata, PERSISTENT, TOPIC_ADDRESS, TRANSIENT,
    X_BASIC_TYPE, X_CC, X_REPLY_TO_TOPIC, is_reserved,
};
use crate::{Symbol, Value, path};

/// `is_encoded` says that the native body is encoded sections.
pub(super) fn to_basic(metadata: &Metadata, is_encoded: bool) -> BasicProperties {
    let Metadata { header, annotations, properties, .. } = metadata;
    let kind = match is_encoded {
        true => Some(ENCODED_TYPE),
        false => annotations.get(X_BASIC_TYPE).and_then(Value::as_str),
    };
    let correlation_id = match &properties.correlation_id {
        // A requester of any protocol must get its binary id back in a reply.
        Some(Value::Binary(id)) => short(id),
        other => other.as_ref().and_then(id_text),
    };
    BasicProperties {
        content_type: properties.content_type.as_ref().map(Symbol::as_str).and_then(short),
        content_encoding: properties.content_encoding.as_ref().map(Symbol::as_str).and_then(short),
        headers: Some(headers(metadata)).filter(|table| !table.is_empty()),
        delivery_mode: Some(if header.durable { PERSISTENT } else { TRANSIENT }),
        priority: header.priority,
        correlation_id,
        reply_to: properties.reply_to.as_deref().and_then(reply_queue),
        expiration: header.ttl.map(|ms| ms.to_string().into()),
        message_id: properties.message_id.as_ref().and_then(id_text),
        timestamp: properties.creation_time.map(seconds),
        kind: kind.and_then(short),
        user_id: properties.user_id.as_ref().filter(|user| !user.is_empty()).and_then(short),
        app_id: properties.group_id.as_ref().and_then(short),
        cluster_id: None,
    }
}

/// [`to_basic`] with the exact deduplication key of the application properties. The annotation of a
/// reused message would hide that key, and a timestamp would lose its milliseconds.
pub(super) fn to_basic_with_key(metadata: &Metadata, is_encoded: bool) -> BasicProperties {
    let mut basic = to_basic(metadata, is_encoded);
    let Some(headers) = &mut basic.headers else { return basic };
    let key = match metadata.application_properties.get(KEY_HEADER) {
        Some(Value::Timestamp(ms)) => Some(Field::I64(*ms)),
        Some(key) if metadata.annotations.get(KEY_HEADER).is_some() => field_of(key),
        Some(_) | None => None,
    };
    if let Some(key) = key {
        headers.set(KEY_HEADER, key);
    }
    basic
}

fn headers(metadata: &Metadata) -> Table {
    let Metadata { annotations, properties, application_properties, .. } = metadata;
    let ids = [
        ("x-message-id", &properties.message_id),
        ("x-correlation-id", &properties.correlation_id),
    ];
    let unusual_ids = ids.into_iter().filter_map(|(name, id)| {
        id.as_ref().filter(|id| id_text(id).is_none()).map(|id| (name, id))
    });
    let annotated = annotations.named().filter(|(name, _)| {
        name.starts_with(ANNOTATION_PREFIX) && ![X_BASIC_TYPE, X_CC].contains(name)
    });
    // The broker marks a delay that has ended with a negative annotation. A client that sends the
    // message again may ask for a new delay in the application property.
    let has_delay_property = application_properties.get(DELAY_HEADER).is_some();
    let annotated = annotated.filter(|(name, value)| {
        let is_ended_delay = *name == DELAY_HEADER && value.as_integer().is_some_and(|ms| ms < 0);
        !(is_ended_delay && has_delay_property)
    });
    let mut seen = BTreeSet::new();
    let mut table = Table::default();
    for (name, value) in unusual_ids.chain(annotated).chain(application_properties.named()) {
        if name.len() <= SHORT_STRING_BYTES_MAX
            && (name == MQTT_RETAIN || !is_reserved(name))
            && seen.insert(name)
            && let Some(field) = field_of(value)
        {
            table.0.push((name.to_owned(), field));
        }
    }
    if let Some(keys) = annotations.get(X_CC).and_then(field_of) {
        table.set(CC, keys);
    }
    if let Some(key) = properties.reply_to.as_deref().and_then(|to| name_after(TOPIC_ADDRESS, to)) {
        table.set(X_REPLY_TO_TOPIC, Field::text(&key));
    }
    table
}

fn id_text(id: &Value) -> Option<Bytes> {
    match id {
        Value::ULong(number) => Some(number.to_string().into()),
        Value::Uuid(uuid) => Some(urn(*uuid).into()),
        other => other.as_str().and_then(short),
    }
}

/// A queue's address becomes its name, to which a 0-9-1 client can reply.
fn reply_queue(address: &str) -> Option<Bytes> {
    short(name_after("/queues/", address).as_deref().unwrap_or(address))
}

fn name_after<'a>(prefix: &str, address: &'a str) -> Option<Cow<'a, str>> {
    path::decode(address.strip_prefix(prefix)?)
}

fn short(text: impl AsRef<[u8]>) -> Option<Bytes> {
    let bytes = text.as_ref();
    (bytes.len() <= SHORT_STRING_BYTES_MAX).then(|| Bytes::copy_from_slice(bytes))
}
