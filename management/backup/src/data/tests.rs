//! Tests that a data backup round-trips, and that the reader reports any corruption.

use std::path::Path;

use bellwether_client::{HeaderValue, Headers, QueryError, QueueName};
use bytes::Bytes;
use uuid::Uuid;

use super::format::{BackupMessage, Begin, QueueBegin};
use super::read::{Part, Reader, is_data};
use super::write;
use crate::Failure;

fn begin() -> Begin {
    Begin {
        backup: Uuid::from_u128(7),
        cluster: "c".into(),
        virtual_host: "/".into(),
        made_at_ms: 1_700_000_000_000,
        version: "0.1.0".into(),
    }
}

fn message(offset: u64) -> BackupMessage {
    let mut headers = Headers::default();
    headers.0.insert("trace".into(), HeaderValue::Text("t-1".into()));
    BackupMessage {
        offset,
        time_ms: 1_700_000_000_000 + offset,
        returns: u32::from(offset == 3),
        redelivered: offset < 4,
        exchange: Bytes::from_static(b"events"),
        routing_key: Bytes::from_static("schlüssel".as_bytes()),
        headers: offset.is_multiple_of(2).then(|| headers.encode().unwrap()),
        body: Bytes::from(vec![offset as u8; offset as usize]),
        due_ms: None,
        ttl_ms: None,
    }
}

/// Two queues, one of them empty.
fn write_to(path: &Path) -> Vec<BackupMessage> {
    let messages: Vec<BackupMessage> = (1..20).map(message).collect();
    let mut part = write::BackupWriter::begin(path, begin()).unwrap();
    part.queue(QueueBegin { name: "orders".into(), id: "o".into(), until: 20, outline: None })
        .unwrap();
    part.stateless_messages(1, &messages);
    assert_eq!(part.end_queue().unwrap().messages, 19);
    part.queue(QueueBegin { name: "empty".into(), id: "e".into(), until: 0, outline: None })
        .unwrap();
    part.end_queue().unwrap();
    assert_eq!(part.finish().unwrap().messages, 19);
    messages
}

fn written() -> (Vec<u8>, Vec<BackupMessage>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let messages = write_to(&path);
    (std::fs::read(&path).unwrap(), messages)
}

/// Reads all parts, or returns the error message.
fn read(mut bytes: &[u8]) -> Result<Vec<Part>, String> {
    let mut reader = Reader::new(&mut bytes)?;
    let mut parts = Vec::new();
    while let Some(part) = reader.next()? {
        parts.push(part);
    }
    Ok(parts)
}

#[test]
fn every_field_of_a_message_round_trips() {
    let (bytes, messages) = written();
    assert!(is_data(&bytes));
    let parts = read(&bytes).unwrap();
    let [
        Part::Queue(orders),
        Part::Messages(read),
        Part::QueueEnd(end),
        Part::Queue(empty),
        Part::QueueEnd(nothing),
    ] = &parts[..]
    else {
        panic!("{parts:?}");
    };
    assert_eq!((orders.name.as_str(), empty.name.as_str()), ("orders", "empty"));
    assert_eq!(*read, messages);
    assert_eq!((end.messages, end.sha256.len()), (19, 64));
    assert_eq!((nothing.messages, nothing.bytes), (0, 0));
    assert_eq!(*Reader::new(&bytes[..]).unwrap().begin(), begin());
}

#[test]
fn truncation_at_any_byte_is_detected() {
    let (bytes, _) = written();
    for end in 0..bytes.len() {
        let error = read(&bytes[..end]).unwrap_err();
        let expected = if end < 8 { "not a data backup" } else { "truncated" };
        assert!(error.contains(expected), "{end}: {error}");
    }
    let error = read(&bytes[..bytes.len() / 2]).unwrap_err();
    assert!(error.contains(&format!("byte {}", bytes.len() / 2)), "{error}");
    assert!(error.contains("queue orders"), "{error}");
}

#[test]
fn a_bit_flip_in_any_byte_is_detected() {
    let (bytes, _) = written();
    for at in 0..bytes.len() {
        let mut corrupt = bytes.clone();
        corrupt[at] ^= 0x10;
        assert!(read(&corrupt).is_err(), "at byte {at}");
    }
    let mut more = bytes.clone();
    more.push(0);
    assert!(read(&more).unwrap_err().contains("after the trailer"));
}

/// Each remaining frame is valid, so only the counts and the overall checksum reveal the gap.
#[test]
fn a_missing_or_reordered_frame_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let mut part = write::BackupWriter::begin(&path, begin()).unwrap();
    part.queue(QueueBegin { name: "orders".into(), id: "o".into(), until: 100, outline: None })
        .unwrap();
    let large = |offset| BackupMessage { body: Bytes::from(vec![1; 1 << 20]), ..message(offset) };
    (1..4).for_each(|offset| part.stateless_messages(1, &[large(offset)]));
    part.end_queue().unwrap();
    part.finish().unwrap();
    let bytes = std::fs::read(&path).unwrap();
    // After the magic and the format come the begin frame, the queue frame and three message
    // frames.
    let mut frames = Vec::new();
    let mut at = 12;
    while at < bytes.len() {
        let length = 8 + u32::from_be_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        frames.push(at..at + length);
        at += length;
    }
    assert_eq!(frames.len(), 7);
    let without = |frame: usize| {
        let range = frames[frame].clone();
        [&bytes[..range.start], &bytes[range.end..]].concat()
    };
    for frame in 0..7 {
        assert!(read(&without(frame)).is_err(), "frame {frame}");
    }
    let error = read(&without(3)).unwrap_err();
    assert!(error.contains("should hold 3 messages") && error.contains("orders"), "{error}");
    let mut swapped = bytes.clone();
    let (first, second) = (frames[2].clone(), frames[3].clone());
    swapped[first.start..second.end].rotate_left(first.len());
    assert!(read(&swapped).unwrap_err().contains("out of order"));
}

#[test]
fn a_newer_format_is_refused_with_both_format_numbers() {
    let (mut bytes, _) = written();
    bytes[11] = 9;
    let error = read(&bytes).unwrap_err();
    assert!(error.contains("format 9") && error.contains("up to 4"), "{error}");
}

/// The reader must not allocate for a declared length that exceeds the data.
#[test]
fn a_declared_length_alone_allocates_nothing() {
    let (bytes, _) = written();
    let mut long = bytes[..12].to_vec();
    long.extend_from_slice(&(31_u32 << 20).to_be_bytes());
    long.extend_from_slice(&[0; 8]);
    assert!(read(&long).unwrap_err().contains("truncated"));
    long[12..16].copy_from_slice(&u32::MAX.to_be_bytes());
    assert!(read(&long).unwrap_err().contains("invalid frame length"));
}

#[test]
fn a_backup_of_the_first_release_is_still_readable() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/data-format-1.backup");
    let parts = read(&std::fs::read(path).unwrap()).unwrap();
    let (_, messages) = written();
    assert!(matches!(&parts[1], Part::Messages(read) if *read == messages), "{parts:?}");
}

#[test]
fn format_2_keeps_due_times_and_ttls() {
    let due_ms = Some(1_900_000_000_000);
    let messages = [
        message(1),
        BackupMessage { due_ms, ..message(3) },
        BackupMessage { due_ms, ttl_ms: Some(60_000), ..message(5) },
    ];
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let mut part = write::BackupWriter::begin(&path, begin()).unwrap();
    part.queue(QueueBegin { name: "orders".into(), id: "o".into(), until: 6, outline: None })
        .unwrap();
    part.stateless_messages(2, &messages);
    part.end_queue().unwrap();
    part.finish().unwrap();
    let fixture = include_bytes!("../../fixtures/data-format-2.backup");
    assert_eq!(std::fs::read(&path).unwrap(), fixture);
    assert_eq!(fixture[8..12], [0, 0, 0, 2]);
    let parts = read(fixture).unwrap();
    assert!(matches!(&parts[1], Part::Messages(read) if *read == messages), "{parts:?}");
}

#[test]
fn an_unfinished_backup_has_a_temporary_name_and_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let names = || {
        let entries = std::fs::read_dir(dir.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    };
    let mut part = write::BackupWriter::begin(&path, begin()).unwrap();
    part.queue(QueueBegin { name: "orders".into(), id: "o".into(), until: 9, outline: None })
        .unwrap();
    part.stateless_messages(1, &[message(1)]);
    assert_eq!(names(), ["b.part"]);
    let Err(Failure::Usage(text)) = write::BackupWriter::begin(&path, begin()) else {
        panic!("a concurrent backup must be refused")
    };
    assert!(text.contains("another backup"), "{text}");
    drop(part);
    assert_eq!(names(), Vec::<String>::new(), "an interrupted backup leaves no file");
    // The partial file of a killed backup is overwritten.
    std::fs::write(dir.path().join("b.part"), [7; 10_000]).unwrap();
    write_to(&path);
    assert_eq!(names(), ["b"]);
    assert!(read(&std::fs::read(&path).unwrap()).is_ok());
    let Err(Failure::Usage(text)) = write::BackupWriter::begin(&path, begin()) else {
        panic!("an existing backup must not be overwritten")
    };
    assert!(text.contains("already exists"), "{text}");
}

#[test]
fn a_file_created_during_the_backup_is_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let part = write::BackupWriter::begin(&path, begin()).unwrap();
    std::fs::write(&path, b"first").unwrap();
    assert!(matches!(part.finish(), Err(Failure::Usage(text)) if text.contains("already")));
    assert_eq!(std::fs::read(&path).unwrap(), b"first");
}

#[test]
fn queue_that_fails_during_its_turn_leaves_nothing_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let queue =
        |name: &str| QueueBegin { name: name.into(), id: "i".into(), until: 9, outline: None };
    let name = QueueName::new("lost").unwrap();
    let silence = QueryError::Unknown { message: "no answer".into() };
    let [with_failures, without] = [true, false].map(|fails| {
        let path = dir.path().join(fails.to_string());
        let mut part = write::BackupWriter::begin(&path, begin()).unwrap();
        for kept in ["first", "second"] {
            part.queue(queue(kept)).unwrap();
            part.stateless_messages(1, &[message(1)]);
            part.end_queue().unwrap();
            if fails {
                // One queue fails before it has begun, and one after a frame was written.
                part.leave_out(&name, &silence).unwrap();
                part.queue(queue("lost")).unwrap();
                part.stateless_messages(1, &[message(super::format::FRAME_TARGET_BYTES as u64)]);
                part.stateless_messages(1, &[message(2)]);
                part.leave_out(&name, &silence).unwrap();
            }
        }
        part.finish().unwrap();
        std::fs::read(path).unwrap()
    });
    assert_eq!(with_failures, without);
}
