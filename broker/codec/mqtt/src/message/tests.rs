//! Tests of message conversion.

use bellwether_amqp::message::{export_decoded, import_decoded};
use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::hidden_headers::is_from_mqtt_client;
use bellwether_protocol::message::{Properties, TTL_MS_MAX};
use bellwether_topics::headers::{QOS, RETAIN, TOPIC};
use bytes::Bytes;
use mqtt_proto::v5::UserProperty;

use super::*;
use crate::{Message, varint};

pub(crate) fn message(topic: &str) -> Message {
    let topic = topic.try_into().unwrap();
    let payload = Bytes::new();
    Message { topic, qos: 1, retain: false, expiry_s: None, properties: None, payload }
}

fn pairs<Name: AsRef<str>>(
    pairs: impl IntoIterator<Item = (Name, &'static str)>,
) -> PublishProperties {
    let property = |(name, value): (Name, &str)| UserProperty {
        name: name.as_ref().into(),
        value: value.into(),
    };
    let user_properties = pairs.into_iter().map(property).collect();
    PublishProperties { user_properties, ..PublishProperties::default() }
}

/// Checks that a subscriber gets `properties` unaltered, and returns the stored headers.
fn round_trip(topic: &str, properties: PublishProperties) -> Headers {
    let sent = encode(&properties);
    assert!(sent.len() <= PROPERTIES_BYTES_MAX);
    let message = Message { properties: Some(Box::new(properties)), ..message(topic) };
    let imported = Importer::new(Some("client".into())).import(&message).unwrap();
    let received = export(imported.headers.as_ref(), imported.properties, b"");
    assert!(is_from_mqtt_client(imported.headers.as_ref()));
    assert_eq!(received, sent[varint::width(received.len())..]);
    Headers::decode(&imported.headers.unwrap()).unwrap()
}

#[test]
fn ordinary_properties_become_ordinary_headers() {
    let properties = PublishProperties {
        content_type: Some("a/b".into()),
        response_topic: Some("r/1".try_into().unwrap()),
        correlation_data: Some(Bytes::from_static(b"\xff")),
        ..pairs([("k", "1"), ("a", ""), ("k", "2")])
    };
    let headers = round_trip("t", properties).0;
    assert_eq!(headers["k"], HeaderValue::Text("1".into()));
    assert_eq!(headers[REPLY_TO_TOPIC], HeaderValue::Text("r.1".into()));
    assert!(!headers.contains_key(EXACT_PROPERTIES));
}

#[test]
fn user_properties_arrive_but_cannot_set_reserved_headers() {
    let names = [RETAIN, QOS, TOPIC, "CC", "BCC", "", &"n".repeat(256)];
    let headers = round_trip("t", pairs(names.map(|name| (name, "1")))).0;
    assert!(names.iter().all(|name| !headers.contains_key(*name)));
}

#[test]
fn the_largest_properties_leave_space_for_the_exact_topic() {
    // A user property has an identifier and two lengths besides its name and value.
    const USER_PROPERTY_BYTES: usize = 5;
    // The list also has a length, and the Payload Format Indicator.
    const OTHER_BYTES: usize = 5;
    let topic = ".".repeat(255);
    for width in [4, 250] {
        let count = (PROPERTIES_BYTES_MAX - OTHER_BYTES) / (USER_PROPERTY_BYTES + width);
        let many = pairs((0..count).map(|number| (format!("{number:width$}"), "")));
        let headers = round_trip(&topic, PublishProperties { payload_is_utf8: Some(true), ..many });
        assert_eq!(headers.0[TOPIC], HeaderValue::Text(topic.clone()));
    }
}

#[test]
fn headers_that_mqtt_cannot_carry_are_left_out() {
    let headers = [
        (EXACT_PROPERTIES, HeaderValue::Binary(Bytes::from_static(b"\x02\x0b\x01"))),
        (REPLY_TO_TOPIC, HeaderValue::Text("a.#".into())),
        ("null", HeaderValue::Text("\0".into())),
        ("n", HeaderValue::UInt(7)),
    ];
    let headers = Headers(headers.map(|(name, value)| (name.to_owned(), value)).into());
    let exported = export(Some(&headers.encode().unwrap()), Properties::default(), b"");
    assert_eq!(exported[..], *b"\x26\0\x01n\0\x017");
}

#[test]
fn a_message_inherits_nothing_from_the_previous_one() {
    let messages = [
        message("a/b"),
        message("a.b"),
        Message { qos: 2, ..message("c") },
        Message { retain: true, ..message("c") },
        Message { expiry_s: Some(u32::MAX), ..message("c") },
    ];
    let mut importer = Importer::new(None);
    for message in messages.iter().flat_map(|message| [message, &messages[0]]) {
        assert_eq!(importer.import(message), Importer::new(None).import(message));
    }
    assert_eq!(importer.import(&messages[4]).unwrap().properties.ttl_ms, Some(TTL_MS_MAX));
}

/// Properties that need the exact form.
fn reading() -> PublishProperties {
    PublishProperties {
        payload_is_utf8: Some(true),
        content_type: Some("text/csv".into()),
        response_topic: Some("v1.0/answers".try_into().unwrap()),
        correlation_data: Some(vec![7; 300].into()),
        ..pairs([("CC", "reserved"), ("unit", "fahrenheit"), ("secret", "1")])
    }
}

/// Checks what a subscriber gets after an AMQP client has published [`reading`] again.
fn assert_republished(edit: fn(&mut BasicProperties), body: &[u8], expected: &PublishProperties) {
    let message = Message { properties: Some(Box::new(reading())), ..message("t") };
    let first = Importer::new(None).import(&message).unwrap();
    let mut consumed = export_decoded(first.headers.as_ref(), first.properties);
    edit(&mut consumed);
    let second = import_decoded(consumed).unwrap();
    let received = export(second.headers.as_ref(), second.properties, body);
    assert_eq!(received, encode(expected)[varint::width(received.len())..]);
}

#[test]
fn republished_message_keeps_the_exact_form_of_what_was_not_edited() {
    assert_republished(|_| {}, b"70", &reading());
    let edit = |amqp: &mut BasicProperties| {
        amqp.content_type = Some("application/json".into());
        let headers = amqp.headers.as_mut().unwrap();
        headers.set("unit", Field::text("celsius"));
        headers.remove("secret");
    };
    let expected = PublishProperties {
        content_type: Some("application/json".into()),
        user_properties: pairs([("CC", "reserved"), ("unit", "celsius")]).user_properties,
        ..reading()
    };
    assert_republished(edit, b"21", &expected);
}

#[test]
fn republished_binary_payload_is_not_marked_as_text() {
    assert_republished(|_| {}, b"\xff", &PublishProperties { payload_is_utf8: None, ..reading() });
}
