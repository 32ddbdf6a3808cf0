//! Path segments, query parameters and JSON bodies, read as leniently as RabbitMQ reads them. Tools
//! send booleans and numbers as strings, omit the content type, write an empty object as `[]`, and
//! send `null` or an empty string for a field that was not set.

use std::collections::HashMap;

use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::Uri;
use axum::http::request::Parts;
use bytes::Bytes;
use serde_json::{Map, Value};

use crate::ApiError;

/// The most JSON values in a body. A parsed value takes many times the bytes of its text, so the
/// size limit alone would let one publish take gigabytes.
const VALUES_MAX: usize = 50_000;

/// The decoded parameters in the path.
pub(super) struct Segments(HashMap<String, String>);

impl<S: Send + Sync> FromRequestParts<S> for Segments {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Segments, ApiError> {
        let path = Path::from_request_parts(parts, state).await;
        let Path(all) = path.map_err(|why| ApiError::bad_request(why.body_text()))?;
        Ok(Segments(all))
    }
}

impl Segments {
    /// The parameter `name`, if the route has it.
    pub fn optional(&self, name: &str) -> Option<&str> {
        // Browsers resolve `.` and `..` even if they are encoded, so the web UI appends a NUL, which
        // no name contains.
        self.0.get(name).map(|text| match text.as_str() {
            ".\0" => ".",
            "..\0" => "..",
            other => other,
        })
    }

    /// The parameter `name`, or the empty string if the route lacks it.
    pub fn get(&self, name: &str) -> &str {
        self.optional(name).unwrap_or_default()
    }
}

/// The query string.
pub(super) struct Parameters(HashMap<String, String>);

impl<S: Send + Sync> FromRequestParts<S> for Parameters {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Parameters, ApiError> {
        Parameters::of(&parts.uri)
    }
}

impl Parameters {
    pub fn of(uri: &Uri) -> Result<Parameters, ApiError> {
        let query = Query::try_from_uri(uri);
        query
            .map(|Query(all)| Parameters(all))
            .map_err(|why| ApiError::bad_request(why.body_text()))
    }

    /// An empty parameter counts as absent.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    pub fn flag(&self, name: &str) -> Result<bool, ApiError> {
        self.text(name).map_or(Ok(false), |text| parse_flag(text).ok_or_else(|| not_a_flag(name)))
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        self.text(name).map(|text| text.parse().map_err(|_| not_a_number(name))).transpose()
    }
}

/// A request body. An empty body is an empty object, and a null field counts as absent.
pub(super) struct Fields(Value);

impl<S: Send + Sync> FromRequest<S> for Fields {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Fields, ApiError> {
        let body = Bytes::from_request(request, state).await;
        let body =
            body.map_err(|why| ApiError::new(why.status(), "bad_request", why.body_text()))?;
        if matches!(body.trim_ascii(), b"" | b"null") {
            return Ok(Fields(Map::new().into()));
        }
        if count_values(&body) > VALUES_MAX {
            let reason = format!("the body has more than {VALUES_MAX} JSON values");
            return Err(ApiError::bad_request(reason));
        }
        // The parser's message could quote a password, so only the position is reported.
        let object = serde_json::from_slice(&body).map(Value::Object);
        object.map(Fields).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            ApiError::bad_request(format!("not a JSON object (line {line}, column {column})"))
        })
    }
}

impl Fields {
    /// The whole object.
    pub fn json(&self) -> &Value {
        &self.0
    }

    /// Gives an absent field a value.
    pub fn with_default(mut self, name: &str, value: impl Into<Value>) -> Fields {
        if self.get(name).is_none_or(|given| given == "") {
            self.0[name] = value.into();
        }
        self
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub fn text(&self, name: &str) -> Result<Option<&str>, ApiError> {
        self.get(name).map(|value| value.as_str().ok_or_else(|| not_a("string", name))).transpose()
    }

    /// A string for which empty means absent.
    pub fn nonempty(&self, name: &str) -> Result<Option<&str>, ApiError> {
        Ok(self.text(name)?.filter(|text| !text.is_empty()))
    }

    pub fn required_text(&self, name: &str) -> Result<&str, ApiError> {
        self.text(name)?.ok_or_else(|| missing(name))
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let given = self.get(name).filter(|value| *value != "");
        given.map(|value| number(value).ok_or_else(|| not_a_number(name))).transpose()
    }

    pub fn object(&self, name: &str) -> Result<Option<Fields>, ApiError> {
        match self.get(name) {
            None => Ok(None),
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            Some(object @ Value::Object(_)) => Ok(Some(Fields(object.clone()))),
            Some(Value::Array(items)) if items.is_empty() => Ok(Some(Fields(Map::new().into()))),
            Some(_) => Err(not_a("JSON object", name)),
        }
    }

    /// Refuses a field that asks for an unsupported feature. If it were dropped instead, a tool that
    /// reads the object back would report a change at every run.
    pub fn refuse_if_set(&self, name: &str) -> Result<(), ApiError> {
        let is_set = match self.get(name) {
            None | Some(Value::Bool(false)) => false,
            Some(Value::String(text)) => !text.is_empty() && parse_flag(text) != Some(false),
            Some(Value::Array(items)) => !items.is_empty(),
            Some(Value::Object(fields)) => !fields.is_empty(),
            Some(_) => true,
        };
        match is_set {
            true => Err(ApiError::bad_request(format!("'{name}' is not supported; leave it out"))),
            false => Ok(()),
        }
    }

    /// A list of strings, given as an array or as one string with commas.
    pub fn list(&self, name: &str) -> Result<Option<Vec<String>>, ApiError> {
        let items: Option<Vec<&str>> = match self.get(name) {
            None => return Ok(None),
            Some(Value::String(text)) => Some(text.split(',').map(str::trim).collect()),
            Some(Value::Array(items)) => items.iter().map(Value::as_str).collect(),
            Some(_) => None,
        };
        let items = items.ok_or_else(|| not_a("list of strings", name))?;
        Ok(Some(items.into_iter().filter(|item| !item.is_empty()).map(str::to_owned).collect()))
    }
}

/// Refuses a name of only spaces. The broker allows it, for AMQP clients and their backups.
pub(super) fn check_not_blank(kind: &str, name: &str) -> Result<(), ApiError> {
    if !name.trim().is_empty() {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("the name of a new {kind} cannot consist only of spaces")))
}

pub(super) fn missing(name: &str) -> ApiError {
    ApiError::bad_request(format!("the field '{name}' is required"))
}

/// An upper bound on the nested values of a JSON text: each follows a bracket or a comma.
fn count_values(json: &[u8]) -> usize {
    let (mut bytes, mut in_string, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            b'[' | b'{' | b',' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn parse_flag(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

fn not_a_flag(name: &str) -> ApiError {
    not_a("boolean: true or false", name)
}

fn not_a_number(name: &str) -> ApiError {
    not_a("whole number that is not negative", name)
}

fn not_a(kind: &str, name: &str) -> ApiError {
    ApiError::bad_request(format!("'{name}' must be a {kind}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_strings_is_not_counted_as_values() {
        assert_eq!(count_values(br#"{"a": "[,\",{\\", "b": [1, 2]}"#), 4);
    }
}
