//! Corruption that would roll a log back: the remainder is valid, but older than what was reported
//! durable.

use std::io::IoSlice;

use super::corruption::{condition, find, rebuild_from_snapshot, remove_manifest, written_and};
use super::fixture::{Fixture, config, queue};
use crate::LogCondition;
use crate::disk::Disk;

/// A follower installs a snapshot and appends a confirmed message. Then a bit flips in the
/// snapshot's checkpoint. The previous log is intact, but it lacks the message and could become
/// leader (G1).
#[test]
fn a_log_with_a_corrupt_snapshot_is_marked_corrupt() {
    let written = written_and(|fixture| {
        rebuild_from_snapshot(fixture, 2);
        fixture.publish(queue(2), 1, "confirmed");
        fixture.wait_durable(queue(2));
    });
    let disk = written.disk.restarted();
    let (name, at) = find(&disk, "whole");
    disk.flip_bit(&name, at * 8);
    let fixture = Fixture::on(disk, config());
    let found = condition(&fixture.recovered, 2);
    assert!(matches!(found, LogCondition::Corrupt(_)), "the log of queue 2 is {found:?}");
    assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
}

/// A sealed segment has no index file and reads as zeros from a quiet queue's newest message
/// onwards. Treating that as a torn write would leave a log that passes as valid but lacks the
/// message (G1).
#[test]
fn the_end_of_a_sealed_segment_is_never_treated_as_a_torn_write() {
    let disk = written_and(|_| {}).disk.restarted();
    remove_manifest(&disk);
    let (name, at) = find(&disk, "body 2 of 2");
    disk.remove(&name.replace("segment", "index")).unwrap();
    let group = at / 512 * 512;
    let zeros = vec![0; disk.content(&name).len() - group as usize];
    disk.open(&name).unwrap().write_at(&[IoSlice::new(&zeros)], group).unwrap();
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 2), LogCondition::Corrupt(_)));
}
