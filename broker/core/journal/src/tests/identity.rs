//! The identity of a data directory: store id, broker, cluster, format version and lock.

use std::sync::Arc;

use bellwether_log::RecordKind;
use bellwether_protocol::ids::{BrokerId, ClusterId};
use uuid::Uuid;

use super::fixture::{BROKER, Fixture, config, queue};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::format::{
    BLOCK, ENTRY_BYTES, EntryHeader, GROUP_HEADER_BYTES, GroupHeader, SegmentHeader, frame_group,
};
use crate::{Journal, JournalConfig, OpenError};

fn open(disk: &CrashDisk, broker: BrokerId) -> Result<Journal, OpenError> {
    Journal::open_on(Arc::new(disk.clone()), config(), broker).map(|(journal, _)| journal)
}

#[test]
fn an_empty_directory_gets_a_store_id_and_keeps_it() {
    let disk = CrashDisk::default();
    let minted = open(&disk, BROKER).unwrap().data_dir().id();
    assert_eq!(open(&disk.image(0), BROKER).unwrap().data_dir().id(), minted);
    assert_ne!(open(&CrashDisk::default(), BROKER).unwrap().data_dir().id(), minted);
}

#[test]
fn a_directory_of_another_broker_is_refused_naming_both() {
    let disk = CrashDisk::default();
    open(&disk, BrokerId(1)).unwrap();
    let Err(error) = open(&disk, BrokerId(7)) else { panic!("opening the journal must fail") };
    assert!(error.to_string().contains("belongs to broker 1, this is broker 7"), "{error}");
}

#[test]
fn a_directory_claimed_for_a_cluster_is_refused_to_another() {
    let disk = CrashDisk::default();
    let (ours, other) = (ClusterId(Uuid::from_u128(1)), ClusterId(Uuid::from_u128(2)));
    let dir = open(&disk, BROKER).unwrap().data_dir();
    assert_eq!(dir.cluster(), None);
    dir.claim(ours).unwrap();
    dir.claim(ours).unwrap();
    let dir = open(&disk.image(0), BROKER).unwrap().data_dir();
    assert_eq!(dir.cluster(), Some(ours));
    let error = dir.claim(other).unwrap_err().to_string();
    assert!(error.contains(&ours.to_string()) && error.contains(&other.to_string()), "{error}");
}

#[test]
fn a_directory_written_by_a_newer_version_is_refused_naming_both_formats() {
    let disk = CrashDisk::default();
    let file = disk.create("store.json").unwrap();
    let newer = br#"{"format": 9, "something": "else"}"#;
    file.write_at(&[std::io::IoSlice::new(newer)], 0).unwrap();
    let Err(error) = open(&disk, BROKER) else { panic!("opening the journal must fail") };
    assert!(error.to_string().contains("format 9"), "{error}");
    assert!(error.to_string().contains("up to 1"), "{error}");
}

/// A downgraded broker must not treat a newer version's records as corruption, because corrupt
/// replicas are discarded.
#[test]
fn a_record_of_a_newer_version_fails_startup_and_marks_nothing_corrupt() {
    let (queue, later) = (queue(1), RecordKind::NEWEST + 1);
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue);
    fixture.publish(queue, 1, "of this version");
    fixture.wait_durable(queue);
    fixture.stop();
    let disk = fixture.disk.restarted();
    let name =
        disk.list_files().unwrap().into_iter().find(|name| name.starts_with("segment")).unwrap();
    let bytes = disk.content(&name);
    let rewritten = with_record_kind(bytes, RecordKind::Enqueue as u8, later);
    disk.open(&name).unwrap().write_at(&[std::io::IoSlice::new(&rewritten)], 0).unwrap();
    let Err(error) = open(&disk, BROKER) else { panic!("opening the journal must fail") };
    assert!(matches!(error, OpenError::Newer { .. }), "{error}");
    let (error, found) = (error.to_string(), format!("in format {later}"));
    assert!(error.contains("a record of queue") && error.contains(&found), "{error}");
}

/// Changes the record kind `from` to `to` in a segment's groups, with valid checksums, as a newer
/// version would have written them.
fn with_record_kind(mut bytes: Vec<u8>, from: u8, to: u8) -> Vec<u8> {
    let nonce = SegmentHeader::decode(&bytes).unwrap().nonce;
    let mut position = BLOCK as usize;
    while let Some(group) = GroupHeader::decode(&bytes[position..], &nonce, position as u64) {
        let directory = position + GROUP_HEADER_BYTES;
        let entries: Vec<EntryHeader> = bytes[directory..][..group.directory_bytes() as usize]
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .map(|line| EntryHeader::decode(line).unwrap())
            .map(|entry| EntryHeader {
                record_kind: if entry.record_kind == from { to } else { entry.record_kind },
                ..entry
            })
            .collect();
        let (head, tail) =
            frame_group(nonce, group.position, group.synced, &entries, group.payload_bytes);
        let end = position + group.length() as usize;
        bytes[position..position + head.len()].copy_from_slice(&head);
        bytes[end - tail.len()..end].copy_from_slice(&tail);
        position = end;
        if position >= bytes.len() {
            break;
        }
    }
    bytes
}

#[test]
fn segments_without_an_identity_file_are_not_treated_as_an_empty_directory() {
    let mut fixture = Fixture::begin();
    fixture.stop();
    fixture.disk.remove("store.json").unwrap();
    assert!(matches!(open(&fixture.disk, BROKER), Err(OpenError::Damaged { .. })));
}

/// A changed digit would give the directory a different cluster id or broker id.
#[test]
fn any_single_bit_flip_in_the_identity_file_is_corrected() {
    let disk = CrashDisk::default();
    let dir = open(&disk, BROKER).unwrap().data_dir();
    dir.claim(ClusterId(Uuid::from_u128(0xabcd))).unwrap();
    let (store, cluster) = (dir.id(), dir.cluster());
    drop(dir);
    let bits = disk.content("store.json").len() as u64 * 8;
    for bit in 0..bits {
        let flipped = disk.image(0);
        flipped.flip_bit("store.json", bit);
        let dir = open(&flipped, BROKER).unwrap().data_dir();
        assert_eq!((dir.id(), dir.cluster()), (store, cluster), "bit {bit}");
        dir.repair_identity().unwrap();
        // Hexadecimal digits are case-insensitive.
        assert_eq!(
            flipped.content("store.json").to_ascii_lowercase(),
            disk.content("store.json"),
            "bit {bit}"
        );
    }
}

#[test]
fn an_identity_file_with_two_bit_flips_is_refused_with_advice() {
    let disk = CrashDisk::default();
    drop(open(&disk, BROKER).unwrap());
    let digit = disk.content("store.json").windows(11).position(|text| text == br#""broker": 1"#);
    let digit = digit.unwrap() as u64 + 10;
    disk.flip_bit("store.json", digit * 8 + 1);
    disk.flip_bit("store.json", digit * 8 + 2);
    let Err(error) = open(&disk, BROKER) else { panic!("opening the journal must fail") };
    assert!(error.to_string().contains("start with an empty one"), "{error}");
}

#[test]
fn a_read_only_directory_is_refused() {
    let mut fixture = Fixture::begin();
    fixture.stop();
    fixture.disk.make_read_only();
    assert!(matches!(open(&fixture.disk, BROKER), Err(OpenError::ReadOnly { .. })));
}

#[test]
fn a_directory_in_use_is_refused_naming_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let config = JournalConfig::new(dir.path());
    let (journal, _) = Journal::open(config.clone(), BROKER).unwrap();
    let Err(error) = Journal::open(config.clone(), BROKER) else {
        panic!("opening the journal must fail")
    };
    let holder = format!("process {}", std::process::id());
    assert!(error.to_string().contains(&holder), "{error}");
    drop(journal);
    Journal::open(config, BROKER).unwrap();
}

#[test]
fn an_invalid_config_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let config = JournalConfig { segment_bytes: 1024, ..JournalConfig::new(dir.path()) };
    assert!(matches!(Journal::open(config, BROKER), Err(OpenError::Config(_))));
}
