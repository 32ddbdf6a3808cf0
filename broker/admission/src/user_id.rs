//! The `user-id` property: a consumer sees one only if it names the publisher, or if the publisher
//! may impersonate. A foreign one is refused. Native programs forward messages together with their
//! headers, so there the broker removes it and stores the message.

use std::sync::LazyLock;

use bellwether_amqp::BasicProperties;
use bellwether_amqp::message::export_decoded;
use bellwether_protocol::amqp_properties::{ENVELOPE, Envelope};
use bellwether_protocol::client::tag;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::message::{MessageBlock, Properties};
use bytes::{Bytes, BytesMut};
use memchr::memmem::Finder;

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn};

/// The login of a development cluster, which has no stored user.
const GUEST: &str = "guest";
/// Where an [`Envelope`] has the low byte of its property flags, and the flag of `user-id` in it.
const FLAGS_AT: usize = 8;
const USER_ID_FLAG: u8 = 0x10;

static ENVELOPE_NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(ENVELOPE));

impl Admission {
    pub(crate) fn check_user_id(&self, claimed: &[u8]) -> Result<(), Refusal> {
        let login = self.login();
        if claimed == login.as_bytes() || self.may_impersonate() {
            return Ok(());
        }
        let claimed = String::from_utf8_lossy(claimed);
        let text = format!(
            "user_id property set to '{claimed:.255}' but authenticated user was '{login}'"
        );
        let refusal = Rule::UserId.refusal(ErrorCode::InvalidOption, text);
        Err(self.refuse(&AuditEvent::new("publish as", &claimed), refusal))
    }

    pub(crate) fn check_user_ids(&self, messages: &mut MessageBlock) -> Result<(), Refusal> {
        if self.may_impersonate() || !may_have_user_id(messages.bytes()) {
            return Ok(());
        }
        if self.connection.way_in == WayIn::Native
            && let Some(cleaned) = without_foreign_user_ids(messages, self.login())
        {
            *messages = cleaned;
        }
        for (message, properties) in messages.iter().zip(messages.properties()) {
            if let Some(claimed) = user_id(message.headers.as_ref(), properties) {
                self.check_user_id(&claimed)?;
            }
        }
        Ok(())
    }

    fn login(&self) -> &str {
        self.user().map_or(GUEST, |user| user.name.as_str())
    }

    /// An administrator's links, restores and migrations carry other users' messages.
    fn may_impersonate(&self) -> bool {
        match self.connection.way_in {
            WayIn::Http | WayIn::ClientPort => self.rights().may_impersonate(),
            WayIn::Native | WayIn::Link => self
                .user()
                .is_none_or(|user| user.has_any_tag(&[tag::IMPERSONATOR, tag::ADMINISTRATOR])),
            WayIn::ImportedLink => true,
        }
    }
}

/// Rules out a `user-id` without decoding. Each envelope follows its name as a MessagePack binary.
fn may_have_user_id(block: &[u8]) -> bool {
    ENVELOPE_NAME.find_iter(block).any(|at| match &block[at + ENVELOPE.len()..] {
        [0xc4, _, envelope @ ..] | [0xc5, _, _, envelope @ ..] => {
            envelope.get(FLAGS_AT).is_some_and(|flags| flags & USER_ID_FLAG != 0)
        }
        _ => true,
    })
}

/// The `user-id` that an AMQP consumer would see.
fn user_id(headers: Option<&Bytes>, properties: Properties) -> Option<Bytes> {
    export_decoded(headers, properties).user_id
}

/// `None` unless the block gets shorter: a longer one would exceed the producer's credit.
fn without_foreign_user_ids(messages: &MessageBlock, login: &str) -> Option<MessageBlock> {
    let mut builder = MessageBlock::builder();
    let options = messages.properties().zip(messages.schedules());
    for (mut message, (properties, schedule)) in messages.iter().zip(options) {
        if user_id(message.headers.as_ref(), properties).is_some_and(|id| id != login.as_bytes()) {
            message.headers = Some(without_user_id(&message.headers?)?);
        }
        builder.push_scheduled(message.headers.as_deref(), &message.body, properties, schedule);
    }
    let cleaned = Some(builder.finish()).filter(|cleaned| cleaned.len() < messages.len())?;
    match messages.encoded_keys() {
        Some(keys) => cleaned.with_keys(keys.clone()).ok(),
        None => Some(cleaned),
    }
}

fn without_user_id(headers: &Bytes) -> Option<Bytes> {
    let mut headers = Headers::decode(headers).ok()?;
    let envelope = Envelope::of(&headers)?;
    let properties = BasicProperties::decode(&Bytes::copy_from_slice(envelope.properties)).ok()?;
    let mut encoded = BytesMut::new();
    BasicProperties { user_id: None, ..properties }.encode(&mut encoded);
    let value = Envelope { properties: &encoded, ..envelope }.to_value();
    headers.0.insert(ENVELOPE.to_owned(), value);
    headers.encode().ok()
}

#[cfg(test)]
mod tests {
    use bellwether_amqp::message::import_decoded;
    use bellwether_protocol::message::Schedule;

    use super::*;

    fn properties(user: Option<&'static str>) -> BasicProperties {
        let message_id = Some(Bytes::from("order-1"));
        BasicProperties { user_id: user.map(Bytes::from), message_id, ..Default::default() }
    }

    fn block(users: &[Option<&'static str>]) -> MessageBlock {
        let mut builder = MessageBlock::builder();
        for user in users {
            let imported = import_decoded(properties(*user)).unwrap();
            let schedule = Some(Schedule::After(5));
            builder.push_scheduled(
                imported.headers.as_deref(),
                b"body",
                imported.properties,
                schedule,
            );
        }
        builder.finish()
    }

    #[test]
    fn only_a_block_with_a_user_id_is_decoded() {
        assert!(!may_have_user_id(block(&[None, None]).bytes()));
        assert!(may_have_user_id(block(&[None, Some("ann")]).bytes()));
    }

    #[test]
    fn a_forwarded_message_loses_nothing_but_its_foreign_user_id() {
        let cleaned = without_foreign_user_ids(&block(&[Some("ann"), Some("bob"), None]), "bob");
        assert_eq!(cleaned.unwrap().bytes(), block(&[None, Some("bob"), None]).bytes());
    }
}
