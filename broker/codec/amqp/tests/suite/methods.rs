//! Methods, compared with frames that RabbitMQ encoded.

use std::collections::BTreeSet;

use bellwether_amqp::{Exception, Field, Method, ReplyCode, Table, encode_deliver};
use bytes::Bytes;

use crate::{code, written};

struct Golden {
    name: &'static str,
    frame: Bytes,
    decoded: &'static str,
}

fn golden() -> impl Iterator<Item = Golden> {
    include_str!("../golden.txt").lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (name, rest) = line.split_once(' ').unwrap();
        let (hex, decoded) = rest.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        Golden { name, frame: (0..hex.len()).step_by(2).map(byte).collect(), decoded }
    })
}

fn payload(frame: &Bytes) -> Bytes {
    frame.slice(7..frame.len() - 1)
}

fn round_trip(method: &Method) -> Method {
    Method::decode(payload(&written(|out| method.encode(1, out)))).unwrap()
}

#[test]
fn every_method_decodes_and_encodes_as_in_rabbitmq() {
    for Golden { name, frame, decoded } in golden() {
        let method = Method::decode(payload(&frame)).unwrap();
        assert_eq!(format!("{method:?}"), decoded);
        assert_eq!(method.name(), name);
        assert_eq!(written(|out| method.encode(1, out)), frame, "{name}");
    }
}

/// Its `Debug` output hides the password, so the golden line cannot show the fields.
#[test]
fn start_ok_has_its_fields_in_order() {
    let line = golden().find(|line| line.name == "connection.start-ok").unwrap();
    let expected = Method::ConnectionStartOk {
        client_properties: Table(vec![("k".to_owned(), Field::Bool(true))]),
        mechanism: "b".to_owned(),
        response: Bytes::from_static(b"c"),
        locale: "d".to_owned(),
    };
    assert_eq!(Method::decode(payload(&line.frame)).unwrap(), expected);
}

#[test]
fn ids_that_rabbitmq_does_not_know_are_invalid_commands() {
    let known: BTreeSet<_> =
        golden().map(|line| Method::decode(payload(&line.frame)).unwrap().id()).collect();
    assert_eq!(known.len(), 66);
    for id in (0..=100).flat_map(|class| (0..=130).map(move |method| (class, method))) {
        let payload = [u16::to_be_bytes(id.0), u16::to_be_bytes(id.1)].concat();
        let refused = Method::decode(payload.into()).err().map(|error| error.code);
        assert_eq!(refused == Some(ReplyCode::CommandInvalid), !known.contains(&id), "{id:?}");
    }
}

#[test]
fn truncated_or_extended_method_is_a_frame_error() {
    for Golden { name, frame, .. } in golden() {
        let payload = payload(&frame);
        for length in 0..payload.len() {
            assert_eq!(code(Method::decode(payload.slice(..length))), ReplyCode::FrameError);
        }
        let error = Method::decode([&payload[..], &[0]].concat().into()).unwrap_err();
        assert_eq!(error.code, ReplyCode::FrameError);
        assert!(error.text.contains(name), "{error}");
    }
}

#[test]
fn reserved_fields_may_have_any_value() {
    let open = Method::decode(Bytes::from_static(b"\0\x0a\0\x28\x01/\x03any\x01"));
    assert_eq!(open, Ok(Method::ConnectionOpen { virtual_host: "/".to_owned() }));
    let get = Method::decode(Bytes::from_static(b"\0\x3c\0\x46\0\x65\x01q\x01"));
    assert_eq!(get, Ok(Method::BasicGet { queue: "q".to_owned(), no_ack: true }));
}

#[test]
fn name_that_is_not_utf8_is_a_syntax_error() {
    let get = Bytes::from_static(b"\0\x3c\0\x46\0\0\x01\xff\0");
    assert_eq!(code(Method::decode(get)), ReplyCode::SyntaxError);
}

#[test]
fn decoded_method_does_not_keep_the_read_buffer_alive() {
    let start_ok = Method::ConnectionStartOk {
        client_properties: Table::from_iter([("product", Field::text("pika"))]),
        mechanism: "PLAIN".to_owned(),
        response: Bytes::from_static(b"\0guest\0guest"),
        locale: "en_US".to_owned(),
    };
    let payload = payload(&written(|out| start_ok.encode(0, out)));
    let decoded = Method::decode(payload.clone()).unwrap();
    assert!(payload.is_unique());
    assert_eq!(decoded, start_ok);
}

#[test]
fn encode_deliver_writes_the_same_frame_as_the_method() {
    for redelivered in [false, true] {
        let method = Method::BasicDeliver {
            consumer_tag: "tag".to_owned(),
            delivery_tag: u64::MAX - 1,
            redelivered,
            exchange: "events".to_owned(),
            routing_key: "größe".to_owned(),
        };
        let fast = written(|out| {
            encode_deliver(out, 513, "tag", u64::MAX - 1, redelivered, "events", "größe");
        });
        assert_eq!(fast, written(|out| method.encode(513, out)));
    }
}

#[test]
fn long_short_string_is_cut_at_a_character_boundary() {
    let blocked = |characters| Method::ConnectionBlocked { reason: "ü".repeat(characters) };
    assert_eq!(round_trip(&blocked(200)), blocked(127));
}

#[test]
fn reply_text_starts_with_the_code_and_fits_a_short_string() {
    let short = Exception::new(ReplyCode::NotFound, "no queue 'jobs'");
    assert_eq!(short.reply_text(), "NOT_FOUND - no queue 'jobs'");
    let long = Exception::new(ReplyCode::NotFound, "ü".repeat(200));
    assert_eq!(long.reply_text(), format!("NOT_FOUND - {}", "ü".repeat(121)));
}
