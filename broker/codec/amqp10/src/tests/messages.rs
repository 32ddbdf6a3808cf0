//! Message conversion, and what happens to the original when a stored message changes.

use bellwether_amqp::message::{add_sections, export_decoded, import_decoded};
use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::amqp_properties::SECTIONS;
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::stream::StreamFilter;
use bytes::{Bytes, BytesMut};

use super::{proton, unhex};
use crate::message::*;
use crate::{Map, Value};

fn import(payload: &Bytes) -> Imported {
    Importer::default().import(payload).unwrap()
}

fn from_basic(properties: BasicProperties, body: &'static [u8]) -> Imported {
    let native = import_decoded(properties).unwrap();
    Imported {
        headers: native.headers,
        properties: native.properties,
        body: body.into(),
        ..Imported::default()
    }
}

fn deliver(message: &Imported) -> Bytes {
    let Imported { headers, properties, body, .. } = message;
    let stored = Stored { headers: headers.as_ref(), properties: *properties, body };
    let mut out = BytesMut::new();
    export(&stored, &Delivery::default(), &mut out);
    out.freeze()
}

fn delivered(message: &Imported) -> Metadata {
    Message::decode(&deliver(message)).unwrap().metadata
}

fn basic(message: &Imported) -> BasicProperties {
    export_decoded(message.headers.as_ref(), message.properties)
}

/// The properties that a shovel receives.
fn for_link(message: &Imported) -> BasicProperties {
    let mut out = BytesMut::new();
    basic(message).encode(&mut out);
    add_sections(&mut out, 0, message.headers.as_ref());
    BasicProperties::decode(&out.freeze()).unwrap()
}

/// Merges an annotation into the native headers, as a queue's leader does.
fn annotate(message: &mut Imported, name: &str, value: Value) {
    let added = annotation_headers(&Map::of_symbols([(name, value)])).0.unwrap();
    let mut headers = Headers::decode(message.headers.as_ref().unwrap()).unwrap();
    headers.0.extend(Headers::decode(&added).unwrap().0);
    message.headers = Some(headers.encode().unwrap());
}

/// The sample from its properties on.
fn rich_bare_message() -> Bytes {
    let sent = proton("message-rich");
    sent.slice(sent.windows(3).position(|window| window == b"\0\x53\x73").unwrap()..)
}

#[test]
fn every_kind_of_body_keeps_its_bytes() {
    let mut importer = Importer::default();
    let empty_message = deliver(&import(&Bytes::new()));
    for (properties, footer) in [("", ""), ("005373 d0 00000005 00000001 40", "005378 c10100")] {
        for body in [
            "005375 a00161",
            "005377 a10161",
            "005375 a000",
            "005375 b00000000161",
            "00800000000000000075 a00161",
            "005375 a00161 005375 a00162",
            "005375 40",
            "005375 a000 005375 40 005375 b00000000162",
            "005376 45 005376 45",
            "",
        ] {
            let bare = unhex(&[properties, body, footer].concat());
            let received = deliver(&importer.import(&bare).unwrap());
            assert_eq!(received[empty_message.len()..], bare, "{body}");
        }
    }
}

#[test]
fn a_malformed_message_is_refused() {
    for payload in
        ["40", "005375 a005", "005377 40 005377 40", "005375 a000 005376 45", "005374 45"]
    {
        assert!(Importer::default().import(&unhex(payload)).is_err(), "{payload}");
    }
}

/// Deliveries compare stored messages with this mapping, so it must not change.
#[test]
fn a_message_converts_to_0_9_1() {
    let imported = import(&proton("message-rich"));
    assert_eq!(imported.body, "m");
    assert_eq!(imported.extra_keys[0].as_str(), "copy");
    let mut found = basic(&imported);
    assert!(found.headers.as_mut().unwrap().remove("nan").is_some());
    let copy = Field::Array(vec![Field::text("copy")]);
    let headers = [("x-note", Field::text("n")), ("z", Field::I32(-7)), ("CC", copy)];
    let expected = BasicProperties {
        content_type: Some("a/b".into()),
        headers: Some(headers.into_iter().collect()),
        delivery_mode: Some(2),
        priority: Some(3),
        correlation_id: Some("7".into()),
        reply_to: Some("a b".into()),
        expiration: Some("60000".into()),
        message_id: Some("urn:uuid:00000000-0000-0000-0000-000000000001".into()),
        timestamp: Some(1_700_000_000),
        user_id: Some("ann".into()),
        app_id: Some("g".into()),
        ..BasicProperties::default()
    };
    assert_eq!(found, expected);
}

#[test]
fn a_0_9_1_message_keeps_its_properties_through_a_1_0_client() {
    let headers = [("x-list", Field::Array(vec![Field::U8(1)])), ("n", Field::I16(-7))];
    let mut sent = basic(&import(&proton("message-rich")));
    sent.headers = Some(headers.into_iter().collect());
    sent.kind = Some("kind".into());
    sent.correlation_id = Some(unhex("ff00"));
    let mut returned = basic(&import(&deliver(&from_basic(sent.clone(), b"m"))));
    for added in ["x-exchange", "x-routing-key", "x-correlation-id"] {
        assert!(returned.headers.as_mut().unwrap().remove(added).is_some(), "{added}");
    }
    assert_eq!(returned, sent);
}

#[test]
fn a_body_that_only_claims_to_be_sections_is_data() {
    let encoded = BasicProperties { kind: Some("amqp-1.0".into()), ..BasicProperties::default() };
    for body in [&b"text"[..], b"\0\x53\x73\x45\0\x53\x77\x40"] {
        let received = Message::decode(&deliver(&from_basic(encoded.clone(), body))).unwrap();
        assert_eq!(received.body, Body::Data(body.into()));
    }
}

#[test]
fn new_annotations_keep_their_types_and_leave_the_bare_message_alone() {
    let mut message = import(&proton("message-rich"));
    for value in [Value::Int(1), Value::Timestamp(1500), Value::string("last")] {
        annotate(&mut message, "x-note", value.clone());
        assert_eq!(delivered(&message).annotations.get("x-note"), Some(&value));
        assert!(deliver(&message).ends_with(&rich_bare_message()));
        assert!(basic(&message).headers.unwrap().0.iter().all(|it| !it.0.starts_with(SECTIONS)));
    }
    for reserved in ["z", "x-death", "x-amqp-properties", SECTIONS] {
        assert_eq!(annotation_headers(&Map::of_symbols([(reserved, Value::Null)])), (None, false));
    }
}

#[test]
fn a_link_carries_the_original_and_its_changes_win() {
    let mut carried = for_link(&import(&proton("message-rich")));
    assert!(deliver(&from_basic(carried.clone(), b"m")).ends_with(&rich_bare_message()));

    // This is also what a publisher who forges an original has to send.
    carried.user_id = None;
    carried.headers.as_mut().unwrap().set("z", Field::Bool(true));
    let received = delivered(&from_basic(carried, b"m"));
    assert_eq!(received.properties.user_id, None);
    assert_eq!(received.properties.subject.as_deref(), Some("s"));
    assert_eq!(received.application_properties.get("z"), Some(&Value::Bool(true)));
}

#[test]
fn version_1_of_the_original_is_read_and_a_later_one_is_ignored() {
    let fixture = unhex(include_str!("../../fixtures/original-1.hex"));
    for (version, subject) in [(1, Some("s")), (2, None)] {
        let original = HeaderValue::Binary([&[version], &fixture[1..]].concat().into());
        let headers = Headers([(SECTIONS.to_owned(), original)].into()).encode().ok();
        let received = delivered(&Imported { headers, ..Imported::default() });
        assert_eq!(received.properties.subject.as_deref(), subject);
    }
}

#[test]
fn properties_up_to_the_limit_are_stored() {
    let with = |size| {
        let mut message = Message::default();
        let trace = Value::string("x".repeat(size));
        message.metadata.application_properties = Map::of_strings([("trace", trace)]);
        message
    };
    let largest = with(30 * 1024 - 32);
    let mut stored = import(&largest.encode());
    annotate(&mut stored, "x-opt-why", Value::string("y".repeat(3000)));
    assert_eq!(delivered(&stored).application_properties, largest.metadata.application_properties);
    let error = Importer::default().import(&with(64 * 1024).encode()).unwrap_err();
    assert!(error.to_string().contains("move large values to the body"));
}

#[test]
fn other_protocols_get_the_contents_of_several_data_sections() {
    let sent = unhex("005375 a00161 005375 b0000000026263");
    let stored = import(&sent);
    assert_eq!((&stored.body[..], basic(&stored).kind), (&b"abc"[..], None));
    let carried = for_link(&stored);
    let fixture = unhex(include_str!("../../fixtures/original-1-framing.hex"));
    assert_eq!(carried.headers.as_ref().unwrap().get(SECTIONS), Some(&Field::Bytes(fixture)));
    assert!(deliver(&from_basic(carried.clone(), b"abc")).ends_with(&sent));
    for other in [&b"ab"[..], b"abcd"] {
        let received = Message::decode(&deliver(&from_basic(carried.clone(), other))).unwrap();
        assert_eq!(received.body, Body::Data(other.into()));
    }
}

#[test]
fn very_many_data_sections_are_delivered_as_one() {
    let stored = import(&unhex(&"005375 a00161".repeat(1_000)));
    let received = Message::decode(&deliver(&stored)).unwrap();
    assert_eq!(received.body, Body::Data("a".repeat(1_000).into()));
}

#[test]
fn an_ended_delay_does_not_hide_a_new_one() {
    for (annotation, expected) in [(-1_000, 2_000), (500, 500)] {
        let mut message = Message::default();
        message.metadata.annotations = Map::of_symbols([("x-delay", Value::Long(annotation))]);
        message.metadata.application_properties =
            Map::of_strings([("x-delay", Value::Long(2_000))]);
        let headers = basic(&import(&message.encode())).headers.unwrap();
        assert_eq!(headers.get("x-delay"), Some(&Field::I64(expected)));
    }
}

#[test]
fn a_delivery_with_the_largest_headers_can_be_sent_again() {
    for name in ["trace", "x-trace"] {
        let with = |size| BasicProperties {
            headers: Some([(name, Field::text(&"x".repeat(size)))].into_iter().collect()),
            delivery_mode: Some(2),
            message_id: Some("id".into()),
            ..BasicProperties::default()
        };
        let largest = (0..64 * 1024).rfind(|size| import_decoded(with(*size)).is_ok()).unwrap();
        for size in [30 * 1024, 40_000, largest] {
            let first = deliver(&from_basic(with(size), b"m"));
            assert!(deliver(&import(&first)) == first, "{name} of {size} bytes");
        }
    }
}

#[test]
fn a_reduced_original_keeps_what_0_9_1_cannot_express() {
    let mut message = Message::default();
    message.metadata.properties.subject = Some("s".to_owned());
    message.metadata.application_properties = Map::of_strings([
        ("at", Value::Timestamp(1_500)),
        ("x-own", Value::Int(1)),
        ("trace", Value::string("x".repeat(50_000))),
    ]);
    let received = delivered(&import(&message.encode()));
    assert_eq!(received.properties, message.metadata.properties);
    assert!(received.application_properties == message.metadata.application_properties);
}

#[test]
fn an_empty_stream_filter_value_counts_as_none() {
    let mut message = Message::default();
    message.metadata.annotations = Map::of_symbols([("x-stream-filter-value", Value::string(""))]);
    let headers = import(&message.encode()).headers;
    for match_unfiltered in [false, true] {
        let filter = StreamFilter { values: vec!["eu".to_owned()], match_unfiltered };
        assert_eq!(filter.selects(headers.as_ref()), match_unfiltered);
    }
}
