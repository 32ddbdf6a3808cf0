//! Tests of message conversion in both directions.

use bellwether_protocol::amqp_properties::{ENVELOPE, Envelope, PropertyList};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::{HEADERS_BYTES_MAX, Properties};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::validate::is_well_formed;
use super::*;
use crate::{BasicProperties, Field, ReplyCode, Table};

fn encoded(properties: &BasicProperties) -> Bytes {
    let mut out = BytesMut::new();
    properties.encode(&mut out);
    out.freeze()
}

fn with_headers<const N: usize>(entries: [(&str, Field); N]) -> BasicProperties {
    BasicProperties { headers: Some(Table::from_iter(entries)), ..BasicProperties::default() }
}

fn native(imported: &Imported) -> Headers {
    Headers::decode(imported.headers.as_ref().unwrap()).unwrap()
}

fn exported(headers: Option<&Bytes>, properties: Properties, count: u32) -> Bytes {
    let mut out = BytesMut::new();
    export(headers, properties, count, &mut out);
    out.freeze()
}

fn decoded_export(headers: &Headers, properties: Properties) -> BasicProperties {
    BasicProperties::decode(&exported(Some(&headers.encode().unwrap()), properties, 0)).unwrap()
}

fn text(text: &str) -> HeaderValue {
    HeaderValue::Text(text.to_owned())
}

fn nested(levels: usize) -> Field {
    (0..levels).fold(Field::I8(1), |inner, _| Field::Array(vec![inner]))
}

fn everything() -> BasicProperties {
    let inner = Table::from_iter([("z", Field::U16(9)), ("a", Field::F32(f32::NAN))]);
    let table = with_headers([
        ("void", Field::Void),
        ("bool", Field::Bool(true)),
        ("i8", Field::I8(-1)),
        ("u8", Field::U8(200)),
        ("i16", Field::I16(-300)),
        ("i32", Field::I32(7)),
        ("i32", Field::text("a repeated name")),
        ("u32", Field::U32(u32::MAX)),
        ("i64", Field::I64(i64::MIN)),
        ("f64", Field::F64(1.5)),
        ("decimal", Field::Decimal { scale: 2, value: 125 }),
        ("latin-1", Field::LongString(Bytes::from_static(b"\xe9"))),
        ("bytes", Field::Bytes(Bytes::from_static(b"abc"))),
        ("time", Field::Timestamp(1_700_000_000)),
        ("table", Field::Table(inner)),
        ("deepest", nested(7)),
        ("too deep", nested(8)),
        ("reply-to", Field::text("hidden by the property")),
        (ENVELOPE, Field::text("the application's own")),
    ]);
    BasicProperties {
        content_type: Some("text/plain".into()),
        content_encoding: Some("gzip".into()),
        headers: table.headers,
        delivery_mode: Some(2),
        priority: Some(200),
        correlation_id: Some(Bytes::from_static(b"\xff\x00")),
        reply_to: Some("answers".into()),
        expiration: Some("0060000".into()),
        message_id: Some("m1".into()),
        timestamp: Some(17),
        kind: Some("order".into()),
        user_id: Some("guest".into()),
        app_id: Some("shop".into()),
        cluster_id: Some("".into()),
    }
}

#[test]
fn every_property_and_field_type_returns_as_sent() {
    let priority_zero = BasicProperties { priority: Some(0), ..BasicProperties::default() };
    let own_reply_header = with_headers([("reply-to", Field::text("not the property"))]);
    for properties in [everything(), with_headers([]), priority_zero, own_reply_header] {
        let sent = encoded(&properties);
        let imported = import(&sent, None).unwrap();
        assert_eq!(exported(imported.headers.as_ref(), imported.properties, 0), sent);
        // Without its checksum the envelope is merged with the copies, to the same result.
        let mut headers = native(&imported);
        let envelope = Envelope { checksum: 0, ..Envelope::of(&headers).unwrap() }.to_value();
        headers.0.insert(ENVELOPE.to_owned(), envelope);
        assert_eq!(exported(Some(&headers.encode().unwrap()), imported.properties, 0), sent);
        assert_eq!(PropertyList::parse(&sent).unwrap().encode(), sent);
    }
}

#[test]
fn message_without_properties_has_no_headers() {
    let imported = import(&Bytes::from_static(&[0, 0]), None).unwrap();
    assert_eq!(imported, Imported::default());
    assert_eq!(exported(None, Properties::default(), 0), [0, 0][..]);
}

#[test]
fn stored_format_does_not_change() {
    let sent = Bytes::from_static(b"\x32\x00\0\0\0\x04\x01nb\x07\x02\x01q");
    let stored = b"\x83\xb1x-amqp-properties\xc4\x14\x01\xff\xff\x10\x55\x1d\x55\
                   \x32\x00\0\0\0\x04\x01nb\x07\x02\x01q\xa1n\x07\xa8reply-to\xa1q";
    assert_eq!(import(&sent, None).unwrap().headers.unwrap(), Bytes::from_static(stored));
}

#[test]
fn native_consumers_see_headers_priority_ttl_reply_to_and_correlation_id() {
    let imported = import(&encoded(&everything()), None).unwrap();
    assert_eq!(imported.properties, Properties { ttl_ms: Some(60_000), priority: 200 });
    assert_eq!(imported.user_id, Some("guest".into()));
    let headers = native(&imported).0;
    assert_eq!(headers["reply-to"], text("answers"));
    assert_eq!(headers["correlation-id"], HeaderValue::Binary(Bytes::from_static(b"\xff\x00")));
    assert_eq!(headers["i8"], HeaderValue::Int(-1));
    assert_eq!(headers["i32"], HeaderValue::UInt(7));
    assert_eq!(headers["decimal"], HeaderValue::Float(1.25));
    assert!(headers.contains_key("deepest") && !headers.contains_key("too deep"));
}

#[test]
fn amqp_consumers_see_a_native_message() {
    let headers = [
        ("reply-to", text("answers")),
        ("correlation-id", text(&"x".repeat(256))),
        ("huge", HeaderValue::UInt(u64::MAX)),
        ("list", HeaderValue::List(vec![HeaderValue::UInt(1), HeaderValue::Nil])),
    ];
    let headers = Headers(headers.map(|(name, value)| (name.to_owned(), value)).into());
    let expected = BasicProperties {
        reply_to: Some("answers".into()),
        priority: Some(3),
        expiration: Some("250".into()),
        ..with_headers([
            ("correlation-id", Field::text(&"x".repeat(256))),
            ("huge", Field::text("18446744073709551615")),
            ("list", Field::Array(vec![Field::I64(1), Field::Void])),
        ])
    };
    assert_eq!(decoded_export(&headers, Properties { ttl_ms: Some(250), priority: 3 }), expected);
}

#[test]
fn native_edits_win_and_the_rest_keeps_its_types() {
    let mut headers = native(&import(&encoded(&everything()), None).unwrap());
    headers.0.remove("u8");
    headers.0.remove("correlation-id");
    headers.0.insert("i32".to_owned(), HeaderValue::UInt(8));
    headers.0.insert("reply-to".to_owned(), text("elsewhere"));
    let mut expected = BasicProperties {
        correlation_id: None,
        reply_to: Some("elsewhere".into()),
        expiration: None,
        priority: Some(1),
        ..everything()
    };
    let table = expected.headers.as_mut().unwrap();
    table.remove("u8");
    table.remove("i32");
    table.set("i32", Field::I64(8));
    let found = decoded_export(&headers, Properties { ttl_ms: None, priority: 1 });
    assert_eq!(encoded(&found), encoded(&expected));
}

#[test]
fn removed_ttl_removes_expiration_even_if_the_headers_are_untouched() {
    let sent = BasicProperties { expiration: Some("0".into()), ..BasicProperties::default() };
    let imported = import(&encoded(&sent), None).unwrap();
    assert_eq!(imported.properties.ttl_ms, Some(1));
    assert_eq!(exported(imported.headers.as_ref(), Properties::default(), 0), [0, 0][..]);
}

#[test]
fn message_restored_from_its_headers_keeps_the_priority_property() {
    let sent = BasicProperties { priority: Some(7), ..BasicProperties::default() };
    let headers = native(&import(&encoded(&sent), None).unwrap());
    assert_eq!(decoded_export(&headers, Properties::default()), sent);
}

#[test]
fn priority_that_the_native_protocol_capped_keeps_its_property() {
    let sent = BasicProperties { priority: Some(200), ..BasicProperties::default() };
    let headers = native(&import(&encoded(&sent), None).unwrap());
    assert_eq!(decoded_export(&headers, Properties { ttl_ms: None, priority: 9 }), sent);
}

#[test]
fn redelivery_carries_the_delivery_count() {
    let imported = import(&encoded(&with_headers([("n", Field::I8(1))])), None).unwrap();
    let expected = with_headers([("n", Field::I8(1)), ("x-delivery-count", Field::I64(2))]);
    assert_eq!(exported(imported.headers.as_ref(), imported.properties, 2), encoded(&expected));
}

#[test]
fn x_death_times_are_milliseconds_natively_and_timestamps_in_amqp() {
    let death = |count| {
        let entry = [("count", Field::I64(count)), ("time", Field::Timestamp(17))];
        with_headers([("x-death", Field::Array(vec![Field::Table(Table::from_iter(entry))]))])
    };
    let mut headers = native(&import(&encoded(&death(1)), None).unwrap());
    let Some(HeaderValue::List(deaths)) = headers.0.get_mut("x-death") else { panic!() };
    let HeaderValue::Map(entry) = &mut deaths[0] else { panic!() };
    assert_eq!(entry["time"], HeaderValue::UInt(17_000));
    entry.insert("count".to_owned(), HeaderValue::UInt(2));
    entry.insert("last-time".to_owned(), HeaderValue::UInt(99_000));
    assert_eq!(decoded_export(&headers, Properties::default()), death(2));
}

#[test]
fn cc_and_bcc_give_routing_keys_and_bcc_is_not_delivered() {
    let cc = Field::Array(vec![Field::text("a"), Field::I8(1)]);
    let sent =
        with_headers([("BCC", Field::Array(vec![Field::text("secret")])), ("CC", cc.clone())]);
    let imported = import(&encoded(&sent), None).unwrap();
    let keys: Vec<_> = imported.extra_keys.iter().map(|key| key.as_str()).collect();
    assert_eq!(keys, ["a", "secret"]);
    let redelivered = exported(imported.headers.as_ref(), imported.properties, 1);
    assert!(!redelivered.windows(6).any(|bytes| bytes == b"secret"));
    let found = exported(imported.headers.as_ref(), imported.properties, 0);
    assert_eq!(found, encoded(&with_headers([("CC", cc)])));
}

#[test]
fn direct_reply_to_is_replaced_by_the_address() {
    let reply_to = |to: &'static str| {
        encoded(&BasicProperties { reply_to: Some(to.into()), ..BasicProperties::default() })
    };
    let imported = import(&reply_to(DIRECT_REPLY_TO), Some("address")).unwrap();
    assert!(imported.direct_reply);
    assert_eq!(native(&imported).0["reply-to"], text("address"));
    assert_eq!(exported(imported.headers.as_ref(), imported.properties, 0), reply_to("address"));
    assert!(import(&reply_to(DIRECT_REPLY_TO), None).unwrap().direct_reply);
    assert!(!import(&reply_to("other"), Some("address")).unwrap().direct_reply);
}

#[test]
fn invalid_expiration_or_cc_fails_a_precondition() {
    let expiring = ["", "-1", "1.5", "10 s", "315360000001"].map(|expiration| BasicProperties {
        expiration: Some(expiration.into()),
        ..BasicProperties::default()
    });
    for sent in expiring.into_iter().chain([with_headers([("CC", Field::I32(0))])]) {
        assert_eq!(import(&encoded(&sent), None).unwrap_err().code, ReplyCode::PreconditionFailed);
    }
}

#[test]
fn large_header_loses_its_copy_and_survives_later_edits() {
    let trace = Field::LongString(vec![b'x'; 50_000].into());
    let mut sent = with_headers([("trace", trace), ("small", Field::I8(1))]);
    let mut headers = native(&import(&encoded(&sent), None).unwrap());
    assert!(headers.0.contains_key("small") && !headers.0.contains_key("trace"));
    headers.0.insert("added".to_owned(), HeaderValue::Nil);
    sent.headers.as_mut().unwrap().set("added", Field::Void);
    assert_eq!(decoded_export(&headers, Properties::default()), sent);
}

#[test]
fn properties_near_the_limit_are_stored_within_it_or_refused() {
    for reply_to in [None, Some(Bytes::from("answers"))] {
        let outcomes = (HEADERS_BYTES_MAX - 100..HEADERS_BYTES_MAX).map(|bytes| {
            let sent = with_headers([("large", Field::Bytes(vec![0; bytes].into()))]);
            let sent = BasicProperties { reply_to: reply_to.clone(), ..sent };
            import(&encoded(&sent), None).map(|imported| native(&imported)).map_err(|e| e.code)
        });
        let outcomes: Vec<_> = outcomes.collect();
        assert!(outcomes[0].is_ok());
        assert_eq!(outcomes[99], Err(ReplyCode::PreconditionFailed));
    }
}

proptest! {
    /// A native client can write any envelope, with a matching checksum.
    #[test]
    fn corrupt_envelope_never_reaches_a_consumer(at: prop::sample::Index, byte: u8) {
        let mut corrupt = encoded(&everything()).to_vec();
        *at.get_mut(&mut corrupt) = byte;
        let decodes = BasicProperties::decode(&corrupt.clone().into()).is_ok();
        prop_assert_eq!(is_well_formed(&corrupt), decodes);
        let checksum = checksum(&[], Properties::default());
        let headers = Envelope { copy_bytes_max: 0, checksum, properties: &corrupt }.prepend(0, &[]);
        let written = exported(Some(&headers), Properties::default(), 0);
        prop_assert!(BasicProperties::decode(&written).is_ok());
    }
}

#[test]
fn validation_has_the_depth_limit_of_the_decoder() {
    for levels in 29..35 {
        let sent = encoded(&with_headers([("deep", nested(levels))]));
        assert_eq!(is_well_formed(&sent), BasicProperties::decode(&sent).is_ok(), "{levels}");
    }
}
