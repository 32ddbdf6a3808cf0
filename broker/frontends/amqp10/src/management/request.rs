//! Management requests: the subject is the method, `to` is the path, and the body is a map.

use bellwether_amqp::{Exception, Table};
use bellwether_amqp10::message::{Body, Message, table_of};
use bellwether_amqp10::{Error, Map, Value, condition, path};
use bytes::Bytes;

use super::response::Response;

pub(crate) struct Request {
    pub(super) id: Option<Value>,
    pub(super) method: String,
    /// The path and the query.
    pub(super) target: String,
    body: Value,
}

impl Request {
    pub fn decode(payload: Bytes) -> Result<Request, Error> {
        let Message { metadata, body } = Message::decode(&payload)?;
        let properties = metadata.properties;
        let (Some(method), Some(target)) = (properties.subject, properties.to) else {
            let text = "a management request needs a method in 'subject' and a path in 'to'";
            return Err(Error::new(condition::INVALID_FIELD, text));
        };
        let body = match body {
            Body::Absent => Value::Null,
            Body::Value(value) => value,
            Body::Data(bytes) | Body::Sections(bytes) => {
                Value::Binary(Bytes::copy_from_slice(&bytes))
            }
        };
        Ok(Request { id: properties.message_id, method, target, body })
    }

    /// The new token, if the request renews the connection's login.
    pub fn token(&self) -> Option<&[u8]> {
        if self.method != "PUT" || self.target != "/auth/tokens" {
            return None;
        }
        match &self.body {
            Value::Binary(token) => Some(token),
            other => other.as_str().map(str::as_bytes),
        }
    }

    /// The encoded response to a request that the connection has executed itself.
    pub fn answer(&self, result: Result<(), Exception>) -> Bytes {
        result.map_or_else(Response::from, |()| Response::NO_CONTENT).encode(self.id.clone())
    }

    pub(super) fn fields(&self) -> Result<Fields<'_>, Response> {
        match &self.body {
            Value::Null => Ok(Fields(None)),
            Value::Map(map) => Ok(Fields(Some(map))),
            _ => Err(Response::bad_request("the body must be a map")),
        }
    }
}

/// The entries of a request's body. A null counts as a missing entry.
pub(super) struct Fields<'a>(Option<&'a Map>);

impl Fields<'_> {
    pub fn flag(&self, name: &str) -> Result<Option<bool>, Response> {
        self.typed(name, "a boolean", Value::as_bool)
    }

    pub fn text(&self, name: &str) -> Result<Option<String>, Response> {
        self.typed(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    pub fn arguments(&self) -> Result<Table, Response> {
        let found = self.typed("arguments", "a map with short names and no decimals", |value| {
            let Value::Map(map) = value else { return None };
            Some(table_of(map)).filter(|table| table.0.len() == map.0.len())
        });
        found.map(Option::unwrap_or_default)
    }

    fn typed<T>(
        &self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, Response> {
        let invalid = || Response::bad_request(format!("'{name}' must be {expected}"));
        match self.0.and_then(|map| map.get(name)) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => convert(value).map(Some).ok_or_else(invalid),
        }
    }
}

/// Decodes a part of a path or a query.
pub(super) fn name(encoded: &str) -> Result<String, Response> {
    let decoded = path::decode(encoded).map(String::from);
    decoded.ok_or_else(|| Response::bad_request("a name must be percent-encoded UTF-8"))
}
