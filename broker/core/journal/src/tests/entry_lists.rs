//! The limit on the memory of an open segment's entry list.

use super::cold::{cold_segments, stream_beside_a_busy_queue};
use super::compaction::{stream, tight};
use super::fixture::{Fixture, config, message, queue, range};
use super::steps::{begin_with, round};
use crate::JournalConfig;
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::recovery::scan::ScannedEntry;

/// Writes groups of ten tiny batches, which must cause no compaction and survive a power loss.
/// Returns the number of segments that they took.
fn segments_for(groups: u64, limited: JournalConfig) -> usize {
    let disk = CrashDisk::default();
    disk.set_capacity(Some(1 << 30));
    let (mut logs, mut steps) = begin_with(&disk, limited);
    logs.create(queue(1));
    for group in 0..groups {
        for base in group * 10..(group + 1) * 10 {
            logs.append(message(queue(1), 1, base, "x"));
        }
        assert!(round(&mut logs, &mut steps).is_none(), "a live segment is being compacted");
    }
    let restarted = Fixture::on(disk.image(0), config());
    assert_eq!(restarted.read(queue(1), 0).len() as u64, groups * 10);
    disk.list_files().unwrap().iter().filter(|name| name.starts_with("segment")).count()
}

#[test]
fn a_segment_is_sealed_when_its_list_reaches_the_limit() {
    let entry_list_bytes_max = 100 * size_of::<ScannedEntry>() as u64;
    assert_eq!(segments_for(45, JournalConfig { entry_list_bytes_max, ..config() }), 5);
}

#[test]
fn sealing_early_leaves_no_small_segments_to_compact() {
    let segments = segments_for(200, JournalConfig { entry_list_bytes_max: 0, ..config() });
    assert!(segments > 20, "{segments} segments");
}

#[test]
fn a_low_disk_keeps_its_reserve() {
    let low = JournalConfig { entry_list_bytes_max: 0, disk_low_bytes: 1 << 30, ..config() };
    assert_eq!(segments_for(15, low), 1);
}

#[test]
fn cold_segments_are_sealed_too_and_disk_usage_stays_bounded() {
    let limited = JournalConfig { entry_list_bytes_max: 0, ..tight() };
    let mut fixture = stream_beside_a_busy_queue(limited, 40);
    fixture.stop();
    assert!(cold_segments(&fixture.disk).len() > 1, "the first cold segment was never sealed");
    assert!(fixture.disk.used() < 800 * 1024, "{} bytes on the disk", fixture.disk.used());
    assert_eq!(fixture.restart().bodies(stream(), range(0, 40)).len(), 40);
}
