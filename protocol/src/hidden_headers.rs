//! Hidden headers: those that a broker adds to a message on behalf of its protocol. Applications,
//! dead-lettering and links copy them into new publishes, so one rule says what they mean there:
//!
//! **A hidden header never overrides what is visible, and never repeats the effect of a publish.**
//!
//! - An *exact form* keeps what the conversion between protocols would lose: the [`Envelope`], the
//!   [sections] of AMQP 1.0, a key with control characters, and MQTT's topic and properties. It
//!   travels everywhere. Each of its fields counts only while it converts to the message's visible
//!   key, property or header.
//! - An *effect* belongs to one publish:
//!
//! | Effect | Republish | Dead letter | Link |
//! |---|---|---|---|
//! | No Local, by [`MQTT_CLIENT_ID`] | Ends | Ends | Ends |
//! | [`MQTT_RETAIN`] | Ends | Ends | The link asks for it at its target, as an MQTT bridge does |
//!
//! A publisher on another protocol asks for retention with [`MQTT_RETAIN`] alone. [`MQTT_OWNER`]
//! beside it shows that the request was an MQTT client's.
//!
//! Brokers compute a topic log's state with [`is_from_mqtt_client`] and [`is_retain_copied`], so
//! their results are part of its stored format.
//!
//! [sections]: crate::amqp_properties::SECTIONS

use bytes::Bytes;

use crate::amqp_properties::{ENVELOPE, Envelope};
use crate::headers::{HeaderValue, Headers, find_header};
use crate::message::MessageBlock;

/// `true` if the message replaces its topic's retained message.
pub const MQTT_RETAIN: &str = "x-mqtt-retain";

/// A hash of the user whose share a retained message counts toward, as an integer.
pub const MQTT_OWNER: &str = "x-mqtt-owner";

/// The publisher's client id, for the No Local option.
pub const MQTT_CLIENT_ID: &str = "x-mqtt-client-id";

/// The header that a link removes on the way to an exchange, which makes the retention its own.
pub const REMOVED_BY_LINKS: &str = MQTT_OWNER;

/// Whether these encoded headers are those of an MQTT client's own publish, and not a copy.
#[must_use]
pub fn is_from_mqtt_client(headers: Option<&Bytes>) -> bool {
    headers.is_some_and(|headers| original_checksum_at(headers).is_some())
}

/// Whether [`MQTT_RETAIN`] in these encoded headers was copied from an earlier publish.
#[must_use]
pub fn is_retain_copied(headers: Option<&Bytes>) -> bool {
    !is_from_mqtt_client(headers)
        && headers.is_some_and(|headers| find_header(headers, MQTT_OWNER).is_some())
}

/// Whether these encoded headers are another protocol's request to retain the message.
#[must_use]
pub fn asks_to_retain(headers: &Bytes) -> bool {
    !is_from_mqtt_client(Some(headers))
        && find_header(headers, MQTT_RETAIN) == Some(HeaderValue::Bool(true))
        && find_header(headers, MQTT_OWNER).is_none()
}

/// Ends the effects of a dead letter's first publish, whichever protocol asked for them.
pub fn end_effects(headers: &mut Headers) {
    headers.0.remove(MQTT_RETAIN);
    headers.0.remove(MQTT_OWNER);
    mark_as_copy(headers);
}

/// Makes [`is_from_mqtt_client`] false for headers that a broker publishes again.
pub fn mark_as_copy(headers: &mut Headers) {
    if let Some(envelope) = Envelope::of(headers).filter(is_original) {
        let copy = Envelope { checksum: 0, ..envelope }.to_value();
        headers.0.insert(ENVELOPE.to_owned(), copy);
    }
}

/// Like [`mark_as_copy`], for a native client's messages, whose headers may be exact copies. The
/// block keeps its size, which its producer's credit counts.
pub fn mark_as_copies(messages: &mut MessageBlock) {
    let mut edited: Option<Vec<u8>> = None;
    for start in messages.header_positions() {
        if let Some(at) = original_checksum_at(&messages.bytes()[start..]) {
            let bytes = edited.get_or_insert_with(|| messages.bytes().to_vec());
            bytes[start + at..][..size_of::<u32>()].fill(0);
        }
    }
    if let Some(bytes) = edited {
        messages.replace_bytes(bytes.into());
    }
}

/// A broker gives an MQTT client's envelope a checksum and a limit on copies. Other envelopes have
/// a limit only if their headers are too large to store twice.
fn is_original(envelope: &Envelope<'_>) -> bool {
    envelope.checksum != 0 && envelope.copy_bytes_max != u16::MAX
}

/// The position of the checksum, if `bytes` begin with the headers of an MQTT client's publish.
fn original_checksum_at(bytes: &[u8]) -> Option<usize> {
    let (envelope, rest) = Envelope::split(bytes)?;
    let end = bytes.len() - rest.len() - envelope.properties.len();
    is_original(&envelope).then(|| end - size_of::<u32>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp_properties::split_map;

    const BY_MQTT: u16 = u16::MAX - 1;
    const BY_AMQP: u16 = u16::MAX;

    fn published(copy_bytes_max: u16, names: &[&str]) -> Bytes {
        let values = names.iter().map(|name| ((*name).to_owned(), HeaderValue::Bool(true)));
        let copies = Headers(values.collect()).encode().unwrap();
        let (count, entries) = split_map(&copies).unwrap();
        Envelope { copy_bytes_max, checksum: u32::MAX, properties: &[0, 0] }.prepend(count, entries)
    }

    #[test]
    fn retain_counts_only_for_the_publisher_that_asked_for_it() {
        let is_copied = |by, names: &[&str]| is_retain_copied(Some(&published(by, names)));
        assert!(!is_copied(BY_MQTT, &[MQTT_RETAIN, MQTT_OWNER]));
        assert!(is_copied(BY_AMQP, &[MQTT_RETAIN, MQTT_OWNER]));
        assert!(!is_copied(BY_AMQP, &[MQTT_RETAIN]));
    }

    #[test]
    fn dead_letter_keeps_the_client_id_without_its_effect() {
        let original = published(BY_MQTT, &[MQTT_RETAIN, MQTT_OWNER, MQTT_CLIENT_ID]);
        let mut headers = Headers::decode(&original).unwrap();
        end_effects(&mut headers);
        assert_eq!(Vec::from_iter(headers.0.keys()), [ENVELOPE, MQTT_CLIENT_ID]);
        assert!(!is_from_mqtt_client(Some(&headers.encode().unwrap())));
    }

    #[test]
    fn marking_a_block_changes_only_the_checksums_of_mqtt_messages() {
        let mqtt = published(BY_MQTT, &[MQTT_CLIENT_ID]);
        let amqp = published(BY_AMQP, &[MQTT_CLIENT_ID]);
        let block = |marked: &Bytes| {
            let headers = [None, Some(marked.clone()), Some(amqp.clone()), Some(marked.clone())];
            MessageBlock::from_messages(headers.map(|headers| (headers, mqtt.clone())))
        };
        let mut copy = Headers::decode(&mqtt).unwrap();
        mark_as_copy(&mut copy);
        let mut messages = block(&mqtt);
        mark_as_copies(&mut messages);
        assert!(messages != block(&mqtt));
        assert!(messages == block(&copy.encode().unwrap()));
    }
}
