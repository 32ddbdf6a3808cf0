//! Copies: the native headers that stand for a message's AMQP headers, `reply-to` and
//! `correlation-id`, and the conversion of values in both directions.
//!
//! Export recomputes the copies of a stored message to see what changed, so the mapping from AMQP
//! to native values is part of the stored format.

use std::collections::BTreeMap;

use bellwether_protocol::amqp_properties::{CORRELATION_ID, ENVELOPE, REPLY_TO};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::HEADERS_DEPTH_MAX;
use bytes::{Bytes, BytesMut};

use crate::{BasicProperties, Field, Table};

/// A dead letter's history. Its times are milliseconds natively, and timestamps in AMQP.
const X_DEATH: &str = "x-death";
const TIME: &str = "time";
/// The time of an entry's latest repeat, which RabbitMQ does not report.
const LAST_TIME: &str = "last-time";

/// The copies of `properties`. A header has none if it is larger than `copy_bytes_max` or nests
/// too deeply. A property hides a header of the same name.
pub(super) fn copies(properties: &BasicProperties, copy_bytes_max: u16) -> Headers {
    let mut copies = BTreeMap::new();
    for (name, value) in
        [(REPLY_TO, &properties.reply_to), (CORRELATION_ID, &properties.correlation_id)]
    {
        if let Some(value) = value {
            copies.insert(name.to_owned(), text_or_binary(value));
        }
    }
    for (name, field) in properties.headers.iter().flat_map(|table| &table.0) {
        if name == ENVELOPE || !fits(name, field, copy_bytes_max) {
            continue;
        }
        let Some(mut value) = native_value(field, HEADERS_DEPTH_MAX - 1) else { continue };
        if name == X_DEATH {
            death_times_to_ms(&mut value);
        }
        copies.entry(name.clone()).or_insert(value);
    }
    Headers(copies)
}

/// The AMQP form of a native header.
pub(super) fn amqp_header(name: &str, value: HeaderValue) -> Field {
    match value {
        HeaderValue::List(deaths) if name == X_DEATH => {
            Field::Array(deaths.into_iter().map(amqp_death).collect())
        }
        value => amqp_value(value),
    }
}

/// Equality under which a NaN equals itself, so that an untouched NaN keeps its AMQP type.
pub(super) fn is_same(one: &HeaderValue, other: &HeaderValue) -> bool {
    match (one, other) {
        (HeaderValue::Float(one), HeaderValue::Float(other)) => one.to_bits() == other.to_bits(),
        (HeaderValue::List(one), HeaderValue::List(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_same(a, b))
        }
        (HeaderValue::Map(one), HeaderValue::Map(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|(a, b)| a.0 == b.0 && is_same(a.1, b.1))
        }
        _ => one == other,
    }
}

fn fits(name: &str, field: &Field, bytes_max: u16) -> bool {
    // No field of an envelope is larger than this, so the usual case measures nothing.
    if bytes_max == u16::MAX {
        return true;
    }
    let mut encoded = BytesMut::new();
    field.encode(&mut encoded);
    name.len() + encoded.len() <= bytes_max.into()
}

/// `None` if the field has more than `levels` levels of tables and arrays.
fn native_value(field: &Field, levels: usize) -> Option<HeaderValue> {
    Some(match field {
        Field::Void => HeaderValue::Nil,
        Field::Bool(value) => HeaderValue::Bool(*value),
        Field::I8(_)
        | Field::U8(_)
        | Field::I16(_)
        | Field::U16(_)
        | Field::I32(_)
        | Field::U32(_)
        | Field::I64(_) => {
            let value = field.as_integer()?;
            u64::try_from(value).map_or(HeaderValue::Int(value), HeaderValue::UInt)
        }
        Field::F32(value) => HeaderValue::Float((*value).into()),
        Field::F64(value) => HeaderValue::Float(*value),
        Field::Decimal { scale, value } => {
            // Clients read the value as signed. Unlike `powi`, a product is the same everywhere.
            let divisor: f64 = std::iter::repeat_n(10.0, (*scale).into()).product();
            HeaderValue::Float(f64::from(value.cast_signed()) / divisor)
        }
        Field::LongString(bytes) => text_or_binary(bytes),
        Field::Bytes(bytes) => HeaderValue::Binary(bytes.clone()),
        Field::Timestamp(seconds) => HeaderValue::UInt(*seconds),
        Field::Array(fields) => {
            let levels = levels.checked_sub(1)?;
            let values = fields.iter().map(|field| native_value(field, levels));
            HeaderValue::List(values.collect::<Option<_>>()?)
        }
        Field::Table(table) => {
            let levels = levels.checked_sub(1)?;
            let mut values = BTreeMap::new();
            for (name, field) in &table.0 {
                values.entry(name.clone()).or_insert(native_value(field, levels)?);
            }
            HeaderValue::Map(values)
        }
    })
}

fn text_or_binary(bytes: &Bytes) -> HeaderValue {
    match std::str::from_utf8(bytes) {
        Ok(text) => HeaderValue::Text(text.to_owned()),
        Err(_) => HeaderValue::Binary(bytes.clone()),
    }
}

fn death_times_to_ms(deaths: &mut HeaderValue) {
    let HeaderValue::List(deaths) = deaths else { return };
    for death in deaths {
        if let HeaderValue::Map(death) = death
            && let Some(HeaderValue::UInt(time)) = death.get_mut(TIME)
        {
            *time = time.saturating_mul(1000);
        }
    }
}

fn amqp_death(death: HeaderValue) -> Field {
    let HeaderValue::Map(mut death) = death else { return amqp_value(death) };
    death.remove(LAST_TIME);
    let entry = |(name, value): (String, HeaderValue)| match value {
        HeaderValue::UInt(ms) if name == TIME => (name, Field::Timestamp(ms / 1000)),
        value => (name, amqp_value(value)),
    };
    Field::Table(Table(death.into_iter().map(entry).collect()))
}

/// Recurses at most [`HEADERS_DEPTH_MAX`] levels, because deeper headers do not decode.
fn amqp_value(value: HeaderValue) -> Field {
    match value {
        HeaderValue::Nil => Field::Void,
        HeaderValue::Bool(value) => Field::Bool(value),
        // AMQP has no unsigned 64-bit integer, and text loses no digit.
        HeaderValue::UInt(value) => {
            i64::try_from(value).map_or_else(|_| Field::text(&value.to_string()), Field::I64)
        }
        HeaderValue::Int(value) => Field::I64(value),
        HeaderValue::Float(value) => Field::F64(value),
        HeaderValue::Text(text) => Field::LongString(text.into()),
        HeaderValue::Binary(bytes) => Field::Bytes(bytes),
        HeaderValue::List(values) => Field::Array(values.into_iter().map(amqp_value).collect()),
        HeaderValue::Map(values) => {
            Field::Table(values.into_iter().map(|(name, v)| (name, amqp_value(v))).collect())
        }
    }
}
