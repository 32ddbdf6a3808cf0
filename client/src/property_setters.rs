//! Setters for single standard properties of a [`Message`]. Each keeps the other properties.

use bytes::Bytes;

use crate::message::{InvalidMessage, Message};

impl Message {
    /// Sets the application's id of the message.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_message_id(self, value: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.message_id = Some(value.into()))
    }

    /// Sets the MIME type of the body.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_content_type(self, value: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.content_type = Some(value.into()))
    }

    /// Sets the encoding of the body, such as `gzip`.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_content_encoding(
        self,
        value: impl Into<String>,
    ) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.content_encoding = Some(value.into()))
    }

    /// Sets the id that matches a reply to its request.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_correlation_id(self, value: impl AsRef<[u8]>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| {
            properties.correlation_id = Some(Bytes::copy_from_slice(value.as_ref()))
        })
    }

    /// Sets the queue to reply to.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_reply_to(self, value: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.reply_to = Some(value.into()))
    }

    /// Sets the application's type of the message, which AMQP calls `type`.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_kind(self, value: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.kind = Some(value.into()))
    }

    /// Sets the name of the publishing application.
    ///
    /// # Errors
    /// Fails if it is longer than 255 bytes, or if the headers become too large.
    pub fn with_app_id(self, value: impl Into<String>) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.app_id = Some(value.into()))
    }

    /// Sets the application's time of the message, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// Fails if the headers become too large.
    pub fn with_timestamp(self, value: u64) -> Result<Message, InvalidMessage> {
        self.change_properties(|properties| properties.timestamp = Some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JSON, MessageProperties};

    fn properties_of(message: &Message) -> MessageProperties {
        MessageProperties::read(message.headers.as_ref()).unwrap()
    }

    #[test]
    fn each_setter_keeps_the_other_properties() -> Result<(), Box<dyn std::error::Error>> {
        let message = Message::json(&42)?
            .with_message_id("order-17")?
            .with_content_encoding("gzip")?
            .with_correlation_id("call-1")?
            .with_reply_to("answers")?
            .with_kind("order")?
            .with_app_id("shop")?
            .with_timestamp(17)?;
        let mut expected = MessageProperties::default();
        expected.content_type = Some(JSON.to_owned());
        expected.message_id = Some("order-17".to_owned());
        expected.content_encoding = Some("gzip".to_owned());
        expected.correlation_id = Some(Bytes::from_static(b"call-1"));
        expected.reply_to = Some("answers".to_owned());
        expected.kind = Some("order".to_owned());
        expected.app_id = Some("shop".to_owned());
        expected.timestamp = Some(17);
        assert_eq!(properties_of(&message), expected);
        let too_long = message.with_content_type("x".repeat(256)).unwrap_err();
        assert_eq!(too_long, InvalidMessage::Property { name: "content-type", bytes: 256 });
        Ok(())
    }

    #[test]
    fn replacing_the_properties_keeps_the_content_type_unless_they_name_one() {
        let typed = Message::json(&42).unwrap().with_message_id("old").unwrap();
        let mut properties = MessageProperties::default();
        let kept = properties_of(&typed.clone().with_properties(&properties).unwrap());
        assert_eq!((kept.content_type.as_deref(), kept.message_id), (Some(JSON), None));
        properties.content_type = Some("text/plain".to_owned());
        assert_eq!(properties_of(&typed.with_properties(&properties).unwrap()), properties);
    }
}
