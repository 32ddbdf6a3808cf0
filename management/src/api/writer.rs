//! Writes JSON objects straight into a response, with only the fields that `columns` selects. For a
//! long list, a tree of `Value`s costs many times the CPU and the memory of its text.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value};

/// The body of a JSON response.
pub(super) struct JsonText(Vec<u8>);

/// An object that is being written. The caller gives each field once.
pub(super) struct Object<'a> {
    out: &'a mut Vec<u8>,
    /// Empty for all fields.
    columns: &'a [&'a str],
    is_empty: bool,
}

impl JsonText {
    pub fn object(columns: &[&str], write: impl FnOnce(&mut Object<'_>)) -> JsonText {
        let mut out = Vec::new();
        write_object(&mut out, columns, write);
        JsonText(out)
    }

    pub fn array<Row>(
        columns: &[&str],
        rows: &[Row],
        write: impl Fn(&Row, &mut Object<'_>),
    ) -> JsonText {
        let mut out = Vec::new();
        write_array(&mut out, columns, rows, write);
        JsonText(out)
    }

    /// Null if the text nests deeper than the parser allows.
    pub fn to_value(&self) -> Value {
        serde_json::from_slice(&self.0).unwrap_or_default()
    }
}

impl IntoResponse for JsonText {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], self.0).into_response()
    }
}

impl<'a> Object<'a> {
    pub fn field(&mut self, name: &str, value: impl Serialize) {
        let Some(inner) = self.begin(name) else { return };
        if inner.is_empty() {
            return write_value(self.out, &value);
        }
        let value = serde_json::to_value(value).expect("the API's maps have text keys");
        write_value(self.out, &select(value, &inner));
    }

    /// Adds the fields of another object.
    pub fn fields(&mut self, object: &Value) {
        for (name, value) in object.as_object().into_iter().flatten() {
            self.field(name, value);
        }
    }

    pub fn object(&mut self, name: &str, write: impl FnOnce(&mut Object<'_>)) {
        if let Some(inner) = self.begin(name) {
            write_object(self.out, &inner, write);
        }
    }

    pub fn array<Row>(&mut self, name: &str, rows: &[Row], write: impl Fn(&Row, &mut Object<'_>)) {
        if let Some(inner) = self.begin(name) {
            write_array(self.out, &inner, rows, write);
        }
    }

    /// Adds a field whose columns have been selected already.
    pub fn text(&mut self, name: &str, text: &JsonText) {
        if self.begin(name).is_some() {
            self.out.extend_from_slice(&text.0);
        }
    }

    /// Writes the name of a selected field, and returns the columns within it.
    fn begin(&mut self, name: &str) -> Option<Vec<&'a str>> {
        let inner = columns_within(self.columns, name)?;
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        write_value(self.out, &name);
        self.out.push(b':');
        Some(inner)
    }
}

/// A row as the OpenAPI description shows it.
pub(super) fn example<Row>(row: &Row, write: impl Fn(&Row, &mut Object<'_>)) -> Value {
    JsonText::object(&[], |out| write(row, out)).to_value()
}

/// The columns that apply within the field `name`, or `None` if it is not selected.
pub(super) fn columns_within<'a>(columns: &[&'a str], name: &str) -> Option<Vec<&'a str>> {
    if columns.is_empty() || columns.contains(&name) {
        return Some(Vec::new());
    }
    let inner = columns.iter().filter_map(|column| column.strip_prefix(name)?.strip_prefix('.'));
    let inner: Vec<&str> = inner.collect();
    (!inner.is_empty()).then_some(inner)
}

/// Keeps the fields that `columns` name. Recurses at most once per level of `value`.
pub(super) fn select(value: Value, columns: &[&str]) -> Value {
    match value {
        all if columns.is_empty() => all,
        Value::Array(items) => items.into_iter().map(|item| select(item, columns)).collect(),
        Value::Object(fields) => {
            let keep = |(name, value): (String, Value)| {
                let inner = columns_within(columns, &name)?;
                Some((name, select(value, &inner)))
            };
            fields.into_iter().filter_map(keep).collect::<Map<_, _>>().into()
        }
        other => other,
    }
}

fn write_array<Row>(
    out: &mut Vec<u8>,
    columns: &[&str],
    rows: &[Row],
    write: impl Fn(&Row, &mut Object<'_>),
) {
    out.push(b'[');
    for (index, row) in rows.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_object(out, columns, |object| write(row, object));
    }
    out.push(b']');
}

fn write_object(out: &mut Vec<u8>, columns: &[&str], write: impl FnOnce(&mut Object<'_>)) {
    out.push(b'{');
    write(&mut Object { out, columns, is_empty: true });
    out.push(b'}');
}

fn write_value(out: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(out, value).expect("the API's maps have text keys");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(columns: &[&str]) -> Value {
        let text = JsonText::object(columns, |out| {
            out.field("\"", "a\n\"b");
            out.object("nested", |out| out.fields(&json!({ "a": { "x": 1, "y": 2 }, "b": 3 })));
            out.array("rows", &[1, 2], |row, out| out.field("n", row));
        });
        text.to_value()
    }

    #[test]
    fn text_is_escaped_and_columns_select_at_every_level() {
        assert_eq!(written(&[])["\""], "a\n\"b");
        let expected = json!({ "nested": { "a": { "y": 2 } }, "rows": [{ "n": 1 }, { "n": 2 }] });
        assert_eq!(written(&["nested.a.y", "rows.n"]), expected);
        assert_eq!(written(&["nest", "rows.other"]), json!({ "rows": [{}, {}] }));
    }
}
