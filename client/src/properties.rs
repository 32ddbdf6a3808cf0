//! The standard message properties of AMQP 0-9-1. `reply-to` and `correlation-id` are ordinary
//! headers. The others are stored in a reserved header, which applications do not see.

use bellwether_protocol::amqp_properties::{
    CORRELATION_ID, ENVELOPE, Envelope, Property, PropertyList, REPLY_TO, SECTIONS,
    SHORT_STRING_BYTES_MAX,
};
use bellwether_protocol::headers::{HeaderValue, Headers, InvalidHeaders};
use bytes::Bytes;

/// A message's standard properties, which AMQP clients call its basic properties. Each holds at
/// most 255 bytes. Text that is not UTF-8 is read with replacement characters.
///
/// The priority and the TTL are set with [`Message::with_priority`](crate::Message::with_priority)
/// and [`Message::with_ttl`](crate::Message::with_ttl).
///
/// ```
/// use bellwether_client::{Message, MessageProperties};
/// # fn example() -> Result<(), bellwether_client::InvalidMessage> {
/// let mut properties = MessageProperties::default();
/// properties.content_type = Some("application/json".to_owned());
/// properties.message_id = Some("order-17".to_owned());
/// let message = Message::new("{}").with_properties(&properties)?;
/// # let _ = message; Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageProperties {
    /// The MIME type of the body.
    pub content_type: Option<String>,
    /// The encoding of the body, such as `gzip`.
    pub content_encoding: Option<String>,
    /// 1 is transient and 2 is persistent. Brokers store both alike.
    pub delivery_mode: Option<u8>,
    /// Matches a reply to its request. Some AMQP clients use binary values.
    pub correlation_id: Option<Bytes>,
    /// The queue to reply to.
    pub reply_to: Option<String>,
    /// The application's id of the message.
    pub message_id: Option<String>,
    /// The application's time of the message, in seconds since the Unix epoch.
    pub timestamp: Option<u64>,
    /// The application's type of the message. AMQP calls this property `type`.
    pub kind: Option<String>,
    /// The name of the publishing application.
    pub app_id: Option<String>,
    user_id: Option<String>,
}

impl MessageProperties {
    /// The user that an AMQP publisher named. [`Message::with_properties`] does not send it,
    /// because brokers compare it with the login only for AMQP publishers.
    ///
    /// [`Message::with_properties`]: crate::Message::with_properties
    #[must_use]
    pub fn user_id(&self) -> Option<&str> {
        self.user_id.as_deref()
    }

    /// The properties in encoded headers, such as those of
    /// [`BrowsedMessage::encoded_headers`](crate::admin::BrowsedMessage::encoded_headers).
    ///
    /// # Errors
    /// If the headers are malformed.
    pub fn of_encoded(headers: Option<&Bytes>) -> Result<MessageProperties, InvalidHeaders> {
        MessageProperties::read(headers)
    }

    pub(crate) fn read(encoded: Option<&Bytes>) -> Result<MessageProperties, InvalidHeaders> {
        let headers = all_headers(encoded)?;
        let list = stored(&headers).map(|(_, list)| list).unwrap_or_default();
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let text = |property| list.get(property).map(lossy);
        let header = |name| match headers.0.get(name) {
            Some(HeaderValue::Text(text)) => Some(text.as_bytes()),
            Some(HeaderValue::Binary(bytes)) => Some(&bytes[..]),
            _ => None,
        };
        let timestamp = list.get(Property::Timestamp).and_then(|bytes| bytes.first_chunk());
        Ok(MessageProperties {
            content_type: text(Property::ContentType),
            content_encoding: text(Property::ContentEncoding),
            delivery_mode: list.get(Property::DeliveryMode).and_then(<[u8]>::first).copied(),
            correlation_id: header(CORRELATION_ID).map(Bytes::copy_from_slice),
            reply_to: header(REPLY_TO).map(lossy),
            message_id: text(Property::MessageId),
            timestamp: timestamp.copied().map(u64::from_be_bytes),
            kind: text(Property::Type),
            app_id: text(Property::AppId),
            user_id: text(Property::UserId),
        })
    }

    /// The name and length of the first property that is too long.
    pub(crate) fn too_long(&self) -> Option<(&'static str, usize)> {
        self.short_strings()
            .into_iter()
            .filter_map(|(_, name, value)| Some((name, value?.len())))
            .find(|(_, bytes)| *bytes > SHORT_STRING_BYTES_MAX)
    }

    /// Replaces the properties in `headers`. No property may be too long.
    pub(crate) fn write(&self, headers: &mut Headers) {
        let delivery_mode = self.delivery_mode.map(|mode| [mode]);
        let timestamp = self.timestamp.map(u64::to_be_bytes);
        // Start from the stored list, which has the exact types of an AMQP publisher's headers.
        let (copy_bytes_max, mut list) = stored(headers).unwrap_or_default();
        for (property, _, value) in self.short_strings() {
            list.set(property, value);
        }
        list.set(Property::DeliveryMode, delivery_mode.as_ref().map(|bytes| &bytes[..]));
        list.set(Property::Timestamp, timestamp.as_ref().map(|bytes| &bytes[..]));
        list.set(Property::UserId, None);
        let envelope =
            Envelope { copy_bytes_max, checksum: 0, properties: &list.encode() }.to_value();
        headers.0.insert(ENVELOPE.to_owned(), envelope);
        let id = self.correlation_id.as_ref().map(|id| match std::str::from_utf8(id) {
            Ok(text) => HeaderValue::Text(text.to_owned()),
            Err(_) => HeaderValue::Binary(id.clone()),
        });
        let reply_to = self.reply_to.clone().map(HeaderValue::Text);
        for (name, value) in [(CORRELATION_ID, id), (REPLY_TO, reply_to)] {
            match value {
                Some(value) => headers.0.insert(name.to_owned(), value),
                None => headers.0.remove(name),
            };
        }
    }

    fn short_strings(&self) -> [(Property, &'static str, Option<&[u8]>); 7] {
        fn bytes(text: &Option<String>) -> Option<&[u8]> {
            text.as_deref().map(str::as_bytes)
        }
        [
            (Property::ContentType, "content-type", bytes(&self.content_type)),
            (Property::ContentEncoding, "content-encoding", bytes(&self.content_encoding)),
            (Property::CorrelationId, CORRELATION_ID, self.correlation_id.as_deref()),
            (Property::ReplyTo, REPLY_TO, bytes(&self.reply_to)),
            (Property::MessageId, "message-id", bytes(&self.message_id)),
            (Property::Type, "type", bytes(&self.kind)),
            (Property::AppId, "app-id", bytes(&self.app_id)),
        ]
    }
}

/// Decodes headers, including the reserved one.
pub(crate) fn all_headers(encoded: Option<&Bytes>) -> Result<Headers, InvalidHeaders> {
    encoded.map_or_else(|| Ok(Headers::default()), Headers::decode)
}

/// Decodes headers, without the reserved ones.
pub(crate) fn application_headers(encoded: Option<&Bytes>) -> Result<Headers, InvalidHeaders> {
    let mut headers = all_headers(encoded)?;
    if stored(&headers).is_some() {
        headers.0.remove(ENVELOPE);
    }
    headers.0.retain(|name, _| !name.starts_with(SECTIONS));
    Ok(headers)
}

/// Carries the properties in `old` over to `new`, unless `new` sets them itself.
pub(crate) fn keep_properties(mut old: Headers, new: &mut Headers) {
    let Some((copy_bytes_max, mut list)) = stored(&old) else { return };
    // An AMQP publisher's headers are being replaced, including those that have no native copy.
    list.set(Property::Headers, None);
    let envelope = Envelope { copy_bytes_max, checksum: 0, properties: &list.encode() }.to_value();
    new.0.entry(ENVELOPE.to_owned()).or_insert(envelope);
    for (name, value) in
        [REPLY_TO, CORRELATION_ID, SECTIONS].into_iter().filter_map(|n| old.0.remove_entry(n))
    {
        new.0.entry(name).or_insert(value);
    }
}

/// The envelope's `copy_bytes_max` and properties, if the headers have a valid envelope.
fn stored(headers: &Headers) -> Option<(u16, PropertyList<'_>)> {
    let envelope = Envelope::of(headers)?;
    Some((envelope.copy_bytes_max, PropertyList::parse(envelope.properties)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> MessageProperties {
        MessageProperties {
            content_type: Some("text/plain".to_owned()),
            content_encoding: Some("gzip".to_owned()),
            delivery_mode: Some(2),
            correlation_id: Some(Bytes::from_static(b"\xff")),
            reply_to: Some("answers".to_owned()),
            message_id: Some("m1".to_owned()),
            timestamp: Some(17),
            kind: Some("order".to_owned()),
            app_id: Some("shop".to_owned()),
            user_id: None,
        }
    }

    #[test]
    fn properties_are_read_as_written_and_survive_replaced_headers() {
        let mut old = Headers::default();
        everything().write(&mut old);
        let mut new = Headers([("color".to_owned(), HeaderValue::Nil)].into());
        keep_properties(old, &mut new);
        let encoded = new.encode().unwrap();
        assert_eq!(MessageProperties::read(Some(&encoded)).unwrap(), everything());
        let shown = application_headers(Some(&encoded)).unwrap();
        assert_eq!(shown.0.keys().collect::<Vec<_>>(), ["color", CORRELATION_ID, REPLY_TO]);
        MessageProperties::default().write(&mut new);
        let cleared = MessageProperties::read(Some(&new.encode().unwrap()));
        assert_eq!(cleared.unwrap(), MessageProperties::default());
    }

    #[test]
    fn properties_of_an_amqp_publisher_are_read_and_its_user_id_is_not_sent_again() {
        // The content type "a/b", the timestamp 5 and the user "guest".
        let properties = b"\x80\x50\x03a/b\0\0\0\0\0\0\0\x05\x05guest";
        let encoded =
            Envelope { copy_bytes_max: u16::MAX, checksum: 1, properties }.prepend(0, &[]);
        let read = MessageProperties::read(Some(&encoded)).unwrap();
        assert_eq!((read.content_type.as_deref(), read.timestamp), (Some("a/b"), Some(5)));
        assert_eq!(read.user_id(), Some("guest"));
        let mut headers = all_headers(Some(&encoded)).unwrap();
        read.write(&mut headers);
        let again = MessageProperties::read(Some(&headers.encode().unwrap())).unwrap();
        assert_eq!(again, MessageProperties { user_id: None, ..read });
    }

    #[test]
    fn property_over_255_bytes_is_named() {
        let named = |bytes| MessageProperties { kind: Some("x".repeat(bytes)), ..everything() };
        assert_eq!(named(255).too_long(), None);
        assert_eq!(named(256).too_long(), Some(("type", 256)));
    }

    #[test]
    fn header_of_the_reserved_name_is_shown_unless_it_is_an_envelope() {
        let headers = Headers([(ENVELOPE.to_owned(), HeaderValue::UInt(1))].into());
        assert_eq!(application_headers(Some(&headers.encode().unwrap())).unwrap(), headers);
    }
}
