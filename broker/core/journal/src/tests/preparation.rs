//! Segment preparation: its limits, and crashes and failures in the middle of it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::Offset;

use super::fixture::{BROKER, Fixture, TIMEOUT, config, message, queue};
use crate::disk::Disk;
use crate::disk::crash::{CrashDisk, CrashMode};
use crate::{Journal, JournalConfig, LogCondition, Logs, SteppedJournal};

const SEGMENT: u64 = 64 * 1024;

/// Settings that prepare `files` segment files.
fn preparing(files: u64) -> JournalConfig {
    JournalConfig { prepare_bytes: files * SEGMENT, disk_warn_bytes: 0, ..config() }
}

struct Stepped {
    logs: Logs,
    steps: SteppedJournal,
}

impl Stepped {
    fn start(disk: &CrashDisk, config: JournalConfig) -> Stepped {
        let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config, BROKER).unwrap();
        let (mut logs, steps) = journal.start_stepped(1, |_| 0, |_| {}, Instant::now()).unwrap();
        let mut logs = logs.remove(0);
        if !logs.contains(queue(1)) {
            logs.create(queue(1));
        }
        Stepped { logs, steps }
    }

    /// Appends and syncs a message of 7 KiB, and returns the durable end of the log.
    fn publish(&mut self) -> Offset {
        let base = self.logs.end(queue(1)).0;
        self.logs.append(message(queue(1), 1, base, &"x".repeat(7 * 1024)));
        self.logs.flush();
        self.steps.begin_sync(Instant::now());
        self.steps.finish_sync();
        self.logs.poll_events();
        self.logs.durable(queue(1))
    }

    fn prepare_all(&mut self) {
        while self.steps.prepare() {}
    }
}

fn spares(disk: &CrashDisk) -> usize {
    disk.list_files().unwrap().iter().filter(|name| name.starts_with("spare-")).count()
}

#[test]
fn preparation_syncs_each_file_up_to_the_target_and_runs_once() {
    let disk = CrashDisk::default();
    let mut journal = Stepped::start(&disk, preparing(8));
    let syncs = disk.syncs();
    journal.prepare_all();
    assert_eq!((spares(&disk), disk.syncs() - syncs), (7, 8));

    (0..20).for_each(|_| _ = journal.publish());
    assert_eq!(spares(&disk), 5, "the prepared files are used");
    let calls = disk.calls();
    assert!(!journal.steps.prepare());
    assert_eq!(disk.calls(), calls);
}

#[test]
fn nothing_is_prepared_when_disabled_or_large_enough_or_short_of_space() {
    let short_of_space = JournalConfig { disk_warn_bytes: 10 * SEGMENT, ..preparing(8) };
    for (config, messages) in [(config(), 0), (preparing(2), 20), (short_of_space, 0)] {
        let disk = CrashDisk::default();
        disk.set_capacity(Some(20 * SEGMENT));
        let mut journal = Stepped::start(&disk, config);
        (0..messages).for_each(|_| _ = journal.publish());
        let calls = disk.calls();
        journal.prepare_all();
        assert_eq!(disk.calls(), calls);
    }
}

#[test]
fn prepared_spares_are_released_when_the_disk_fills() {
    let disk = CrashDisk::default();
    let config = JournalConfig { disk_warn_bytes: 3 * SEGMENT, ..preparing(10) };
    let mut journal = Stepped::start(&disk, config);
    journal.prepare_all();
    assert_eq!(spares(&disk), 9);
    disk.set_capacity(Some(disk.used()));
    journal.steps.begin_sync(Instant::now() + Duration::from_secs(2));
    assert_eq!(spares(&disk), 6);
    assert!(!journal.logs.is_disk_filling());
}

#[test]
fn preparation_waits_for_a_file_descriptor() {
    let disk = CrashDisk::default();
    let mut journal = Stepped::start(&disk, preparing(6));
    disk.set_no_descriptors(true);
    journal.prepare_all();
    assert_eq!((journal.publish(), spares(&disk)), (Offset(1), 2));
    disk.set_no_descriptors(false);
    journal.prepare_all();
    assert_eq!(spares(&disk), 5);
}

#[test]
fn a_failed_sync_during_preparation_is_final() {
    // The active segment, an existing spare and an added spare.
    for others in [0, 1, 3] {
        let disk = CrashDisk::default();
        let mut journal = Stepped::start(&disk, preparing(4));
        disk.fail_sync_after(others);
        journal.prepare_all();
        assert!(journal.steps.has_failed());
        assert!(super::failed_sync::is_marked(&disk));
    }
}

/// G1: zeros never reach confirmed data, and a half-prepared file is usable after a restart.
#[test]
fn power_loss_at_any_point_of_preparation_keeps_every_durable_message() {
    let startup = CrashDisk::default();
    Stepped::start(&startup, preparing(6)).publish();
    for call in startup.calls() + 1.. {
        let disk = CrashDisk::crashing_in_call(call);
        let mut journal = Stepped::start(&disk, preparing(6));
        let mut durable = journal.publish();
        while journal.steps.prepare() {
            journal.publish();
            durable = journal.publish();
        }
        if !journal.steps.has_failed() {
            assert!(durable > Offset(10), "the history must include a roll");
            return;
        }
        for mode in [CrashMode::Sectors, CrashMode::Torn, CrashMode::Pages] {
            check_recovery(&disk.image_after(mode, call), durable);
        }
    }
}

/// Checks that the log holds `durable` messages, and can grow into the next file.
fn check_recovery(disk: &CrashDisk, durable: Offset) {
    let mut journal = Stepped::start(disk, preparing(6));
    assert!(journal.logs.end(queue(1)) >= durable);
    let end = (0..10).map(|_| journal.publish()).max().unwrap();
    let (journal, logs) = Journal::open_on(Arc::new(disk.image(0)), config(), BROKER).unwrap();
    assert_eq!((logs[0].end, &logs[0].condition), (end, &LogCondition::Ok));
    assert!(end >= durable.plus(10));
    assert_eq!(journal.metrics().damage_found.load(Relaxed), 0);
}

/// G12: without the marker, corruption of the last group would be truncated as a torn write.
#[test]
fn preparation_keeps_the_sync_marker() {
    let disk = CrashDisk::default();
    let config = JournalConfig { segment_bytes: 4 * SEGMENT, ..preparing(4) };
    let mut journal = Stepped::start(&disk, config);
    // A group this large has no zero fill, so only the marker follows it.
    journal.logs.append(message(queue(1), 1, 0, &"x".repeat(SEGMENT as usize)));
    journal.publish();
    let before = disk.content("segment-00000000");
    assert!(journal.steps.prepare());
    assert!(disk.content("segment-00000000") == before, "zeros overwrote something");
}

#[test]
fn the_journal_thread_prepares_segments_when_idle() {
    let fixture = Fixture::on(CrashDisk::default(), preparing(6));
    let deadline = Instant::now() + TIMEOUT;
    while spares(&fixture.disk) < 5 {
        assert!(Instant::now() < deadline, "nothing was prepared");
        std::thread::yield_now();
    }
}
