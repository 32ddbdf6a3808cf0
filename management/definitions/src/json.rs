//! Reading JSON as leniently as RabbitMQ does, and converting it to AMQP tables.

use std::collections::HashSet;

use bellwether_amqp::Exception;
pub use bellwether_amqp::table_of as table;
use bellwether_client::InvalidName;
use bellwether_options::integer;
use serde_json::{Map, Value};

/// Why a definition cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl Invalid {
    /// Adds the place of the mistake.
    #[must_use]
    pub fn at(self, place: impl std::fmt::Display) -> Invalid {
        Invalid(format!("{place}: {}", self.0))
    }
}

impl From<Exception> for Invalid {
    fn from(exception: Exception) -> Invalid {
        Invalid(exception.text)
    }
}

impl From<InvalidName> for Invalid {
    fn from(error: InvalidName) -> Invalid {
        Invalid(error.to_string())
    }
}

/// The fields of a JSON object. A field that is `null` counts as missing, and so does an empty
/// string in place of another type.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(pub &'a Map<String, Value>);

impl<'a> Fields<'a> {
    pub fn of(value: &'a Value) -> Result<Fields<'a>, Invalid> {
        value.as_object().map(Fields).ok_or_else(|| expected("an object", value))
    }

    pub fn get(self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub fn text(self, name: &str) -> Result<Option<&'a str>, Invalid> {
        self.typed(name, "a string", Value::as_str)
    }

    /// A string that names something, so that an empty one counts as missing. Go clients send it
    /// for a field that was not set.
    pub fn nonempty(self, name: &str) -> Result<Option<&'a str>, Invalid> {
        Ok(self.text(name)?.filter(|text| !text.is_empty()))
    }

    pub fn required(self, name: &str) -> Result<&'a str, Invalid> {
        self.text(name)?.ok_or_else(|| Invalid(format!("\"{name}\" is missing")))
    }

    pub fn flag(self, name: &str) -> Result<Option<bool>, Invalid> {
        self.typed(name, "true or false", boolean)
    }

    pub fn integer(self, name: &str) -> Result<Option<i64>, Invalid> {
        self.typed(name, "an integer", integer)
    }

    /// Tags, as a list or as one string with commas.
    pub fn tags(self) -> Result<Option<Vec<String>>, Invalid> {
        let listed = self.typed("tags", "a string or a list of strings", |value| match value {
            Value::Array(items) => items.iter().map(Value::as_str).collect(),
            value => value.as_str().map(|text| vec![text]),
        })?;
        Ok(listed.map(|listed: Vec<&str>| {
            let tags = listed.iter().flat_map(|text| text.split(',')).map(str::trim);
            let mut seen = HashSet::new();
            tags.filter(|tag| !tag.is_empty() && seen.insert(*tag)).map(str::to_owned).collect()
        }))
    }

    /// An object. Erlang writes an empty one as `[]`.
    pub fn object(self, name: &str) -> Result<Map<String, Value>, Invalid> {
        let object = self.typed(name, "an object", |value| match value {
            Value::Array(items) if items.is_empty() => Some(Map::new()),
            value => value.as_object().cloned(),
        });
        Ok(object?.unwrap_or_default())
    }

    pub fn typed<T>(
        self,
        name: &str,
        what: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, Invalid> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match convert(value) {
            None if value != "" => Err(expected(what, value).at(format_args!("{name:?}"))),
            converted => Ok(converted),
        }
    }
}

/// Names only the type that was found, because the value may be a password.
pub(crate) fn expected(what: &str, found: &Value) -> Invalid {
    let found = match found {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    Invalid(format!("expected {what}, found {found}"))
}

pub(crate) fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.parse().ok())
}

/// Describes the first entry that differs, in the words of RabbitMQ's `inequivalent arg` error.
pub(crate) fn first_difference(
    received: &Map<String, Value>,
    current: &Map<String, Value>,
) -> Option<Difference> {
    let name = received
        .keys()
        .chain(current.keys())
        .find(|key| received.get(*key) != current.get(*key))?;
    let show = |value: Option<&Value>| match value {
        None => "none".to_owned(),
        Some(Value::String(text)) => format!("'{text}'"),
        Some(value) => format!("'{value}'"),
    };
    Some(Difference {
        argument: name.clone(),
        received: show(received.get(name)),
        current: show(current.get(name)),
    })
}

/// A property in which a declaration differs from the object that exists. The values are quoted,
/// or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub argument: String,
    pub received: String,
    pub current: String,
}

impl Difference {
    /// RabbitMQ's error text. `what` is, for example, `queue 'jobs' in vhost '/'`.
    #[must_use]
    pub fn inequivalent(&self, what: &str) -> String {
        let Difference { argument, received, current } = self;
        format!(
            "inequivalent arg '{argument}' for {what}: received {received} but current is {current}"
        )
    }
}

/// An object of the entries whose values are not `null`.
pub(crate) fn present<const N: usize>(entries: [(&str, Value); N]) -> Map<String, Value> {
    let entries = entries.into_iter().filter(|(_, value)| !value.is_null());
    entries.map(|(name, value)| (name.to_owned(), value)).collect()
}
