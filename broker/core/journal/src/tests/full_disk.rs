//! A journal on a full disk: it starts, keeps its reserve, and frees what is no longer needed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Offset, QueueId};
use bytes::Bytes;

use super::fixture::{BROKER, Fixture, bodies_in, config, finish, message, queue, range};
use crate::disk::Disk;
use crate::disk::crash::{CrashDisk, CrashMode};
use crate::{
    DiskLevel, Headroom, Journal, JournalConfig, JournalEvent, JournalMetrics, LiveMessages,
    LogCondition, Logs, SteppedJournal,
};

const SEGMENT: u64 = 64 * 1024;
/// The numbers of a queue whose messages stay, and of one that is deleted.
const KEPT: u8 = 1;
const BACKLOG: u8 = 2;

/// A stepped journal whose messages are all live.
struct Store {
    logs: Logs,
    steps: SteppedJournal,
    metrics: Arc<JournalMetrics>,
    now: Instant,
}

impl Store {
    /// `None` if the start fails.
    fn open(disk: &CrashDisk, config: JournalConfig) -> Option<Store> {
        let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config, BROKER).ok()?;
        let (now, metrics) = (Instant::now(), journal.metrics());
        let (mut logs, steps) = journal.start_stepped(1, |_| 0, |_| {}, now).ok()?;
        Some(Store { logs: logs.remove(0), steps, metrics, now })
    }

    /// Fills ten segments up to the reserve, with `kept` of every ten messages in the queue that stays.
    fn filled(config: JournalConfig, kept: u64) -> (CrashDisk, Store) {
        let disk = CrashDisk::default();
        disk.set_capacity(Some(10 * SEGMENT + SEGMENT / 2));
        let mut store = Store::open(&disk, config).unwrap();
        store.logs.create(queue(KEPT));
        store.logs.create(queue(BACKLOG));
        for number in 0.. {
            if !store.logs.has_space_for(4096, Headroom::Ample) {
                break;
            }
            store.publish(queue(if number % 10 < kept { KEPT } else { BACKLOG }));
        }
        (disk, store)
    }

    fn publish(&mut self, queue: QueueId) {
        let end = self.logs.end(queue).0;
        self.logs.append(message(queue, 1, end, &body(end)));
        self.run(1);
    }

    fn run(&mut self, rounds: u32) {
        for _ in 0..rounds {
            self.now += Duration::from_secs(1);
            self.logs.flush();
            self.steps.begin_sync(self.now);
            self.steps.finish_sync();
            for event in self.logs.poll_events() {
                let JournalEvent::Compact(request) = event else { continue };
                let mut live = Vec::new();
                for extent in &request.queues {
                    let (queue, end) = (extent.queue, self.logs.durable(extent.queue));
                    if self.logs.checkpointed(queue).is_none_or(|(at, _)| at < end) {
                        self.logs.checkpoint(queue, end, end, Bytes::new());
                    }
                    live.push(LiveMessages {
                        queue,
                        unsettled: vec![extent.offsets],
                        unsettled_now: None,
                        is_long_lived: false,
                    });
                }
                self.logs.compact(request, &live);
            }
        }
    }

    fn delete_backlog(&mut self) {
        self.logs.remove(queue(BACKLOG));
        self.logs.request_space();
        self.run(100);
    }

    fn assert_keeps(&self, end: Offset) {
        assert_eq!(self.logs.condition(queue(KEPT)), Some(&LogCondition::Ok));
        for offset in 0..end.0 {
            let one = range(offset, offset + 1);
            let read = finish(self.logs.read_live(queue(KEPT), &[one], 1));
            assert_eq!(bodies_in(&read[0], one), [body(offset)]);
        }
    }
}

fn body(offset: u64) -> String {
    format!("{offset:x>3750}")
}

/// No file can grow, as if another program took every block that becomes free.
fn without_space(disk: CrashDisk) -> CrashDisk {
    disk.set_capacity(Some(0));
    disk
}

#[test]
fn restarts_on_a_full_disk_do_not_use_up_the_reserve() {
    let (mut disk, mut store) = Store::filled(config(), 5);
    let end = store.logs.end(queue(KEPT));
    for _ in 0..200 {
        disk = without_space(disk.restarted());
        store = Store::open(&disk, config()).unwrap();
    }
    assert!(store.logs.has_space_for(SEGMENT / 8 * 7, Headroom::Minimal));
    store.assert_keeps(end);
}

#[test]
fn a_deleted_queue_is_freed_between_live_messages_although_no_file_can_grow() {
    for kept in [0, 2, 5, 8] {
        let (disk, mut store) = Store::filled(config(), kept);
        without_space(disk);
        store.delete_backlog();
        assert!(store.logs.has_space_for(SEGMENT / 2, Headroom::Ample), "{kept} of 10 kept");
        store.assert_keeps(store.logs.end(queue(KEPT)));
    }
}

#[test]
fn a_full_disk_of_small_live_batches_is_not_copied_forever() {
    let low = JournalConfig { disk_low_bytes: 100 * SEGMENT, ..config() };
    let disk = CrashDisk::default();
    disk.set_capacity(Some(10 * SEGMENT));
    let mut store = Store::open(&disk, low).unwrap();
    store.logs.create(queue(KEPT));
    (0..1500).for_each(|base| store.logs.append(message(queue(KEPT), 1, base, "small")));
    store.run(100);
    assert_eq!(store.metrics.moved_bytes.load(Relaxed), 0);
}

#[test]
fn recycled_files_do_not_keep_the_disk_low() {
    let (_, mut store) =
        Store::filled(JournalConfig { disk_low_bytes: 7 * SEGMENT, ..config() }, 0);
    store.delete_backlog();
    assert_eq!(store.logs.disk_level(), DiskLevel::Ok);
}

/// Releases up to 0.1.2 leave a full follower like this: without spares, and every segment sealed.
#[test]
fn a_journal_without_a_reserve_or_a_free_byte_starts_and_frees_a_deleted_queue() {
    let disk = Store::filled(config(), 0).0.restarted();
    Journal::open_on(Arc::new(disk.clone()), config(), BROKER).unwrap();
    let spares = disk.list_files().unwrap().into_iter().filter(|name| name.starts_with("spare"));
    spares.for_each(|name| disk.remove(&name).unwrap());
    disk.set_capacity(Some(disk.used()));
    let mut store = Store::open(&disk, config()).unwrap();
    assert_eq!(store.logs.disk_level(), DiskLevel::Full);
    store.delete_backlog();
    assert_eq!(store.logs.disk_level(), DiskLevel::Ok);
    assert!(!Store::open(&disk.restarted(), config()).unwrap().logs.contains(queue(BACKLOG)));
}

/// G1 and G8, from a start that finds a torn group until the space is free.
#[test]
fn power_loss_in_any_call_on_a_full_disk_loses_nothing_and_revives_nothing() {
    let full = without_space(Store::filled(config(), 3).0.restarted());
    let mut store = Store::open(&full, config()).unwrap();
    let (kept, backlog) = (queue(KEPT), queue(BACKLOG));
    let before = store.logs.end(kept);
    store.logs.append(message(kept, 1, before.0, &body(before.0)));
    store.logs.flush();
    assert!(store.steps.begin_sync(store.now));
    for call in 1.. {
        let disk = without_space(full.image(call));
        disk.crash_after_calls(call);
        let (mut durable, mut is_deleted) = (before, false);
        if let Some(mut store) = Store::open(&disk, config()) {
            store.publish(kept);
            store.delete_backlog();
            if !store.steps.has_failed() {
                return assert!(call > 50, "only {call} calls");
            }
            durable = store.logs.durable(kept);
            is_deleted = store.logs.durably_removed(&[backlog]) == [backlog];
        }
        for mode in [CrashMode::Sectors, CrashMode::Torn, CrashMode::Pages] {
            let after = without_space(disk.image_after(mode, call + 1));
            let mut store = Store::open(&after, config()).unwrap();
            assert!(!(is_deleted && store.logs.contains(backlog)), "call {call}, {mode:?}");
            store.delete_backlog();
            assert!(store.logs.has_space_for(SEGMENT, Headroom::Ample), "call {call}, {mode:?}");
            Store::open(&after.restarted(), config()).unwrap().assert_keeps(durable);
        }
    }
}

#[test]
fn a_probe_syncs_without_using_space() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(KEPT));
    fixture.publish(queue(KEPT), 1, "kept");
    fixture.wait_durable(queue(KEPT));
    let (disk, metrics) = (without_space(fixture.disk.clone()), fixture.metrics());
    let (syncs, content) = (disk.syncs(), disk.content("segment-00000000"));
    assert_eq!(metrics.sync_totals().0, 1);
    metrics.request_probe_sync();
    fixture.eventually("the probe", |_| metrics.sync_totals().0 == 2);
    assert_eq!(disk.syncs(), syncs + 1);
    assert!(disk.content("segment-00000000") == content);
}
