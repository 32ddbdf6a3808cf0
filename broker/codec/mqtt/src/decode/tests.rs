//! Tests of decoding, on packets that are written out byte by byte.

use super::*;
use crate::Connect;
use crate::Reason::{MalformedPacket, ProtocolError, TopicNameInvalid};
use crate::fixed_header::DISCONNECT;

const PACKET_BYTES_MAX: usize = 1024 * 1024;
const PUBREL_WITH_DUP: u8 = Ack::Pubrel as u8 | DUP;

fn framed(first: u8, body: &[u8]) -> BytesMut {
    let mut packet = BytesMut::from(&[first][..]);
    varint::put(&mut packet, body.len());
    packet.extend_from_slice(body);
    packet
}

fn packet(version: Version, first: u8, body: &[u8]) -> Result<Packet, Reason> {
    let decoded = decode(&mut framed(first, body), version, usize::MAX);
    decoded.map(Option::unwrap).map_err(|error| error.reason)
}

fn connect(body: &[u8]) -> Result<Connect, Error> {
    let connect = decode_connect(&mut framed(CONNECT, body))?.unwrap();
    connect.check_supported().map(|()| connect)
}

#[test]
fn a_publish_is_decoded_once_its_last_byte_has_arrived() {
    let mut input = framed(0x35, b"\0\x03a/b\0\x07\x08\x02\0\0\0\x09\x23\0\x02body");
    for length in 0..input.len() {
        let mut part = BytesMut::from(&input[..length]);
        assert_eq!(decode(&mut part, Version::V5, PACKET_BYTES_MAX), Ok(None));
        assert_eq!((part.len(), part.capacity()), (length, length));
        let topic = publish_head(&part, Version::V5).map(|head| head.topic.to_string());
        let has_head = length >= input.len() - b"body".len();
        assert_eq!(topic.as_deref(), has_head.then_some("a/b"));
    }
    let decoded = decode(&mut input, Version::V5, PACKET_BYTES_MAX);
    let Ok(Some(Packet::Publish(publish))) = decoded else { panic!("{decoded:?}") };
    let message = publish.message;
    assert_eq!(publish.id, 7);
    assert_eq!(publish.alias, Some(2));
    assert_eq!(message.expiry_s, Some(9));
    assert_eq!(&*message.topic, "a/b");
    assert_eq!(message.qos, 2);
    assert!(message.retain);
    assert_eq!((message.properties, &message.payload[..]), (None, &b"body"[..]));
    assert!(input.is_empty());
}

#[test]
fn an_invalid_length_is_refused_before_the_body_arrives() {
    for (start, reason) in [
        (&b"\x30\xff\xff\xff\x7f"[..], Reason::PacketTooLarge),
        (b"\x82\x80\x80\x08", Reason::PacketTooLarge),
        (b"\x30\x80\x80\x80\x80", MalformedPacket),
        (b"\x30\x85\x00", MalformedPacket),
    ] {
        let error = decode(&mut start.into(), Version::V5, PACKET_BYTES_MAX).unwrap_err();
        assert_eq!(error.reason, reason);
    }
}

#[test]
fn invalid_packets_get_the_reason_code_of_the_standard() {
    let cases: &[(&str, u8, &[u8], Reason)] = &[
        ("QoS 3", 0x36, b"\0\x01a\0\x01\0", MalformedPacket),
        ("DUP at QoS 0", 0x38, b"\0\x01a\0", MalformedPacket),
        ("packet id 0", 0x32, b"\0\x01a\0\0\0", ProtocolError),
        ("acknowledged id 0", 0x40, b"\0\0", ProtocolError),
        ("wildcard in a topic", 0x30, b"\0\x01+\0", TopicNameInvalid),
        ("surrogate", 0x30, b"\0\x03\xed\xa0\x80\0", MalformedPacket),
        ("U+0000", 0x30, b"\0\x01a\x04\x03\0\x01\0", MalformedPacket),
        ("truncated topic", 0x30, b"\0\x09a", MalformedPacket),
        ("padded property length", 0x30, b"\0\x01a\x80\0body", MalformedPacket),
        ("repeated property", 0x30, b"\0\x01a\x04\x01\0\x01\0", ProtocolError),
        ("published subscription id", 0x30, b"\0\x01a\x02\x0b\x01", ProtocolError),
        ("wildcard response topic", 0x30, b"\0\x01a\x04\x08\0\x01#", ProtocolError),
        ("reserved flags", 0x60, b"\0\x01", MalformedPacket),
        ("no filter", 0x82, b"\0\x01\0", ProtocolError),
        ("text after +", 0x82, b"\0\x01\0\0\x02+a\0", MalformedPacket),
        ("level after #", 0xa2, b"\0\x01\0\0\x03#/a", MalformedPacket),
        ("group without a filter", 0x82, b"\0\x01\0\0\x08$share/g\0", MalformedPacket),
        ("shared No Local", 0x82, b"\0\x01\0\0\x0a$share/g/a\x04", ProtocolError),
        ("subscription id 0", 0x82, b"\0\x01\x02\x0b\0\0\x01a\0", ProtocolError),
        ("Retain Handling 3", 0x82, b"\0\x01\0\0\x01a\x30", ProtocolError),
        ("reserved options", 0x82, b"\0\x01\0\0\x01a\x40", MalformedPacket),
        ("ping with a body", 0xc0, b"\0", MalformedPacket),
        ("server's packet", 0xd0, b"", ProtocolError),
        ("AUTH", 0xf0, b"", ProtocolError),
        ("second CONNECT of level 6", 0x10, b"\0\x04MQTT\x06\x02\0\0\0\0\0", ProtocolError),
        ("second CONNECT", 0x10, b"\0\x04MQTT\x05\x02\0\0\0\0\0", ProtocolError),
    ];
    for (what, first, body, reason) in cases {
        assert_eq!(packet(Version::V5, *first, body), Err(*reason), "{what}");
    }
}

#[test]
fn invalid_connects_get_the_reason_code_of_the_standard() {
    let cases: &[(&str, &[u8], Reason)] = &[
        ("level 6", b"\x06\x02\0\0\0\0", Reason::UnsupportedVersion),
        ("reserved flag", b"\x04\x03\0\0\0\0", MalformedPacket),
        ("Will Retain alone", b"\x05\x22\0\0\0\0\0", MalformedPacket),
        ("password alone", b"\x04\x42\0\0\0\0\0\0", MalformedPacket),
        ("user without its flag", b"\x04\x02\0\0\0\0\0\x01u", MalformedPacket),
        ("empty will topic", b"\x04\x06\0\0\0\0\0\0\0\0", TopicNameInvalid),
        ("persistent without an id", b"\x04\0\0\0\0\0", Reason::ClientIdNotValid),
        ("newline in the id", b"\x04\0\0\0\0\x01\n", Reason::ClientIdNotValid),
        ("Receive Maximum 0", b"\x05\x02\0\0\x03\x21\0\0\0\0", ProtocolError),
        ("method", b"\x05\x02\0\0\x04\x15\0\x01m\0\0", Reason::BadAuthenticationMethod),
    ];
    for (what, rest, reason) in cases {
        let refusal = connect(&[&b"\0\x04MQTT"[..], rest].concat()).err();
        assert_eq!(refusal.map(|error| error.reason), Some(*reason), "{what}");
    }
}

#[test]
fn mqtt_3_1_keeps_its_session_forever_and_may_repeat_a_pubrel() {
    let connect = connect(b"\0\x06MQIsdp\x03\0\0\x05\0\x01c").unwrap();
    assert_eq!((connect.version, connect.session_expiry_s), (Version::V31, u32::MAX));
    let pubrel = Packet::Ack { step: Ack::Pubrel, id: 1, is_failure: false };
    assert_eq!(packet(Version::V31, PUBREL_WITH_DUP, b"\0\x01"), Ok(pubrel));
    assert_eq!(packet(Version::V311, PUBREL_WITH_DUP, b"\0\x01"), Err(MalformedPacket));
}

#[test]
fn only_a_normal_disconnect_discards_the_will() {
    for (body, with_will) in [(&b""[..], false), (b"\0", false), (b"\x04", true), (b"\x80", true)] {
        let expected = Packet::Disconnect { with_will, session_expiry_s: None };
        assert_eq!(packet(Version::V5, DISCONNECT, body), Ok(expected));
    }
}
