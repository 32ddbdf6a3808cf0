//! Message groups: how a grouped queue finds the group of a message.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::amqp_properties::{ENVELOPE, Envelope, Property, PropertyList};
use crate::error::{ErrorBody, ErrorCode};
use crate::headers::{HeaderValue, find_header};
use crate::message::HEADER_NAME_BYTES_MAX;
use crate::names::QueueName;

/// The queue argument that holds a [`GroupBy`].
pub const GROUP_BY_ARGUMENT: &str = "x-group-by";

/// The longest group key in bytes.
pub const GROUP_KEY_BYTES_MAX: usize = 1024;

const ROUTING_KEY: &str = "routing-key";
const GROUP_ID: &str = "group-id";
const HEADER_PREFIX: &str = "header:";

/// The part of a message that names its group. As text it is `routing-key`, `group-id` or
/// `header:NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum GroupBy {
    /// The routing key.
    RoutingKey,
    /// The header of this name.
    Header(String),
    /// The AMQP 1.0 property `group-id`, which other protocols know as `app-id`.
    GroupId,
}

/// Text that is not a [`GroupBy`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected {ROUTING_KEY}, {GROUP_ID}, or {HEADER_PREFIX}NAME with a name of 1 to 255 bytes; got {0:?}"
)]
pub struct InvalidGroupBy(String);

impl GroupBy {
    /// The key of a message's group, or `None` if it belongs to none. A number or a boolean names
    /// the same group as its text. An empty value, a list and a map name no group.
    #[must_use]
    pub fn key(&self, routing_key: &str, headers: Option<&Bytes>) -> Option<Bytes> {
        let key = match self {
            GroupBy::RoutingKey => Bytes::copy_from_slice(routing_key.as_bytes()),
            GroupBy::GroupId => {
                let HeaderValue::Binary(envelope) = find_header(headers?, ENVELOPE)? else {
                    return None;
                };
                let properties = PropertyList::parse(Envelope::parse(&envelope)?.properties)?;
                Bytes::copy_from_slice(properties.get(Property::AppId)?)
            }
            GroupBy::Header(name) => find_header(headers?, name)?.into_key()?,
        };
        (!key.is_empty()).then_some(key)
    }
}

/// Refuses a group key that is too long.
///
/// # Errors
/// [`ErrorCode::InvalidOption`], with the length and the limit.
pub fn check_group_key(queue: &QueueName, key: Option<&[u8]>) -> Result<(), ErrorBody> {
    let Some(key) = key.filter(|key| key.len() > GROUP_KEY_BYTES_MAX) else { return Ok(()) };
    let text = format!(
        "a message's group key for queue {queue} has {} bytes; at most {GROUP_KEY_BYTES_MAX} are allowed",
        key.len()
    );
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

impl FromStr for GroupBy {
    type Err = InvalidGroupBy;

    fn from_str(text: &str) -> Result<GroupBy, InvalidGroupBy> {
        match text.strip_prefix(HEADER_PREFIX) {
            None if text == ROUTING_KEY => Ok(GroupBy::RoutingKey),
            None if text == GROUP_ID => Ok(GroupBy::GroupId),
            Some(name) if (1..=HEADER_NAME_BYTES_MAX).contains(&name.len()) => {
                Ok(GroupBy::Header(name.to_owned()))
            }
            None | Some(_) => Err(InvalidGroupBy(text.to_owned())),
        }
    }
}

impl fmt::Display for GroupBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupBy::RoutingKey => f.write_str(ROUTING_KEY),
            GroupBy::GroupId => f.write_str(GROUP_ID),
            GroupBy::Header(name) => write!(f, "{HEADER_PREFIX}{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::Headers;

    fn key(value: HeaderValue) -> Option<Bytes> {
        let entries = [("a", HeaderValue::List(Vec::new())), ("customer", value)];
        let headers = Headers(entries.map(|(name, value)| (name.to_owned(), value)).into());
        "header:customer".parse::<GroupBy>().unwrap().key("", Some(&headers.encode().unwrap()))
    }

    #[test]
    fn number_names_the_same_group_as_its_text() {
        assert_eq!(key(HeaderValue::UInt(42)), Some(Bytes::from("42")));
        assert_eq!(key(HeaderValue::Text("42".to_owned())), Some(Bytes::from("42")));
    }

    #[test]
    fn missing_or_empty_value_names_no_group() {
        assert_eq!(key(HeaderValue::Nil), None);
        assert_eq!(key(HeaderValue::Text(String::new())), None);
        assert_eq!(GroupBy::Header("customer".to_owned()).key("k", None), None);
        assert_eq!(GroupBy::RoutingKey.key("", None), None);
    }

    #[test]
    fn only_the_three_forms_parse() {
        for text in ["routing-key", "group-id", "header:a:b"] {
            assert_eq!(text.parse::<GroupBy>().unwrap().to_string(), text);
        }
        for text in ["", "colour", "header:", "Routing-Key", &format!("header:{:256}", "")] {
            assert!(text.parse::<GroupBy>().is_err(), "{text:?}");
        }
    }
}
