//! Arguments as JSON, the form in which a declaration is stored and compared on a redeclare.

use serde_json::{Map, Value};

use super::{decimal, precondition_failed};
use crate::{Exception, Field, Table};

/// The largest encoded size of stored arguments. Every broker caches every declaration.
pub const ARGUMENTS_JSON_BYTES_MAX: usize = 16 * 1024;

/// Converts arguments to JSON. Integers of all widths become the same number, so that a redeclare
/// from another client library is equivalent. Invalid UTF-8 is replaced, and a float that is not
/// finite becomes `null`.
pub fn arguments_json(arguments: &Table) -> Result<Map<String, Value>, Exception> {
    let object = object(arguments);
    let size = serde_json::to_vec(&object).expect("a JSON object can be serialized").len();
    if size > ARGUMENTS_JSON_BYTES_MAX {
        return Err(precondition_failed(format!(
            "arguments take {size} bytes as JSON; at most {ARGUMENTS_JSON_BYTES_MAX} are allowed"
        )));
    }
    Ok(object)
}

/// Of repeated names the first counts, as in [`Table::get`].
fn object(table: &Table) -> Map<String, Value> {
    let mut object = Map::new();
    for (name, field) in &table.0 {
        object.entry(name).or_insert_with(|| field_json(field));
    }
    object
}

/// Converts one value as [`arguments_json`] does. Recurses once per level, and decoding limits the
/// number of levels.
pub fn field_json(field: &Field) -> Value {
    match field {
        Field::Bool(value) => (*value).into(),
        Field::I8(_)
        | Field::U8(_)
        | Field::I16(_)
        | Field::U16(_)
        | Field::I32(_)
        | Field::U32(_)
        | Field::I64(_) => field.as_integer().into(),
        Field::F32(value) => f64::from(*value).into(),
        Field::F64(value) => (*value).into(),
        Field::Decimal { scale, value } => decimal(*scale, *value).into(),
        Field::LongString(bytes) | Field::Bytes(bytes) => String::from_utf8_lossy(bytes).into(),
        Field::Array(fields) => fields.iter().map(field_json).collect(),
        Field::Timestamp(seconds) => (*seconds).into(),
        Field::Table(table) => object(table).into(),
        Field::Void => Value::Null,
    }
}

/// Converts a JSON object to an AMQP table. The JSON parser has limited its depth.
#[must_use]
pub fn table_of(object: &Map<String, Value>) -> Table {
    object.iter().map(|(name, value)| (name.as_str(), field_of(value))).collect()
}

fn field_of(value: &Value) -> Field {
    match value {
        Value::Null => Field::Void,
        Value::Bool(value) => Field::Bool(*value),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => Field::I64(integer),
            None => number.as_f64().map_or(Field::Void, Field::F64),
        },
        Value::String(text) => Field::text(text),
        Value::Array(items) => Field::Array(items.iter().map(field_of).collect()),
        Value::Object(object) => Field::Table(table_of(object)),
    }
}
