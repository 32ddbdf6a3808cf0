//! A message's key: a digest of 128 bits. Logs and backups hold keys, so what goes into the digest
//! is a stored format.
//!
//! The leader computes a key for every message, so it uses SipHash. A publisher that crafts a
//! collision with a header could as well send that header. A key by message id must not collide with
//! another user's, so SHA-256 adds the user.

use std::hash::Hasher;

use sha2::{Digest, Sha256};
use siphasher::sip128::{Hasher128, SipHasher24};

use super::{DeduplicateBy, Deduplication, Role, Sender};
use crate::amqp_properties::{ENVELOPE, Envelope, Property, PropertyList, split_map};
use crate::headers::{HeaderValue, Headers, find_header};
use crate::message::Message;
use crate::names::{ExchangeName, RoutingKey};

/// Stands for the property where that cannot hold the id, as for a binary id of AMQP 1.0.
const MESSAGE_ID_HEADER: &str = "x-message-id";

impl Deduplication {
    /// The key of a message, or `None` if it matches no other message.
    #[must_use]
    pub fn key(
        &self,
        sender: Option<&Sender>,
        exchange: &ExchangeName,
        routing_key: &RoutingKey,
        message: &Message,
    ) -> Option<[u8; 16]> {
        let mut digest = SipHasher24::new_with_keys(self.generation, 0);
        match &self.by {
            DeduplicateBy::Header(name) => {
                let value = find_header(message.headers.as_ref()?, name)?.into_key()?;
                add(&mut digest, name.as_bytes());
                digest.write(&value);
                Some(digest.finish128().as_bytes())
            }
            DeduplicateBy::MessageId => {
                // Without its client, a resend cannot be told from a job that is published again.
                let client =
                    sender.filter(|it| matches!(it.role, Role::Client | Role::NativeClient));
                let user = client?.user.as_ref().map_or("", |user| user.as_str());
                add(&mut digest, exchange.as_str().as_bytes());
                add(&mut digest, routing_key.as_str().as_bytes());
                add_identified_headers(&mut digest, message)?;
                digest.write(&message.body);
                let of_user =
                    Sha256::new_with_prefix(digest.finish128().as_bytes()).chain_update(user);
                of_user.finalize().first_chunk().copied()
            }
        }
    }
}

/// Adds the properties and the headers. Returns `None` if the message has no id.
fn add_identified_headers(digest: &mut SipHasher24, message: &Message) -> Option<()> {
    let encoded = message.headers.as_ref()?;
    let has_id = if let Some((envelope, copies)) = Envelope::split(encoded) {
        add(digest, copies);
        add_properties(digest, envelope)?
    } else {
        let mut headers = Headers::decode(encoded).ok()?;
        let envelope = headers.0.remove(ENVELOPE);
        add(digest, split_map(&headers.encode().ok()?)?.1);
        match envelope {
            Some(HeaderValue::Binary(value)) => add_properties(digest, Envelope::parse(&value)?)?,
            Some(_) => return None,
            None => {
                add(digest, &[]);
                false
            }
        }
    };
    let has_id = has_id || find_header(encoded, MESSAGE_ID_HEADER)?.into_key().is_some();
    has_id.then_some(())
}

/// Returns whether the properties include a message id, or `None` if they are malformed.
fn add_properties(digest: &mut SipHasher24, envelope: Envelope<'_>) -> Option<bool> {
    let mut properties = PropertyList::parse(envelope.properties)?;
    // Libraries set the time at each send.
    properties.set(Property::Timestamp, None);
    // Some clients encode a table in a new order each time. The copies are sorted.
    if envelope.copy_bytes_max == u16::MAX {
        properties.set(Property::Headers, None);
    }
    add(digest, &properties.encode());
    Some(properties.get(Property::MessageId).is_some_and(|id| !id.is_empty()))
}

fn add(digest: &mut SipHasher24, part: &[u8]) {
    digest.write(&(part.len() as u32).to_be_bytes());
    digest.write(part);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::deduplication::KEY_HEADER;

    fn headers(name: &str, value: HeaderValue) -> Bytes {
        Headers([(name.to_owned(), value)].into()).encode().unwrap()
    }

    fn key(by: &DeduplicateBy, sender: Option<&Sender>, message: &Message) -> Option<[u8; 16]> {
        let settings = Deduplication { by: by.clone(), ..Deduplication::default() };
        settings.key(sender, &ExchangeName::default(), &RoutingKey::new("jobs").unwrap(), message)
    }

    fn header_key(value: HeaderValue) -> Option<[u8; 16]> {
        let message = Message { headers: Some(headers(KEY_HEADER, value)), body: Bytes::new() };
        key(&DeduplicateBy::default(), None, &message)
    }

    /// An AMQP message with the id `a`, unless `changed` replaces that.
    fn job(changed: &[(Property, &str)], attempt: u64, body: &'static str) -> Message {
        let mut list = PropertyList::default();
        list.set(Property::MessageId, Some(b"a"));
        for (property, value) in changed {
            list.set(*property, Some(value.as_bytes()));
        }
        let properties = &list.encode();
        let envelope = Envelope { copy_bytes_max: u16::MAX, checksum: 1, properties };
        let copies = headers("attempt", HeaderValue::UInt(attempt));
        Message { headers: Some(envelope.prepend(1, &copies[1..])), body: body.into() }
    }

    fn id_key(user: &str, message: &Message) -> Option<[u8; 16]> {
        let sender = Sender { user: Some(user.parse().unwrap()), ..Sender::default() };
        key(&DeduplicateBy::MessageId, Some(&sender), message)
    }

    #[test]
    fn header_key_is_stable_and_the_same_for_a_number_and_its_text() {
        let stored = Some(0x17d0_015e_ee93_a129_6628_aa35_0035_24d0_u128.to_be_bytes());
        assert_eq!(header_key(HeaderValue::UInt(17)), stored);
        assert_eq!(header_key(HeaderValue::Text("17".to_owned())), stored);
        assert_eq!(header_key(HeaderValue::Text(String::new())), None);
        assert_eq!(header_key(HeaderValue::Nil), None);
    }

    #[test]
    fn resend_has_the_same_key_whatever_its_timestamp_and_the_order_of_its_headers() {
        let first = job(&[(Property::Timestamp, "00000001"), (Property::Headers, "ab")], 1, "x");
        let resent = job(&[(Property::Timestamp, "00000002"), (Property::Headers, "ba")], 1, "x");
        assert!(id_key("ann", &first).is_some());
        assert_eq!(id_key("ann", &first), id_key("ann", &resent));
        let sorted = Headers::decode(resent.headers.as_ref().unwrap()).unwrap().encode().unwrap();
        assert_eq!(
            id_key("ann", &first),
            id_key("ann", &Message { headers: Some(sorted), ..resent })
        );
    }

    #[test]
    fn another_user_id_property_header_or_body_makes_another_key() {
        let keys = [
            id_key("ann", &job(&[], 1, "x")),
            id_key("bob", &job(&[], 1, "x")),
            id_key("ann", &job(&[(Property::MessageId, "b")], 1, "x")),
            id_key("ann", &job(&[(Property::Type, "undo")], 1, "x")),
            id_key("ann", &job(&[], 2, "x")),
            id_key("ann", &job(&[], 1, "y")),
        ];
        let distinct: std::collections::BTreeSet<_> = keys.iter().flatten().collect();
        assert_eq!(distinct.len(), keys.len(), "{keys:?}");
    }

    #[test]
    fn message_without_an_id_or_a_client_has_no_key() {
        assert_eq!(id_key("ann", &job(&[(Property::MessageId, "")], 1, "x")), None);
        let delayed = Sender { role: Role::Delayed, ..Sender::default() };
        for sender in [None, Some(&delayed)] {
            assert_eq!(key(&DeduplicateBy::MessageId, sender, &job(&[], 1, "x")), None);
        }
    }
}
