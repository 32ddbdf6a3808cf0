//! Cold segments: long-lived messages are copied once, however busy the other logs are. The random
//! workload of the crash tests also writes them.

use std::io::IoSlice;
use std::sync::atomic::Ordering::Relaxed;

use super::compaction::{churn, stream, tight};
use super::fixture::{Fixture, config, queue, range};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::format::{COLD_FORMAT, SegmentHeader};
use crate::{JournalConfig, LogCondition};

const BODY_BYTES: u64 = 1000;

fn body(number: u64) -> String {
    format!("{number:-<width$}", width = BODY_BYTES as usize)
}

/// A journal in which a stream's messages are about 2 % of what is written.
pub fn stream_beside_a_busy_queue(config: JournalConfig, messages: u64) -> Fixture {
    let mut fixture = Fixture::on(CrashDisk::default(), config);
    fixture.logs.create(queue(1));
    fixture.logs.create(stream());
    for number in 0..messages {
        fixture.publish(stream(), 1, &body(number));
        fixture.wait_durable(stream());
        churn(&mut fixture, queue(1), &[(stream(), vec![range(0, number + 1)])], 40);
    }
    fixture
}

pub fn cold_segments(disk: &CrashDisk) -> Vec<String> {
    let is_cold = |name: &String| {
        let header = SegmentHeader::decode(&disk.content(name));
        name.starts_with("segment") && header.is_some_and(|header| header.format == COLD_FORMAT)
    };
    disk.list_files().unwrap().into_iter().filter(is_cold).collect()
}

fn assert_holds(fixture: &Fixture, messages: u64) {
    let expected: Vec<_> = (0..messages).map(body).collect();
    assert_eq!(fixture.bodies(stream(), range(0, messages)), expected);
}

#[test]
fn long_lived_messages_are_copied_once() {
    const MESSAGES: u64 = 150;
    let fixture = stream_beside_a_busy_queue(tight(), MESSAGES);
    let copied = fixture.metrics().moved_bytes.load(Relaxed);
    assert!(copied < MESSAGES * BODY_BYTES * 3 / 2, "{copied} bytes were copied");
    assert!(cold_segments(&fixture.disk).len() > 1, "the first cold segment was never filled");
    assert_holds(&fixture, MESSAGES);
    assert_holds(&fixture.restart(), MESSAGES);
}

/// G12: only the newest cold segment can have a torn write. In any other, zeros are lost messages.
#[test]
fn end_of_an_older_cold_segment_is_never_treated_as_a_torn_write() {
    let mut fixture = stream_beside_a_busy_queue(tight(), 80);
    fixture.stop();
    let disk = fixture.disk.restarted();
    super::corruption::remove_manifest(&disk);
    let oldest = cold_segments(&disk).into_iter().min().unwrap();
    disk.remove(&oldest.replace("segment", "index")).unwrap();
    let end = disk.content(&oldest).len() as u64;
    disk.open(&oldest).unwrap().write_at(&[IoSlice::new(&[0; 4096])], end - 4096).unwrap();
    let fixture = Fixture::on(disk, config());
    let log = fixture.recovered.iter().find(|log| log.queue == stream()).unwrap();
    assert!(matches!(log.condition, LogCondition::Corrupt(_)), "{:?}", log.condition);
}

#[test]
fn stored_directory_with_a_cold_segment_opens() {
    let disk = CrashDisk::default();
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/segment-format-2");
    for file in std::fs::read_dir(stored).unwrap().map(Result::unwrap) {
        let content = std::fs::read(file.path()).unwrap();
        let created = disk.create(file.file_name().to_str().unwrap()).unwrap();
        created.write_at(&[IoSlice::new(&content)], 0).unwrap();
    }
    assert_eq!(cold_segments(&disk).len(), 1);
    assert_eq!(Fixture::on(disk, config()).bodies(queue(50), range(0, 3)), [0, 1, 2].map(body));
}
