//! Typed message bodies: any `Serialize` value is sent as MessagePack or JSON with a content type,
//! and any `Deserialize` value is decoded according to that content type.

use bellwether_protocol::headers::InvalidHeaders;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin::BrowsedMessage;
use crate::{Delivery, InvalidMessage, Message, MessageProperties, Reply};

/// The content type that [`Message::msgpack`] sets.
pub const MSGPACK: &str = "application/msgpack";
/// The content type that [`Message::json`] sets.
pub const JSON: &str = "application/json";

/// The deepest nesting that is decoded, which bounds the stack. `serde_json` has the same limit.
const DEPTH_MAX: usize = 128;

/// An error from encoding a value as a message body.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The format cannot represent the value, or its `Serialize` implementation failed.
    #[error("the value cannot be encoded as {content_type}: {reason}")]
    Value {
        /// The format.
        content_type: &'static str,
        /// The serializer's message.
        reason: String,
    },
    /// The content type could not be stored.
    #[error(transparent)]
    Message(#[from] InvalidMessage),
}

/// An error from decoding a message body.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The message has no content type, or one that is neither MessagePack nor JSON.
    #[error("the message's content type is {0:?}; only {MSGPACK} and {JSON} can be decoded")]
    ContentType(Option<String>),
    /// The body is malformed or does not fit the requested type.
    #[error("the body is not the expected {content_type}: {reason}")]
    Body {
        /// The format.
        content_type: &'static str,
        /// The deserializer's message.
        reason: String,
    },
    /// The headers, which hold the content type, are malformed.
    #[error(transparent)]
    Headers(#[from] InvalidHeaders),
}

impl Message {
    /// Creates a message whose body is `value` as MessagePack. Structs keep their field names, so
    /// consumers in other languages see maps.
    ///
    /// ```
    /// # fn example() -> Result<(), bellwether_client::EncodeError> {
    /// let message = bellwether_client::Message::msgpack(&("apples", 42))?;
    /// # let _ = message; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if `value` cannot be serialized.
    pub fn msgpack<T: Serialize + ?Sized>(value: &T) -> Result<Message, EncodeError> {
        typed(MSGPACK, rmp_serde::to_vec_named(value))
    }

    /// Creates a message whose body is `value` as JSON.
    ///
    /// # Errors
    /// Fails if `value` cannot be serialized.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Message, EncodeError> {
        typed(JSON, serde_json::to_vec(value))
    }
}

impl Delivery {
    /// Decodes the body as MessagePack or JSON, according to the message's content type.
    ///
    /// # Errors
    /// Fails if the content type is another, or if the body is not a `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        decode(self.properties()?, self.body())
    }
}

impl BrowsedMessage {
    /// Decodes the body like [`Delivery::decode`].
    ///
    /// # Errors
    /// As for [`Delivery::decode`].
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        decode(self.properties()?, self.body())
    }
}

impl Reply {
    /// Decodes the body like [`Delivery::decode`].
    ///
    /// # Errors
    /// As for [`Delivery::decode`].
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        decode(self.properties()?, self.body())
    }
}

fn typed(
    content_type: &'static str,
    body: Result<Vec<u8>, impl ToString>,
) -> Result<Message, EncodeError> {
    let body =
        body.map_err(|error| EncodeError::Value { content_type, reason: error.to_string() })?;
    Ok(Message::new(body).with_content_type(content_type)?)
}

fn decode<T: DeserializeOwned>(
    properties: MessageProperties,
    body: &[u8],
) -> Result<T, DecodeError> {
    let content_type = properties.content_type.as_deref().unwrap_or_default();
    // Parameters such as `; charset=utf-8` do not change the format.
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let (content_type, decoded) = match media_type.as_str() {
        MSGPACK | "application/x-msgpack" | "application/vnd.msgpack" => {
            (MSGPACK, from_msgpack(body))
        }
        other if other == JSON || other.ends_with("+json") => {
            (JSON, serde_json::from_slice(body).map_err(|error| error.to_string()))
        }
        _ => return Err(DecodeError::ContentType(properties.content_type)),
    };
    decoded.map_err(|reason| DecodeError::Body { content_type, reason })
}

fn from_msgpack<T: DeserializeOwned>(mut body: &[u8]) -> Result<T, String> {
    let mut deserializer = rmp_serde::Deserializer::new(&mut body);
    deserializer.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut deserializer).map_err(|error| error.to_string())?;
    match body.len() {
        0 => Ok(value),
        left => Err(format!("{left} bytes follow the value")),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        item: String,
        count: u32,
    }

    fn received<T: DeserializeOwned>(message: &Message) -> Result<T, DecodeError> {
        decode(MessageProperties::read(message.headers.as_ref())?, &message.body)
    }

    fn with_type(content_type: &str, body: &[u8]) -> Message {
        let mut properties = MessageProperties::default();
        properties.content_type = Some(content_type.to_owned());
        Message::new(body.to_vec()).with_properties(&properties).unwrap()
    }

    #[test]
    fn value_survives_both_formats_with_its_field_names() {
        let order = Order { item: "apples".to_owned(), count: 42 };
        for message in [Message::msgpack(&order).unwrap(), Message::json(&order).unwrap()] {
            let message = message.with_header("trace", "a1").unwrap();
            assert_eq!(received::<Order>(&message).unwrap(), order);
            assert_eq!(
                received::<Value>(&message).unwrap(),
                json!({"item": "apples", "count": 42})
            );
        }
    }

    #[test]
    fn content_types_of_other_clients_are_understood() {
        for (content_type, body) in [
            ("Application/JSON; charset=utf-8", &b"7"[..]),
            ("application/cloudevents+json", b"7"),
            ("application/x-msgpack", b"\x07"),
        ] {
            assert_eq!(received::<u8>(&with_type(content_type, body)).unwrap(), 7);
        }
    }

    #[test]
    fn format_is_never_guessed() {
        assert!(matches!(received::<u8>(&Message::new("7")), Err(DecodeError::ContentType(None))));
        let text = with_type("text/plain", b"7");
        assert!(matches!(received::<u8>(&text), Err(DecodeError::ContentType(Some(_)))));
    }

    #[test]
    fn malformed_bodies_are_refused() {
        let deep = [vec![0x91; 100_000], vec![0]].concat();
        let false_lengths = [b"\xdb\xff\xff\xff\xffx", b"\xdd\xff\xff\xff\xff\x00"];
        for body in [&b""[..], b"\x07\x07", false_lengths[0], false_lengths[1], &deep] {
            let decoded = received::<Value>(&with_type(MSGPACK, body));
            assert!(matches!(decoded, Err(DecodeError::Body { .. })), "{decoded:?}");
        }
    }
}
