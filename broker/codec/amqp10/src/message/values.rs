//! Values: AMQP 1.0 types as 0-9-1 field types, and back. Decoding limits the depth of both.

use bellwether_amqp::{Field, Table, field_json};
use bellwether_protocol::amqp_properties::SHORT_STRING_BYTES_MAX;
use bytes::Bytes;
use uuid::Uuid;

use crate::{Map, Value};

/// The entries that a table can hold.
pub fn table_of(map: &Map) -> Table {
    let named = map.named().filter(|(name, _)| name.len() <= SHORT_STRING_BYTES_MAX);
    named.filter_map(|(name, value)| Some((name, field_of(value)?))).collect()
}

/// `None` for a decimal, which has no counterpart.
pub(crate) fn field_of(value: &Value) -> Option<Field> {
    Some(match value {
        Value::Null => Field::Void,
        Value::Bool(value) => Field::Bool(*value),
        Value::UByte(value) => Field::U8(*value),
        Value::UShort(value) => Field::U16(*value),
        Value::UInt(value) => Field::U32(*value),
        // There is no unsigned 64-bit field, and text loses no digit.
        Value::ULong(value) => {
            i64::try_from(*value).map_or_else(|_| Field::text(&value.to_string()), Field::I64)
        }
        Value::Byte(value) => Field::I8(*value),
        Value::Short(value) => Field::I16(*value),
        Value::Int(value) => Field::I32(*value),
        Value::Long(value) => Field::I64(*value),
        Value::Float(value) => Field::F32(*value),
        Value::Double(value) => Field::F64(*value),
        Value::Decimal32(_) | Value::Decimal64(_) | Value::Decimal128(_) => return None,
        Value::Char(value) => Field::text(&value.to_string()),
        Value::Timestamp(ms) => Field::Timestamp(seconds(*ms)),
        Value::Uuid(bytes) => Field::text(&urn(*bytes)),
        Value::Binary(bytes) if is_long_text(bytes) => Field::LongString(bytes.clone()),
        Value::Binary(bytes) => Field::Bytes(bytes.clone()),
        Value::String(text) | Value::Symbol(text) => Field::text(text),
        Value::List(values) | Value::Array(values) => {
            Field::Array(values.iter().filter_map(field_of).collect())
        }
        Value::Map(map) => Field::Table(table_of(map)),
        Value::Described(described) => return field_of(&described.value),
    })
}

/// RabbitMQ stores a text header of this size in a stream as binary, and converts it back.
fn is_long_text(bytes: &[u8]) -> bool {
    const SCANNED_BYTES_MAX: usize = 4096;
    bytes.len() > SCANNED_BYTES_MAX && str::from_utf8(bytes).is_ok()
}

pub fn value_of(field: &Field) -> Value {
    match field {
        Field::Void => Value::Null,
        Field::Bool(value) => Value::Bool(*value),
        Field::U8(value) => Value::UByte(*value),
        Field::U16(value) => Value::UShort(*value),
        Field::U32(value) => Value::UInt(*value),
        Field::I8(value) => Value::Byte(*value),
        Field::I16(value) => Value::Short(*value),
        Field::I32(value) => Value::Int(*value),
        Field::I64(value) => Value::Long(*value),
        Field::F32(value) => Value::Float(*value),
        Field::F64(value) => Value::Double(*value),
        Field::Decimal { .. } => field_json(field).as_f64().map_or(Value::Null, Value::Double),
        Field::Timestamp(seconds) => Value::Timestamp(milliseconds(*seconds)),
        Field::LongString(bytes) => string_or_binary(bytes),
        Field::Bytes(bytes) => Value::Binary(bytes.clone()),
        Field::Array(fields) => Value::List(fields.iter().map(value_of).collect()),
        Field::Table(table) => {
            let entries = table.0.iter().map(|(name, field)| (name.as_str(), value_of(field)));
            Value::Map(Map::of_symbols(entries))
        }
    }
}

pub(super) fn string_or_binary(bytes: &Bytes) -> Value {
    str::from_utf8(bytes).map_or_else(|_| Value::Binary(bytes.clone()), Value::string)
}

pub(super) fn urn(uuid: [u8; 16]) -> String {
    Uuid::from_bytes(uuid).urn().to_string()
}

/// A time before 1970 becomes zero.
pub(super) fn seconds(ms: i64) -> u64 {
    u64::try_from(ms / 1000).unwrap_or(0)
}

pub(super) fn milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}
