//! The AMQP 1.0 sections for 0-9-1 properties.
//!
//! The conversion applies the difference between two sets of properties. A message from another
//! protocol starts with empty sections and no properties, so all of its properties apply.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_amqp::{BasicProperties, Field};
use bytes::{Bytes, BytesMut};
use uuid::Uuid;

use super::values::{milliseconds, string_or_binary, urn, value_of};
use super::{
    ANNOTATION_PREFIX, CC, ENCODED_TYPE, Header, MessageProperties, Metadata, PERSISTENT,
    TOPIC_ADDRESS, X_BASIC_TYPE, X_CC, X_REPLY_TO_TOPIC, is_reserved,
};
use crate::{Map, Symbol, Value, path};

/// Every message from an MQTT 5 client has this header.
const X_MQTT_CLIENT_ID: &str = "x-mqtt-client-id";

/// Updates `metadata`, which converts to `old`, so that it says what `new` does. Returns whether
/// that has changed the bare message.
pub(super) fn update(
    metadata: &mut Metadata,
    old: &BasicProperties,
    new: &BasicProperties,
) -> bool {
    // A TTL of more than 49 days does not fit, and is left out.
    let ttl = text(&new.expiration).and_then(|ms| ms.parse().ok());
    let durable = new.delivery_mode == Some(PERSISTENT);
    metadata.header = Header { durable, priority: new.priority, ttl, ..Header::default() };
    let mut is_edited = update_properties(&mut metadata.properties, old, new);
    if old.headers != new.headers {
        is_edited |= update_headers(metadata, &by_name(old), &by_name(new));
    }
    if old.kind != new.kind {
        remove(&mut metadata.annotations, |name| name == X_BASIC_TYPE);
        if let Some(kind) = new.kind.as_ref().filter(|kind| *kind != ENCODED_TYPE) {
            metadata.annotations.0.push((Value::symbol(X_BASIC_TYPE), string_or_binary(kind)));
        }
    }
    is_edited
}

fn update_properties(
    properties: &mut MessageProperties,
    old: &BasicProperties,
    new: &BasicProperties,
) -> bool {
    let mut is_edited = false;
    let mut edits = |differs: bool| {
        is_edited |= differs;
        differs
    };
    if edits(old.message_id != new.message_id) {
        properties.message_id = new.message_id.as_ref().map(id);
    }
    // Any publisher can write an original, but only the stored `user-id` was checked.
    let claimed = properties.user_id.as_ref().filter(|user| !user.is_empty());
    if edits(claimed != new.user_id.as_ref()) {
        properties.user_id.clone_from(&new.user_id);
    }
    if edits(old.reply_to != new.reply_to || reply_topic(old) != reply_topic(new)) {
        let topic = || Some(format!("{TOPIC_ADDRESS}{}", path::encode(reply_topic(new)?)));
        properties.reply_to = new.reply_to.as_ref().map(path::queue_address).or_else(topic);
    }
    if edits(old.correlation_id != new.correlation_id) {
        let is_mqtt = header(new, X_MQTT_CLIENT_ID).is_some();
        properties.correlation_id = new.correlation_id.as_ref().map(|bytes| match id(bytes) {
            Value::String(_) if is_mqtt => Value::Binary(bytes.clone()),
            other => other,
        });
    }
    if edits(old.content_type != new.content_type) {
        properties.content_type = symbol(&new.content_type);
    }
    if edits(old.content_encoding != new.content_encoding) {
        properties.content_encoding = symbol(&new.content_encoding);
    }
    if edits(old.timestamp != new.timestamp) {
        properties.creation_time = new.timestamp.map(milliseconds);
    }
    if edits(old.app_id != new.app_id) {
        properties.group_id = text(&new.app_id).map(str::to_owned);
    }
    is_edited
}

type ByName<'a> = BTreeMap<&'a str, &'a Field>;

/// Returns whether the application properties have changed. An `x-` header changes only an
/// annotation, because brokers set such headers and must leave the bare message alone.
fn update_headers(metadata: &mut Metadata, old: &ByName<'_>, new: &ByName<'_>) -> bool {
    let Metadata { annotations, application_properties, .. } = metadata;
    let names = old.keys().chain(new.keys()).copied();
    let changed: BTreeSet<&str> =
        names.filter(|name| !is_same(old.get(name), new.get(name))).collect();
    let is_annotation = |name: &str| name.starts_with(ANNOTATION_PREFIX);
    remove(annotations, |name| is_annotation(name) && changed.contains(name));
    remove(application_properties, |name| !is_annotation(name) && changed.contains(name));
    for (name, field) in new.iter().filter(|(name, _)| changed.contains(*name)) {
        // Application properties have only simple types (3.2.5).
        let is_simple = !matches!(field, Field::Array(_) | Field::Table(_));
        if is_annotation(name) {
            annotations.0.push((Value::symbol(*name), value_of(field)));
        } else if is_simple {
            application_properties.0.push((Value::string(*name), value_of(field)));
        }
    }
    changed.iter().any(|name| !is_annotation(name))
}

/// The headers under their AMQP 1.0 names. Of repeated names the first counts.
fn by_name(properties: &BasicProperties) -> ByName<'_> {
    let mut found = ByName::new();
    for (name, field) in properties.headers.iter().flat_map(|table| &table.0) {
        // Any other value would make an `x-cc` that the broker refuses when it is sent again.
        let lists_keys = matches!(field, Field::Array(_));
        let name = if name == CC && lists_keys { X_CC } else { name.as_str() };
        if name == CC || !is_reserved(name) {
            found.entry(name).or_insert(field);
        }
    }
    found
}

/// Equality under which a NaN equals itself.
fn is_same(one: Option<&&Field>, other: Option<&&Field>) -> bool {
    let encoded = |field: &Field| {
        let mut out = BytesMut::new();
        field.encode(&mut out);
        out
    };
    one.zip(other).is_some_and(|(one, other)| one == other || encoded(one) == encoded(other))
}

pub(super) fn remove(map: &mut Map, is_unwanted: impl Fn(&str) -> bool) {
    map.0.retain(|(key, _)| !key.as_str().is_some_and(&is_unwanted));
}

/// Text becomes a UUID only if converting it back gives the same text.
fn id(bytes: &Bytes) -> Value {
    let uuid = bytes.strip_prefix(b"urn:uuid:").and_then(|text| Uuid::try_parse_ascii(text).ok());
    let exact = uuid.map(Uuid::into_bytes).filter(|uuid| urn(*uuid) == *bytes);
    exact.map_or_else(|| string_or_binary(bytes), Value::Uuid)
}

fn reply_topic(properties: &BasicProperties) -> Option<&str> {
    header(properties, X_REPLY_TO_TOPIC)?.as_str()
}

fn header<'a>(properties: &'a BasicProperties, name: &str) -> Option<&'a Field> {
    properties.headers.as_ref()?.get(name)
}

fn symbol(property: &Option<Bytes>) -> Option<Symbol> {
    text(property).filter(|text| text.is_ascii()).map(Symbol::from)
}

fn text(property: &Option<Bytes>) -> Option<&str> {
    str::from_utf8(property.as_ref()?).ok()
}
