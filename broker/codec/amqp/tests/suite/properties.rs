//! Basic properties: flags, order and malformed input.

use bellwether_amqp::{BasicProperties, Field, ReplyCode, Table};
use bytes::Bytes;

use crate::{code, written};

/// A value for each property, in the order of the flags from the highest bit down.
const VALUES: [&[u8]; 14] = [
    b"\x01a",
    b"\x01b",
    b"\0\0\0\x03\x01kV",
    b"\x02",
    b"\x09",
    b"\x01\xff",
    b"\x01c",
    b"\x0260",
    b"\x01d",
    b"\0\0\0\0\0\0\x01\x02",
    b"\x01e",
    b"\x01f",
    b"\x01g",
    b"\0",
];

const ALL_FLAGS: u16 = 0xfffc;

fn encoded(flags: u16) -> Bytes {
    let present = VALUES.iter().enumerate().filter(|(at, _)| flags & (0x8000 >> at) != 0);
    let values = present.flat_map(|(_, value)| value.iter().copied());
    flags.to_be_bytes().into_iter().chain(values).collect()
}

#[test]
fn properties_are_in_the_order_of_the_specification() {
    let bytes = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
    let expected = BasicProperties {
        content_type: bytes(b"a"),
        content_encoding: bytes(b"b"),
        headers: Some(Table::from_iter([("k", Field::Void)])),
        delivery_mode: Some(2),
        priority: Some(9),
        correlation_id: bytes(b"\xff"),
        reply_to: bytes(b"c"),
        expiration: bytes(b"60"),
        message_id: bytes(b"d"),
        timestamp: Some(258),
        kind: bytes(b"e"),
        user_id: bytes(b"f"),
        app_id: bytes(b"g"),
        cluster_id: bytes(b""),
    };
    assert_eq!(BasicProperties::decode(&encoded(ALL_FLAGS)), Ok(expected));
}

#[test]
fn every_combination_of_properties_round_trips() {
    for flags in (0..=ALL_FLAGS).step_by(4) {
        let encoded = encoded(flags);
        let properties = BasicProperties::decode(&encoded).unwrap();
        assert_eq!(written(|out| properties.encode(out)), encoded);
    }
}

#[test]
fn truncated_or_extended_properties_are_a_frame_error() {
    let all = encoded(ALL_FLAGS);
    for length in 0..all.len() {
        assert_eq!(code(BasicProperties::decode(&all.slice(..length))), ReplyCode::FrameError);
    }
    let extended = Bytes::from([&all[..], &[0]].concat());
    assert_eq!(code(BasicProperties::decode(&extended)), ReplyCode::FrameError);
}

#[test]
fn unknown_flags_are_a_syntax_error() {
    for flags in 1..=3 {
        assert_eq!(code(BasicProperties::decode(&encoded(flags))), ReplyCode::SyntaxError);
    }
}
