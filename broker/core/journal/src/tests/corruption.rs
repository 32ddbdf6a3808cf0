//! Corruption of synced data is detected, distinguished from a torn write, and confined to the
//! affected log.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bellwether_protocol::ids::{Offset, StoreId};

use super::failed_sync::is_marked;
use super::fixture::{BROKER, Fixture, config, message, queue, range, store};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::format::GROUP_HEADER_BYTES;
use crate::manifest::{FILE_NAMES, SENTINEL_NAME};
use crate::scrub::Scrubber;
use crate::{Journal, JournalConfig, LogCondition, ReadError, RecoveredLog};

pub(super) fn condition(recovered: &[RecoveredLog], number: u8) -> &LogCondition {
    let log = recovered.iter().find(|log| log.queue == queue(number));
    &log.expect("a corrupt log must still be recovered").condition
}

/// A stopped journal with two queues of three durable messages each. Queue 2 wrote last.
fn written() -> Fixture {
    let mut fixture = Fixture::begin();
    for number in [1, 2] {
        fixture.logs.create(queue(number));
    }
    for round in 0..3 {
        for number in [1, 2] {
            fixture.publish(queue(number), 1, &format!("body {round} of {number}"));
            fixture.wait_durable(queue(number));
        }
    }
    fixture.stop();
    fixture
}

/// The file name and byte position of `text` on the disk.
pub(super) fn find(disk: &CrashDisk, text: &str) -> (String, u64) {
    for name in disk.list_files().unwrap() {
        let content = disk.content(&name);
        let at = content.windows(text.len()).position(|window| window == text.as_bytes());
        if let Some(at) = at {
            return (name, at as u64);
        }
    }
    panic!("{text:?} is not on the disk");
}

/// Makes the directory look as an older release leaves it.
pub(super) fn remove_manifest(disk: &CrashDisk) {
    for name in FILE_NAMES.into_iter().chain([SENTINEL_NAME]) {
        disk.remove(name).unwrap();
    }
}

/// Corrupts the header and the trailer of the one-block group that contains byte `at`, so that
/// recovery cannot tell whose entries the group held. Also removes the manifest, which could tell.
fn corrupt_header_and_trailer(disk: &CrashDisk, name: &str, at: u64) {
    remove_manifest(disk);
    let group = at / 512 * 512;
    disk.flip_bit(name, group * 8 + 77);
    disk.flip_bit(name, (group + 512 - 30) * 8);
}

#[test]
fn a_bit_flip_in_a_batch_marks_only_its_own_log_corrupt() {
    for round in 0..3 {
        let disk = written().disk.restarted();
        let (name, at) = find(&disk, &format!("body {round} of 2"));
        disk.flip_bit(&name, at * 8 + 3);
        let fixture = Fixture::on(disk, config());
        assert!(
            matches!(condition(&fixture.recovered, 2), LogCondition::Corrupt(_)),
            "round {round}"
        );
        assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
        let bodies = fixture.bodies(queue(1), range(0, 3));
        assert_eq!(bodies, ["body 0 of 1", "body 1 of 1", "body 2 of 1"]);
    }
}

/// No log is affected, and the segment may be compacted before the scrubber reaches it. Recovery
/// must count the corruption, or nothing would report the bad disk (G12).
#[test]
fn recovery_counts_corrupt_data_that_no_log_needs() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    fixture.publish(queue(1), 1, "of a deleted queue");
    fixture.wait_durable(queue(1));
    fixture.logs.remove(queue(1));
    fixture.logs.create(queue(2));
    fixture.publish(queue(2), 1, "behind the drop");
    fixture.wait_durable(queue(2));
    fixture.stop();
    let disk = fixture.disk.restarted();
    let (name, at) = find(&disk, "of a deleted queue");
    disk.flip_bit(&name, at * 8);
    let (journal, recovered) = Journal::open_on(Arc::new(disk), config(), BROKER).unwrap();
    assert!(recovered.iter().all(|log| log.condition == LogCondition::Ok));
    assert_eq!(journal.metrics().damage_found.load(Relaxed), 1);
}

/// The broker is killed right after it reports a sync. If corruption of the newest message passed
/// as a torn write, recovery would silently truncate the log.
#[test]
fn data_reported_durable_is_never_treated_as_a_torn_write() {
    let disk = CrashDisk::default();
    let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config(), BROKER).unwrap();
    let now = Instant::now();
    let (mut logs, mut steps) = journal.start_stepped(1, |_| 0, |_| {}, now).unwrap();
    logs[0].create(queue(1));
    logs[0].append(message(queue(1), 1, 0, "told of"));
    logs[0].flush();
    assert!(steps.begin_sync(now));
    steps.finish_sync();
    logs[0].poll_events();
    assert_eq!(logs[0].durable(queue(1)), Offset(1));
    let killed = disk.restarted();
    let (name, at) = find(&killed, "told of");
    killed.flip_bit(&name, at * 8);
    let fixture = Fixture::on(killed, config());
    assert!(matches!(condition(&fixture.recovered, 1), LogCondition::Corrupt(_)));
}

#[test]
fn a_log_stays_corrupt_until_a_snapshot_replaces_it() {
    let disk = written().disk.restarted();
    let (name, at) = find(&disk, "body 1 of 2");
    disk.flip_bit(&name, at * 8);
    let mut fixture = Fixture::on(disk, config()).restart();
    assert!(matches!(condition(&fixture.recovered, 2), LogCondition::Corrupt(_)));
    rebuild_from_snapshot(&mut fixture, 2);
    assert_eq!(fixture.logs.condition(queue(2)), Some(&LogCondition::Ok));
    let fixture = fixture.restart();
    assert_eq!(condition(&fixture.recovered, 2), &LogCondition::Ok);
    assert_eq!(fixture.recovered[1].checkpoint.as_ref().unwrap().state, "whole");
    // The rebuilt replica has a new store id, so the corrupt one's durability reports do not apply
    // to it.
    assert_eq!(fixture.recovered[1].store, store());
    assert_ne!(fixture.recovered[0].store, store());
}

pub(super) fn rebuild_from_snapshot(fixture: &mut Fixture, number: u8) {
    let at = bellwether_protocol::ids::Offset(3);
    let state = bytes::Bytes::from_static(b"whole");
    fixture.logs.stage_snapshot(queue(number), store(), at, at, Default::default(), state);
    fixture.logs.commit_snapshot(queue(number));
    fixture.until("the snapshot", |_, one| matches!(one, crate::JournalEvent::Installed { .. }));
}

#[test]
fn no_single_bit_flip_silently_shortens_a_log() {
    let intact = written();
    let name = "segment-00000000";
    let content = intact.disk.restarted().content(name);
    let used = content.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    for bit in (512 * 8..used * 8).step_by(37) {
        let disk = intact.disk.restarted();
        disk.flip_bit(name, bit);
        let fixture = Fixture::on(disk, config());
        for number in [1, 2] {
            if condition(&fixture.recovered, number) == &LogCondition::Ok {
                let bodies = fixture.bodies(queue(number), range(0, 3));
                let expected: Vec<_> =
                    (0..3).map(|round| format!("body {round} of {number}")).collect();
                assert_eq!(bodies, expected, "bit {bit}");
            }
        }
    }
}

#[test]
fn a_group_with_a_corrupt_header_is_recovered_from_its_trailer() {
    let disk = written().disk.restarted();
    let (name, at) = find(&disk, "body 1 of 2");
    // The group header is at the start of the block, one directory entry before the batch.
    let header = at / 512 * 512;
    assert!(at - header > GROUP_HEADER_BYTES as u64);
    disk.flip_bit(&name, header * 8 + 77);
    let fixture = Fixture::on(disk, config());
    assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
    let bodies = fixture.bodies(queue(2), range(0, 3));
    assert_eq!(bodies, ["body 0 of 2", "body 1 of 2", "body 2 of 2"]);
}

#[test]
fn every_log_without_a_later_append_is_corrupt_when_the_owner_of_lost_data_is_unknown() {
    let disk = written().disk.restarted();
    let (name, at) = find(&disk, "body 2 of 2");
    corrupt_header_and_trailer(&disk, &name, at);
    let mut fixture = Fixture::on(disk, config());
    for number in [1, 2] {
        assert!(matches!(condition(&fixture.recovered, number), LogCondition::Corrupt(_)));
    }
    assert!(
        fixture.disk.list_files().unwrap().contains(&name),
        "the corrupt segment must be kept as evidence"
    );
    // Once rebuilt, the logs must not be marked corrupt again at every later startup.
    rebuild_from_snapshot(&mut fixture, 1);
    rebuild_from_snapshot(&mut fixture, 2);
    fixture.eventually("the corrupt segment is freed", |disk| {
        !disk.list_files().unwrap().contains(&name)
    });
    let fixture = fixture.restart();
    for number in [1, 2] {
        assert_eq!(condition(&fixture.recovered, number), &LogCondition::Ok);
    }
}

/// The only group that names a queue is unreadable, so its log vanishes without a trace. Under the
/// store id that reported the message durable, a recreated empty log could win an election (G1).
#[test]
fn losing_a_log_without_a_trace_changes_the_store_id() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    fixture.publish(queue(1), 1, "the only one");
    fixture.wait_durable(queue(1));
    let store_before = store_of(&fixture.disk.restarted());
    fixture.logs.create(queue(2));
    fixture.publish(queue(2), 1, "behind it");
    fixture.wait_durable(queue(2));
    fixture.stop();

    let disk = fixture.disk.restarted();
    let (name, at) = find(&disk, "the only one");
    corrupt_header_and_trailer(&disk, &name, at);
    let fixture = Fixture::on(disk.clone(), config());
    assert!(
        fixture.recovered.iter().all(|log| log.queue != queue(1)),
        "queue 1 must not be recovered"
    );
    assert_eq!(condition(&fixture.recovered, 2), &LogCondition::Ok);
    drop(fixture);
    assert_ne!(store_of(&disk), store_before, "the store id must change, as after a disk loss");
}

/// The missing segment held the end of a log that was later truncated, and no later record reveals
/// the gap. If the log passed as valid, appends to it would never become durable.
#[test]
fn a_log_that_ends_below_its_truncation_point_is_marked_corrupt() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    fixture.publish(queue(1), 1, "first");
    fixture.wait_durable(queue(1));
    let mut fixture = fixture.restart();
    fixture.publish(queue(1), 1, "gone");
    fixture.publish(queue(1), 1, "cut");
    fixture.wait_durable(queue(1));
    let (gone, _) = find(&fixture.disk, "gone");
    let mut fixture = fixture.restart();
    fixture.logs.truncate(queue(1), Offset(2));
    fixture.logs.create(queue(2));
    fixture.publish(queue(2), 1, "behind");
    fixture.wait_durable(queue(2));
    fixture.stop();
    let disk = fixture.disk.restarted();
    disk.remove(&gone).unwrap();
    let fixture = Fixture::on(disk, config());
    let LogCondition::Corrupt(what) = condition(&fixture.recovered, 1) else {
        panic!("the log lacks a record and must be marked corrupt")
    };
    assert_eq!(what, "records from 1 are missing below 2, where the log was truncated");
    assert_eq!(condition(&fixture.recovered, 2), &LogCondition::Ok);
}

/// Opens the data directory and returns its store id.
fn store_of(disk: &CrashDisk) -> StoreId {
    let opened = Journal::open_on(Arc::new(disk.clone()), config(), BROKER);
    opened.expect("the journal opens").0.data_dir().id()
}

#[test]
fn a_store_with_a_new_id_keeps_its_segments_and_changes_id_only_once() {
    let disk = written().disk.restarted();
    let (name, at) = find(&disk, "body 1 of 2");
    corrupt_header_and_trailer(&disk, &name, at);
    let first = store_of(&disk);
    // The corrupt segment is still there, and carries the previous store id.
    for _ in 0..3 {
        assert_eq!(store_of(&disk), first);
    }
    let header = disk.content(&name)[..512].to_vec();
    let mut fixture = Fixture::on(disk, JournalConfig { scrub_bytes_per_second: 1, ..config() });
    // The scrubber accepts other data written under the previous store id, and keeps that id when
    // it repairs the segment header.
    let scrub = RefCell::new(fixture.scrub());
    // Recovery has already counted the corrupt group once.
    scrub_finds(&mut fixture, &scrub, 2);
    fixture.disk.flip_bit(&name, 300 * 8);
    scrub_finds(&mut fixture, &scrub, 3);
    fixture.eventually("the header is rewritten", |disk| disk.content(&name)[..512] == header);
    fixture.stop();
    assert_eq!(store_of(&fixture.disk), first);
    let mut fixture = Fixture::on(fixture.disk.restarted(), config());
    rebuild_from_snapshot(&mut fixture, 1);
    rebuild_from_snapshot(&mut fixture, 2);
    fixture.publish(queue(1), 1, "more");
    fixture.wait_durable(queue(1));
    fixture.eventually("the corrupt segment is freed", |disk| {
        !disk.list_files().unwrap().contains(&name)
    });
    let fixture = fixture.restart();
    assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
    assert_eq!(store_of(&fixture.disk), first);
}

/// Scrubs until the corruption counter reaches `places`, then once more to check that it stays
/// there.
fn scrub_finds(fixture: &mut Fixture, scrub: &RefCell<Scrubber>, places: u64) {
    let metrics = fixture.metrics();
    let found = || {
        assert!(scrub.borrow_mut().run_pass(&mut |_| true));
        metrics.damage_found.load(Relaxed)
    };
    fixture.eventually("the corruption is detected", |_| found() >= places);
    assert_eq!(found(), places);
}

/// Otherwise one bit would cost every log of the store, including last replicas (G1).
#[test]
fn a_bit_flip_in_a_segment_header_loses_nothing() {
    let (intact, name) = (written(), "segment-00000000");
    let store = store_of(&intact.disk.restarted());
    for bit in 0..56 * 8 {
        let disk = intact.disk.restarted();
        disk.flip_bit(name, bit);
        let (journal, logs) = Journal::open_on(Arc::new(disk), config(), BROKER).unwrap();
        assert_eq!(journal.data_dir().id(), store, "bit {bit}");
        let found: Vec<_> = logs.iter().map(|log| (&log.condition, log.end)).collect();
        assert_eq!(found, [(&LogCondition::Ok, Offset(3)); 2], "bit {bit}");
    }
    let disk = intact.disk.restarted();
    disk.flip_bit(name, 20 * 8);
    let mut fixture = Fixture::on(disk, JournalConfig { scrub_bytes_per_second: 1, ..config() });
    assert_eq!(fixture.metrics().damage_found.load(Relaxed), 1, "recovery counts the bit flip");
    let scrub = RefCell::new(fixture.scrub());
    scrub_finds(&mut fixture, &scrub, 2);
}

/// One queue has no other replica, so the corrupt segment is kept. Later startups must not
/// invalidate what has been confirmed since (G1).
#[test]
fn lost_data_of_unknown_owner_does_not_affect_logs_created_later() {
    let disk = written().disk.restarted();
    let (name, at) = find(&disk, "body 1 of 2");
    corrupt_header_and_trailer(&disk, &name, at);
    let mut fixture = Fixture::on(disk, config());
    rebuild_from_snapshot(&mut fixture, 1);
    fixture.logs.create(queue(3));
    for body in ["declared since", "behind it"] {
        fixture.publish(queue(3), 1, body);
        fixture.wait_durable(queue(3));
    }
    fixture.stop();
    let valid = |fixture: Fixture| {
        [1, 2, 3].map(|number| condition(&fixture.recovered, number) == &LogCondition::Ok)
    };
    assert_eq!(valid(Fixture::on(fixture.disk.restarted(), config())), [true, false, true]);

    let disk = fixture.disk.restarted();
    let (name, at) = find(&disk, "behind it");
    corrupt_header_and_trailer(&disk, &name, at);
    assert_eq!(
        valid(Fixture::on(disk.restarted(), config())),
        [false; 3],
        "later corruption may belong to any of the logs"
    );
    assert_eq!(valid(Fixture::on(disk, config()).restart()), [false; 3]);
}

/// A segment without a valid header has no readable store id. If it counted as the current store's,
/// every startup would assign another id.
#[test]
fn a_corrupt_segment_header_changes_the_store_id_only_once() {
    let disk = written().disk.restarted();
    remove_manifest(&disk);
    let before = store_of(&disk.restarted());
    disk.flip_bit("segment-00000000", 20 * 8);
    disk.flip_bit("segment-00000000", 21 * 8);
    let first = store_of(&disk);
    assert_ne!(first, before);
    for _ in 0..3 {
        assert_eq!(store_of(&disk), first);
    }
}

/// Writes two short messages of queue 1 around one of queue 2 that spans several pages. Also
/// returns the location of the long message.
fn written_around_a_long_one() -> (Fixture, (String, u64)) {
    let mut fixture = Fixture::begin();
    let long = "long ".repeat(2000);
    for (number, body) in [(1, "first"), (2, &long), (1, "second")] {
        if !fixture.logs.contains(queue(number)) {
            fixture.logs.create(queue(number));
        }
        fixture.publish(queue(number), 1, body);
        fixture.wait_durable(queue(number));
    }
    let place = find(&fixture.disk, "long long");
    (fixture, place)
}

/// A read also covers the bytes between two messages. A bad sector there belongs to another queue
/// and must not cost a valid replica.
#[test]
fn an_unreadable_sector_does_not_affect_neighbouring_messages() {
    let (fixture, (name, at)) = written_around_a_long_one();
    let fixture = fixture.restart();
    fixture.disk.make_unreadable(&name, at + 5000);
    assert_eq!(fixture.bodies(queue(1), range(0, 2)), ["first", "second"]);
    let crate::ReadResult::OnDisk(request) = fixture.logs.read(queue(2), Offset(0), 100) else {
        panic!("expected a read from the disk");
    };
    assert!(matches!(request.run(), Err(ReadError::Damaged { .. })));
}

/// The broker must still start.
#[test]
fn an_unreadable_sector_at_startup_marks_only_its_own_log_corrupt() {
    let (mut fixture, (name, at)) = written_around_a_long_one();
    fixture.stop();
    let disk = fixture.disk.restarted();
    disk.make_unreadable(&name, at + 5000);
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 2), LogCondition::Corrupt(_)));
    assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
    assert_eq!(fixture.bodies(queue(1), range(0, 2)), ["first", "second"]);
}

/// After a power loss, the sector with the newest message is unreadable. Truncating it as a torn
/// write would leave a log that passes as valid but lacks the message (G1).
#[test]
fn an_unreadable_sector_is_not_treated_as_a_torn_write() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    for body in ["long ".repeat(2000), "the newest".to_owned()] {
        fixture.publish(queue(1), 1, &body);
        fixture.wait_durable(queue(1));
    }
    let disk = fixture.disk.image(0);
    let (name, at) = find(&disk, "the newest");
    disk.make_unreadable(&name, at);
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 1), LogCondition::Corrupt(_)));
}

#[test]
fn a_corrupt_batch_in_a_sealed_segment_is_detected_on_read() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..200 {
        fixture.publish(orders, 1, &format!("number {number} {}", "x".repeat(500)));
        fixture.wait_durable(orders);
    }
    fixture.stop();
    let disk = fixture.disk.restarted();
    let (name, at) = find(&disk, "number 3 ");
    disk.flip_bit(&name, at * 8);
    let fixture = Fixture::on(disk, config());
    let crate::ReadResult::OnDisk(request) =
        fixture.logs.read(orders, bellwether_protocol::ids::Offset(3), 100)
    else {
        panic!("expected a read from the disk");
    };
    assert!(matches!(request.run(), Err(ReadError::Damaged { .. })));
}

/// Like [`written`], then restarts, applies `action` (to queue 2), and appends one more message to
/// queue 1.
pub(super) fn written_and(action: impl FnOnce(&mut Fixture)) -> Fixture {
    let mut fixture = written().restart();
    action(&mut fixture);
    fixture.publish(queue(1), 1, "behind it");
    fixture.wait_durable(queue(1));
    fixture.stop();
    fixture
}

/// Flips a bit in the payload of the last layout record that [`written_and`] wrote.
fn corrupt_last_layout(disk: &CrashDisk) {
    let (name, _) = find(disk, "behind it");
    let content = disk.content(&name);
    let is_layout = |block: &[u8]| block.starts_with(b"BWgr") && block[64] == 3;
    let group =
        content.chunks(512).rposition(is_layout).expect("a layout record is on the disk") * 512;
    let entries = u64::from(crate::format::u32_at(&content, group + 44));
    disk.flip_bit(&name, (group as u64 + 64 + entries * 56 + 6) * 8);
}

/// A deleted queue's log cannot be rebuilt. It would pin the corrupt segment, which would mark
/// every log corrupt at every startup (G8, G10).
#[test]
fn lost_data_of_unknown_owner_does_not_resurrect_a_removed_log() {
    let disk = written_and(|fixture| fixture.logs.remove(queue(2))).disk.restarted();
    let (name, at) = find(&disk, "body 1 of 1");
    disk.remove(&name.replace("segment", "index")).unwrap();
    corrupt_header_and_trailer(&disk, &name, at);
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 1), LogCondition::Corrupt(_)));
    assert!(!fixture.logs.contains(queue(2)));
}

/// As above, but compaction has freed all metadata records of the removed log. One of its batches
/// remains in a segment that another log needs.
#[test]
fn lost_data_of_unknown_owner_does_not_resurrect_a_log_whose_tombstone_was_freed() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(2));
    fixture.publish(queue(2), 1, "beside its shape");
    fixture.wait_durable(queue(2));
    let mut fixture = fixture.restart();
    fixture.logs.create(queue(1));
    for (number, body) in [(2, "left over"), (1, "struck"), (1, "behind it")] {
        fixture.publish(queue(number), 1, body);
        fixture.wait_durable(queue(number));
    }
    fixture.stop();
    let disk = fixture.disk.restarted();
    disk.remove(&find(&disk, "beside its shape").0).unwrap();
    let (name, at) = find(&disk, "struck");
    corrupt_header_and_trailer(&disk, &name, at);
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 1), LogCondition::Corrupt(_)));
    assert!(!fixture.logs.contains(queue(2)));
}

/// Guarantee G8.
#[test]
fn a_corrupt_tombstone_does_not_resurrect_its_log_at_startup() {
    for is_indexed in [false, true] {
        let mut fixture = written_and(|fixture| fixture.logs.remove(queue(2)));
        if is_indexed {
            fixture = fixture.restart();
            fixture.stop();
        }
        let disk = fixture.disk.restarted();
        remove_manifest(&disk);
        corrupt_last_layout(&disk);
        let fixture = Fixture::on(disk, config());
        assert!(!fixture.logs.contains(queue(2)), "indexed: {is_indexed}");
        assert!(!fixture.restart().logs.contains(queue(2)));
    }
}

/// A follower truncates its log and appends a confirmed message. Then a bit flips in the layout
/// record of the truncation. By the previous layout the log looks intact, but it has the truncated
/// tail, lacks the message, and could become leader (G1).
#[test]
fn a_log_with_a_corrupt_truncation_record_is_marked_corrupt() {
    let written = written_and(|fixture| {
        fixture.logs.truncate(queue(2), Offset(2));
        fixture.publish(queue(2), 2, "confirmed");
        fixture.wait_durable(queue(2));
    });
    let disk = written.disk.restarted();
    corrupt_last_layout(&disk);
    let fixture = Fixture::on(disk, config());
    assert!(matches!(condition(&fixture.recovered, 2), LogCondition::Corrupt(_)));
    assert_eq!(condition(&fixture.recovered, 1), &LogCondition::Ok);
}

/// The tombstone must get a higher version than the corrupt layout record (G8).
#[test]
fn a_log_removed_after_its_layout_was_corrupted_stays_removed() {
    let disk =
        written_and(|fixture| _ = fixture.logs.truncate(queue(2), Offset(2))).disk.restarted();
    corrupt_last_layout(&disk);
    let (name, at) = find(&disk, "behind it");
    disk.flip_bit(&name, at * 8);
    let mut fixture = Fixture::on(disk, config());
    fixture.logs.remove(queue(2));
    fixture.logs.flush();
    assert!(!fixture.restart().logs.contains(queue(2)));
}

/// The next startup could read data from the page cache that never reached the disk, and report it
/// durable (G1).
#[test]
fn a_failed_sync_during_startup_marks_the_directory_failed() {
    for others in 0..8 {
        let disk = written().disk.restarted();
        disk.fail_sync_after(others);
        assert!(Fixture::try_on(disk.clone(), config()).is_err());
        assert!(is_marked(&disk), "after {others} successful syncs");
    }
}
