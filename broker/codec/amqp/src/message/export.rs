//! Export: writes the AMQP properties of a stored message, whichever protocol published it.

use std::collections::BTreeSet;

use bellwether_protocol::amqp_properties::{
    CORRELATION_ID, ENVELOPE, Envelope, REPLY_TO, SECTIONS, SHORT_STRING_BYTES_MAX,
};
use bellwether_protocol::deduplication::{MARKS_HEADER, split_marks};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::{PRIORITY_MAX, Properties};
use bytes::{BufMut, Bytes, BytesMut};

use super::copies::{amqp_header, copies, is_same};
use super::offset::add_header;
use super::validate::is_well_formed;
use super::{NO_PROPERTIES, checksum, ttl_of};
use crate::{BasicProperties, Field};

/// The header that counts a message's earlier deliveries, as on RabbitMQ's quorum queues.
const X_DELIVERY_COUNT: &str = "x-delivery-count";

/// Writes the property flags and values of a message with these native headers and properties. Adds
/// `x-delivery-count` if `delivery_count` is above zero.
///
/// The first delivery of a message that is unchanged since its import allocates nothing.
pub fn export(
    headers: Option<&Bytes>,
    properties: Properties,
    delivery_count: u32,
    out: &mut BytesMut,
) {
    if delivery_count == 0
        && let Some(encoded) = unchanged(headers, properties)
    {
        return out.put_slice(encoded);
    }
    if delivery_count == 0 && export_marked(headers, properties, out).is_some() {
        return;
    }
    let mut merged = rebuild(headers, properties);
    if delivery_count > 0 {
        let count = Field::I64(delivery_count.into());
        merged.headers.get_or_insert_default().set(X_DELIVERY_COUNT, count);
    }
    merged.encode(out);
}

/// The properties that [`export`] writes for a first delivery.
pub fn export_decoded(headers: Option<&Bytes>, properties: Properties) -> BasicProperties {
    let published = headers.and_then(|encoded| {
        BasicProperties::decode(&encoded.slice_ref(unchanged(headers, properties)?)).ok()
    });
    published.unwrap_or_else(|| rebuild(headers, properties))
}

/// The properties of a message that has changed since its import, or that has no envelope.
fn rebuild(headers: Option<&Bytes>, properties: Properties) -> BasicProperties {
    // Headers were validated on publish, so they always decode.
    let native = headers.and_then(|headers| Headers::decode(headers).ok()).unwrap_or_default();
    let mut merged = merge(native);
    // Zero means that none was given. A message restored from a backup has only its headers, and
    // keeps the property that its publisher sent. So does one whose priority the native protocol
    // capped, as when it is published over HTTP.
    let is_capped = properties.priority == PRIORITY_MAX && merged.priority > Some(PRIORITY_MAX);
    if properties.priority != 0 && !is_capped {
        merged.priority = Some(properties.priority);
    }
    if merged.expiration.as_deref().and_then(ttl_of) != properties.ttl_ms {
        merged.expiration = properties.ttl_ms.map(|ms| ms.to_string().into());
    }
    merged
}

/// The properties as they were published, if nothing beside the envelope has changed.
fn unchanged(headers: Option<&Bytes>, properties: Properties) -> Option<&[u8]> {
    let Some(headers) = headers else { return properties.is_plain().then_some(&NO_PROPERTIES) };
    let (envelope, copies) = Envelope::split(headers)?;
    // A native client can write any envelope, and malformed properties would make every AMQP
    // consumer of the queue close its connection.
    let is_valid =
        envelope.checksum == checksum(copies, properties) && is_well_formed(envelope.properties);
    is_valid.then_some(envelope.properties)
}

/// Writes nothing unless a queue's deduplication marks are the only change since the import.
fn export_marked(
    headers: Option<&Bytes>,
    properties: Properties,
    out: &mut BytesMut,
) -> Option<()> {
    let (envelope, entries) = Envelope::split(headers?)?;
    let (copies, marks) = split_marks(entries)?;
    if envelope.checksum != checksum(copies, properties) || !is_well_formed(envelope.properties) {
        return None;
    }
    let start = out.len();
    out.put_slice(envelope.properties);
    if !add_header(out, start, MARKS_HEADER, &[b"S", &(marks.len() as u32).to_be_bytes(), marks]) {
        out.truncate(start);
        return None;
    }
    Some(())
}

/// The envelope's properties, updated with every native header that was added, changed or removed.
fn merge(mut native: Headers) -> BasicProperties {
    let (mut merged, copies) = take_envelope(&mut native).unwrap_or_default();
    let mut changed = native.0;
    let mut stale = BTreeSet::new();
    for (name, copy) in copies.0 {
        if changed.get(&name).is_some_and(|value| is_same(value, &copy)) {
            changed.remove(&name);
        } else {
            stale.insert(name);
        }
    }
    changed.retain(|name, _| !name.starts_with(SECTIONS));
    let BasicProperties { headers, reply_to, correlation_id, .. } = &mut merged;
    for (name, property) in [(REPLY_TO, reply_to), (CORRELATION_ID, correlation_id)] {
        // The publisher used the name for a header of its own, so it stays a header.
        if property.is_none() && headers.as_ref().is_some_and(|table| table.get(name).is_some()) {
            continue;
        }
        if stale.remove(name) {
            *property = None;
        }
        if let Some(value) = changed.get(name).and_then(short_string) {
            *property = Some(value);
            changed.remove(name);
        }
    }
    if let Some(table) = headers {
        table.0.retain(|(name, _)| !stale.contains(name) && !changed.contains_key(name));
    }
    for (name, value) in changed {
        let field = amqp_header(&name, value);
        headers.get_or_insert_default().0.push((name, field));
    }
    merged
}

/// Removes the envelope, and returns its properties and their copies. A header of the same name
/// that is not a valid envelope stays an ordinary header.
fn take_envelope(native: &mut Headers) -> Option<(BasicProperties, Headers)> {
    let envelope = Envelope::of(native)?;
    let properties = BasicProperties::decode(&Bytes::copy_from_slice(envelope.properties)).ok()?;
    let copies = copies(&properties, envelope.copy_bytes_max);
    native.0.remove(ENVELOPE);
    Some((properties, copies))
}

fn short_string(value: &HeaderValue) -> Option<Bytes> {
    let bytes = match value {
        HeaderValue::Text(text) => text.as_bytes(),
        HeaderValue::Binary(bytes) => bytes,
        HeaderValue::Nil
        | HeaderValue::Bool(_)
        | HeaderValue::UInt(_)
        | HeaderValue::Int(_)
        | HeaderValue::Float(_)
        | HeaderValue::List(_)
        | HeaderValue::Map(_) => return None,
    };
    (bytes.len() <= SHORT_STRING_BYTES_MAX).then(|| Bytes::copy_from_slice(bytes))
}
