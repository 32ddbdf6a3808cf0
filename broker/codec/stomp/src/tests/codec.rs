//! Decoding and encoding frames.

use bytes::BytesMut;

use super::{BODY_BYTES_MAX, decode, frame};
use crate::{Command, FrameWriter, HEAD_BYTES_MAX, HEADERS_MAX, Version, first_frame_len};

#[test]
fn frames_are_the_same_however_the_input_is_split() {
    let bytes =
        b"\r\nSEND\r\nk:1:\r\nk:2\r\n\r\n\nx\0\n\nSEND\ncontent-length:3\n\na\0b\0ABORT\n\n\0S";
    for step in 1..=bytes.len() {
        let frames = decode(Version::V1_2, bytes, step).unwrap();
        let bodies: Vec<&[u8]> = frames.iter().map(|frame| &frame.body[..]).collect();
        assert_eq!(bodies, [&b"\nx"[..], b"a\0b", b""]);
        assert_eq!(frames[0].headers, [("k".to_owned(), "1:".to_owned())]);
        assert_eq!(frames[2].command, Command::Abort);
    }
}

#[test]
fn connect_and_version_1_0_have_no_escapes() {
    assert_eq!(frame("SEND\na\\c:\\\\n\\n\\r").header("a:"), Some("\\n\n\r"));
    assert_eq!(frame("CONNECT\na:\\c").header("a"), Some("\\c"));
    let stomp = frame("STOMP\na:\\c\nb:\\x");
    assert_eq!((stomp.header("a"), stomp.header("b")), (Some(":"), Some("\\x")));
    let old = decode(Version::V1_0, b"SEND\na:\\c\n\n\0", 1).unwrap();
    assert_eq!(old[0].header("a"), Some("\\c"));
}

#[test]
fn a_malformed_or_oversized_frame_is_refused_before_it_ends() {
    for (text, reason) in [
        ("send\n\n".to_owned(), "not a STOMP command"),
        ("SEND\nsecret\n\n".to_owned(), "no colon"),
        ("SEND\na:\\t\n\n".to_owned(), "escape"),
        ("SEND\na:\\\n\n".to_owned(), "escape"),
        ("SEND\n\0".to_owned(), "empty line"),
        ("SEND\ncontent-length:-1\n\n".to_owned(), "integer"),
        ("SEND\ncontent-length:1\n\nab".to_owned(), "longer than"),
        (format!("SEND\ncontent-length:{}\n\n", usize::MAX), "limit of 100"),
        (format!("SEND\n\n{}", "x".repeat(BODY_BYTES_MAX + 1)), "limit of 100"),
        (format!("SEND\n{}", "a:\n".repeat(HEADERS_MAX + 1)), "more than 256"),
        ("x".repeat(HEAD_BYTES_MAX), "headers exceed"),
    ] {
        for step in [1, text.len()] {
            let error = decode(Version::V1_2, text.as_bytes(), step).unwrap_err();
            assert!(error.text.contains(reason), "{text:.40?}: {error}");
        }
    }
    let largest = format!("SEND\n{}\n{}\0", "a:\n".repeat(HEADERS_MAX), "x".repeat(BODY_BYTES_MAX));
    assert_eq!(decode(Version::V1_2, largest.repeat(2).as_bytes(), 1).unwrap().len(), 2);
}

#[test]
fn a_header_cannot_end_its_line_or_frame() {
    for (version, line) in [
        (Version::V1_0, "a\\c\\n::\\\r\\n\u{fffd}"),
        (Version::V1_1, "a\\c\\n:\\c\\\\\r\\n\u{fffd}"),
        (Version::V1_2, "a\\c\\n:\\c\\\\\\r\\n\u{fffd}"),
    ] {
        let mut out = BytesMut::new();
        let mut writer = FrameWriter::new(&mut out, version, "MESSAGE");
        writer.header("a:\n", ":\\\r\n\0");
        writer.finish();
        assert_eq!(out, format!("MESSAGE\n{line}\n\n\0"));
    }
}

#[test]
fn output_is_divided_into_frames_and_heart_beats() {
    let parts = ["\n", "MESSAGE\ncontent-length:3\n\n\0\n\n\0", "RECEIPT\na:b\n\n\0", "\n"];
    for (at, part) in parts.iter().enumerate() {
        assert_eq!(first_frame_len(parts[at..].concat().as_bytes()), part.len());
    }
}

#[test]
fn a_header_that_is_not_utf8_is_read_as_latin1() {
    let frames = decode(Version::V1_2, b"SEND\na:\xe9 \xc3\xa9\n\n\0", 1).unwrap();
    assert_eq!(frames[0].header("a"), Some("é é"));
}

#[test]
fn only_version_1_0_drops_the_spaces_after_a_colon() {
    let value = |version, text: &str| {
        let frames = decode(version, format!("{text}\na:  b \n\n\0").as_bytes(), 1).unwrap();
        frames[0].header("a").unwrap().to_owned()
    };
    assert_eq!(value(Version::V1_0, "SEND"), "b ");
    assert_eq!(value(Version::V1_1, "SEND"), "  b ");
    assert_eq!(value(Version::V1_2, "CONNECT"), "b ");
    assert_eq!(value(Version::V1_2, "CONNECT\naccept-version:1.0,1.1"), "  b ");
}

#[test]
fn only_a_send_has_a_content_length() {
    let frames = decode(Version::V1_2, b"ACK\ncontent-length:9\n\n\0ABORT\n\n\0", 1).unwrap();
    let commands: Vec<_> = frames.iter().map(|frame| frame.command).collect();
    assert_eq!(commands, [Command::Ack, Command::Abort]);
}
