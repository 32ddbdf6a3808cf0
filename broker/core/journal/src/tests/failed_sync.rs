//! A restart after a failed sync, while the page cache still holds what the disk lacks (G1, G10).

use std::io::IoSlice;

use bellwether_protocol::ids::Offset;

use super::corruption::find;
use super::fixture::{Fixture, config, queue, range};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::{JournalEvent, LogCondition, OpenError};

/// A disk with one confirmed message, and another one that only the page cache has.
fn failed() -> CrashDisk {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    fixture.publish(queue(1), 1, "confirmed");
    fixture.wait_durable(queue(1));
    // The restart leaves the manifest with nothing to sync.
    let mut fixture = fixture.restart();
    fixture.disk.fail_next_sync_dropping_pages();
    fixture.publish(queue(1), 1, "dropped");
    fixture.until("the failure", |_, one| matches!(one, JournalEvent::Failed(_)));
    fixture.stop();
    fixture.disk.clone()
}

pub(super) fn is_marked(disk: &CrashDisk) -> bool {
    disk.restarted().open("failed").is_ok()
}

#[test]
fn a_restart_keeps_only_what_is_on_the_disk_and_continues_in_a_new_segment() {
    // A failing disk may not take the marker either.
    for (has_marker, is_full) in [(true, false), (true, true), (false, false)] {
        let disk = failed();
        let (old, _) = find(&disk, "dropped");
        if !has_marker {
            disk.remove("failed").unwrap();
        }
        disk.set_capacity(is_full.then(|| disk.used()));
        let mut fixture = Fixture::on(disk.clone(), config());
        assert_eq!(fixture.recovered[0].condition, LogCondition::Ok);
        assert_eq!(fixture.logs.durable(queue(1)), Offset(1));
        assert!(!is_marked(&disk));
        fixture.publish(queue(1), 1, "later");
        fixture.wait_durable(queue(1));
        assert!(find(&disk, "later").0 > old);
        let after_power_loss = Fixture::on(disk.image(0), config());
        assert_eq!(after_power_loss.bodies(queue(1), range(0, 2)), ["confirmed", "later"]);
    }
}

#[test]
fn a_disk_that_keeps_failing_stays_out_until_a_start_succeeds() {
    for others in 0.. {
        let disk = failed();
        disk.fail_sync_after(others);
        match Fixture::try_on(disk.clone(), config()) {
            Ok(_) => return assert!(others > 5, "only {others} syncs"),
            Err(error) if others == 0 => assert!(matches!(error, OpenError::SyncFailed { .. })),
            Err(_) => {}
        }
        assert!(is_marked(&disk), "after {others} syncs");
        assert_eq!(Fixture::on(disk, config()).bodies(queue(1), range(0, 1)), ["confirmed"]);
    }
}

/// An older release has marked the directory, and has left no manifest.
#[test]
fn a_marked_directory_is_verified_in_full_instead_of_trusting_its_index_files() {
    let mut fixture = Fixture::on(failed(), config());
    fixture.publish(queue(1), 1, "later");
    fixture.wait_durable(queue(1));
    fixture.stop();
    let disk = fixture.disk.restarted();
    super::corruption::remove_manifest(&disk);
    let (name, at) = find(&disk, "confirmed");
    disk.flip_bit(&name, at * 8);
    assert_eq!(Fixture::on(disk.restarted(), config()).recovered[0].condition, LogCondition::Ok);
    disk.create("failed").unwrap().write_at(&[IoSlice::new(b"I/O error")], 0).unwrap();
    assert_ne!(Fixture::on(disk, config()).recovered[0].condition, LogCondition::Ok);
}
