//! The manifest reveals data that is missing as a whole, confines a loss to the logs that it hit, and
//! raises no false alarm (G12). The crash tests check the last of these at every disk call.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_log::RecordKind;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bytes::Bytes;

use super::corruption::{find, rebuild_from_snapshot};
use super::fixture::{BROKER, Fixture, config, message, queue, range, sparse};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::manifest::{FILE_NAMES, SENTINEL_NAME};
use crate::{
    Checkpoint, Journal, JournalConfig, JournalEvent, LiveMessages, LogCondition, Logs,
    RecoveredLog, Replayed, SteppedJournal,
};

const SECOND: Duration = Duration::from_secs(1);

/// A stepped journal with its own clock. Each append is a group of its own.
struct Store {
    disk: CrashDisk,
    logs: Logs,
    steps: SteppedJournal,
    now: Instant,
}

impl Store {
    fn on(disk: CrashDisk, config: JournalConfig) -> Store {
        let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config, BROKER).unwrap();
        Store::start(disk, journal)
    }

    fn start(disk: CrashDisk, journal: Journal) -> Store {
        let now = Instant::now();
        let (mut logs, steps) = journal.start_stepped(1, |_| 0, |_| {}, now).unwrap();
        Store { disk, logs: logs.remove(0), steps, now }
    }

    /// Queues 1 to 3 have three messages each, in this order: "1.0", "2.0", "3.0", "1.1" and so on.
    fn filled() -> Store {
        let mut store = Store::on(CrashDisk::default(), config());
        for round in 0..3 {
            for number in 1..=3 {
                store.publish(queue(number), &format!("<{number}.{round}>"));
            }
        }
        store
    }

    fn publish(&mut self, queue: QueueId, body: &str) {
        if !self.logs.contains(queue) {
            self.logs.create(queue);
        }
        self.logs.append(message(queue, 1, self.logs.end(queue).0, body));
        self.round();
    }

    fn checkpoint(&mut self, queue: QueueId, state: &'static str) {
        let at = self.logs.end(queue);
        self.logs.checkpoint(queue, at, at, Bytes::from_static(state.as_bytes()));
        self.round();
    }

    /// Writes one group. For compaction, every message is settled.
    fn round(&mut self) {
        self.logs.flush();
        self.steps.begin_sync(self.now);
        self.steps.finish_sync();
        for event in self.logs.poll_events() {
            let JournalEvent::Compact(request) = event else { continue };
            let mut live = Vec::new();
            for queue in request.queues.iter().map(|extent| extent.queue) {
                let at = self.logs.durable(queue);
                self.logs.checkpoint(queue, at, at, Bytes::new());
                live.push(LiveMessages {
                    queue,
                    unsettled: Vec::new(),
                    unsettled_now: None,
                    is_long_lived: false,
                });
            }
            self.logs.compact(request, &live);
        }
    }

    fn wait(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += SECOND;
            self.round();
        }
    }

    fn stop(mut self) -> CrashDisk {
        self.logs.flush();
        self.steps.close(self.now);
        assert!(!self.steps.has_failed());
        self.disk.image(0)
    }

    fn restart(self) -> Store {
        Store::on(self.stop(), config())
    }
}

fn open(disk: &CrashDisk) -> (Journal, Vec<RecoveredLog>) {
    Journal::open_on(Arc::new(disk.clone()), config(), BROKER).unwrap()
}

/// The numbers of the corrupt queues, and whether the start reports damage. All `logs` must be
/// reported.
fn findings(disk: &CrashDisk, logs: usize) -> (Vec<u8>, bool) {
    let (journal, reports) = open(&disk.restarted());
    assert_eq!(reports.len(), logs, "{reports:?}");
    let corrupt = reports.iter().filter(|log| log.condition != LogCondition::Ok);
    let numbers = corrupt.map(|log| log.queue.0.as_u128() as u8).collect();
    (numbers, journal.metrics().damage_found.load(Relaxed) > 0)
}

fn overwrite(disk: &CrashDisk, name: &str, position: u64, bytes: &[u8]) {
    let file = disk.open(name).unwrap();
    file.write_at(&[IoSlice::new(bytes)], position).unwrap();
    file.sync().unwrap();
}

fn zero_sector_of(disk: &CrashDisk, text: &str) {
    let (name, at) = find(disk, text);
    overwrite(disk, &name, at / 512 * 512, &[0; 512]);
}

fn cut_at(disk: &CrashDisk, text: &str) {
    let (name, at) = find(disk, text);
    disk.open(&name).unwrap().truncate(at / 512 * 512).unwrap();
}

#[test]
fn a_short_segment_stops_the_logs_that_lost_their_end() {
    let stopped = Store::filled().stop();
    let (name, at) = find(&stopped, "<2.2>");
    for length in [at / 512 * 512, at] {
        let disk = stopped.restarted();
        disk.open(&name).unwrap().truncate(length).unwrap();
        assert_eq!(findings(&disk, 3), (vec![2, 3], true));
        let report = &open(&disk.restarted()).1[1];
        assert_eq!((report.end, report.synced_end), (Offset(2), Some(Offset(3))));
    }
}

#[test]
fn a_loss_is_noticed_after_a_crash_once_a_second_has_passed() {
    let mut store = Store::filled();
    store.wait(1);
    let disk = store.disk.image(0);
    cut_at(&disk, "<3.2>");
    assert_eq!(findings(&disk, 3), (vec![3], true));
}

#[test]
fn the_thread_of_a_running_journal_writes_the_manifest() {
    let mut fixture = Fixture::begin();
    fixture.logs.create(queue(1));
    fixture.publish(queue(1), 1, "one");
    fixture.wait_durable(queue(1));
    fixture.eventually("the manifest lists the message", |disk| {
        open(&disk.image(0)).1[0].synced_end == Some(Offset(1))
    });
}

#[test]
fn appends_within_a_second_share_one_write_and_an_idle_journal_writes_nothing() {
    let mut store = Store::filled();
    store.wait(1);
    let syncs = store.disk.syncs();
    (0..10).for_each(|_| store.publish(queue(1), "more"));
    assert_eq!(store.disk.syncs() - syncs, 10);
    store.wait(1);
    assert_eq!(store.disk.syncs() - syncs, 11);
    let calls = store.disk.calls();
    store.wait(10);
    assert_eq!(store.disk.calls(), calls);
}

#[test]
fn a_lost_segment_stops_its_logs_even_if_no_trace_of_them_is_left() {
    let mut store = Store::filled().restart();
    store.publish(queue(2), "in the lost file");
    store.publish(queue(4), "only in the lost file");
    let mut store = store.restart();
    store.publish(queue(1), "later");
    let disk = store.stop();
    let (name, _) = find(&disk, "in the lost file");
    let content = disk.content(&name);
    disk.remove(&name).unwrap();
    assert_eq!(findings(&disk, 4), (vec![2, 4], true));

    // A restart does not forget the loss, and the file's return undoes it.
    let disk = Store::on(disk, config()).restart().stop();
    assert_eq!(findings(&disk, 4).0, [2, 4]);
    disk.create(&name).unwrap().write_at(&[IoSlice::new(&content)], 0).unwrap();
    assert_eq!(findings(&disk, 4), (vec![], false));
}

#[test]
fn a_directory_without_any_segment_has_only_corrupt_logs_until_they_are_rebuilt_or_removed() {
    let disk = Store::filled().stop();
    disk.remove("segment-00000000").unwrap();
    assert_eq!(findings(&disk, 3), (vec![1, 2, 3], true));
    let mut fixture = Fixture::on(disk, config());
    rebuild_from_snapshot(&mut fixture, 1);
    fixture.logs.remove(queue(2));
    fixture.logs.flush();
    fixture.stop();
    assert_eq!(findings(&fixture.disk, 2), (vec![3], false));
}

#[test]
fn a_zeroed_sector_stops_only_the_log_that_it_held() {
    let stopped = Store::filled().stop();
    let store = open(&stopped.restarted()).0.data_dir().id();
    for (number, round) in [1, 2, 3].into_iter().flat_map(|n| [(n, 0), (n, 1), (n, 2)]) {
        let disk = stopped.restarted();
        zero_sector_of(&disk, &format!("<{number}.{round}>"));
        assert_eq!(findings(&disk, 3), (vec![number], true), "round {round}");
        assert_eq!(open(&disk).0.data_dir().id(), store);
    }
}

/// The manifest does not reach that far, so only a later append shows that a log was not hit.
#[test]
fn a_sector_lost_in_the_last_second_spares_the_logs_that_continue_after_it() {
    let disk = Store::filled().disk.restarted();
    zero_sector_of(&disk, "<2.2>");
    assert_eq!(findings(&disk, 3), (vec![1, 2], true));
    // By the next start the manifest covers the sector, but it cannot clear the suspects.
    assert_eq!(findings(&Store::on(disk, config()).stop(), 3).0, [1, 2]);
}

#[test]
fn a_lost_truncation_stops_its_log_although_the_old_records_are_complete() {
    let mut store = Store::filled();
    store.logs.truncate(queue(2), Offset(2));
    store.publish(queue(2), "replacement");
    let disk = store.stop();
    let (name, at) = find(&disk, "replacement");
    overwrite(&disk, &name, (at / 512 - 1).max(10) * 512, &[0; 1024]);
    assert_eq!(findings(&disk, 3), (vec![2], true));
}

/// G1: the old records reach the listed end, so only the corrupt record itself shows the loss.
#[test]
fn a_corrupt_truncation_of_the_last_second_stops_its_log() {
    let mut store = Store::filled();
    store.wait(1);
    store.logs.truncate(queue(2), Offset(2));
    store.round();
    let disk = store.disk.restarted();
    disk.flip_bit("segment-00000000", (10 * 512 + 64 + 56 + 6) * 8);
    assert_eq!(findings(&disk, 3), (vec![2], true));
}

/// G8.
#[test]
fn a_lost_tombstone_does_not_bring_its_log_back() {
    let mut store = Store::filled();
    store.logs.remove(queue(2));
    store.round();
    let disk = store.stop();
    overwrite(&disk, "segment-00000000", 10 * 512, &[0; 512]);
    assert_eq!(findings(&disk, 2), (vec![], true));
    let mut store = Store::on(disk, config());
    assert!(!store.logs.contains(queue(2)));
    store.round();
    let disk = store.stop();
    FILE_NAMES.iter().for_each(|name| disk.remove(name).unwrap());
    assert!(open(&disk).1.iter().all(|log| log.queue != queue(2)), "no new tombstone");
}

#[test]
fn a_corrupt_checkpoint_stops_nothing_while_the_log_is_complete_without_it() {
    for is_indexed in [false, true] {
        let mut store = Store::filled();
        store.checkpoint(queue(1), "older state");
        store.publish(queue(1), "between");
        store.checkpoint(queue(1), "newer state");
        let mut store = if is_indexed { store.restart() } else { store };
        store.publish(queue(2), "later");
        let disk = store.stop();
        let (name, at) = find(&disk, "newer state");
        disk.flip_bit(&name, at * 8);
        assert_eq!(findings(&disk, 3), (vec![], true));
        assert_eq!(open(&disk).1[0].checkpoint.as_ref().unwrap().state, "older state");
    }
}

#[test]
fn a_lost_segment_header_or_index_file_stops_nothing() {
    let stopped = Store::filled().restart().stop();
    for name in ["segment-00000000", "segment-00000001", "index-00000000"] {
        let disk = stopped.restarted();
        overwrite(&disk, name, 0, &[0; 512]);
        assert_eq!(findings(&disk, 3), (vec![], name.starts_with("segment")), "{name}");
        let fixture = Fixture::on(disk, config()).restart();
        assert_eq!(fixture.bodies(queue(1), range(0, 3)), ["<1.0>", "<1.1>", "<1.2>"]);
    }
}

/// A journal that has freed segments and forgotten a deleted log, which older manifests still list.
fn compacted(mut store: Store) -> Store {
    store.logs.remove(queue(3));
    store = Store::on(store.stop(), JournalConfig { dead_bytes_max: 0, ..config() });
    for _ in 0..30 {
        store.publish(queue(1), &"x".repeat(10_000));
        store.logs.mark_settled(queue(1), OffsetRange::new(Offset(0), store.logs.end(queue(1))));
        store.wait(2);
    }
    assert!(store.disk.open("segment-00000000").is_err(), "nothing was freed");
    store
}

#[test]
fn any_damage_to_the_manifest_stops_nothing_and_is_repaired() {
    let stopped = compacted(Store::filled()).stop();
    let mut reported = 0;
    for name in FILE_NAMES {
        for sector in 0..stopped.content(name).len() as u64 / 512 {
            let disk = stopped.restarted();
            overwrite(&disk, name, sector * 512, &[0xff; 512]);
            let (corrupt, is_reported) = findings(&disk, 2);
            assert_eq!(corrupt, [0; 0], "{name}, sector {sector}");
            reported += u32::from(is_reported);
        }
        for is_removed in [false, true] {
            let disk = stopped.restarted();
            if is_removed {
                disk.remove(name).unwrap()
            } else {
                disk.make_unreadable(name, 0)
            }
            assert_eq!(findings(&disk, 2), (vec![], true));
            assert_eq!(findings(&Store::on(disk, config()).stop(), 2), (vec![], false));
        }
    }
    assert!(reported > 0);
}

/// An older release deletes the sentinel, leaves the manifest as it is, and changes the journal.
#[test]
fn a_manifest_that_an_older_release_has_left_behind_raises_no_alarm() {
    let before = Store::filled().stop();
    let disk = compacted(Store::on(before.restarted(), config())).stop();
    for name in FILE_NAMES {
        disk.create(name).unwrap().write_at(&[IoSlice::new(&before.content(name))], 0).unwrap();
    }
    disk.remove(SENTINEL_NAME).unwrap();
    assert_eq!(findings(&disk, 2), (vec![], false));

    let mut store = Store::on(disk, config());
    store.publish(queue(2), "after the upgrade");
    let disk = store.stop();
    cut_at(&disk, "after the upgrade");
    assert_eq!(findings(&disk, 2), (vec![2], true));
}

/// The journal ends where the manifest says, so no older release has written to it.
#[test]
fn deleting_every_index_file_does_not_hide_a_loss() {
    let disk = Store::filled().stop();
    disk.remove(SENTINEL_NAME).unwrap();
    cut_at(&disk, "<3.2>");
    assert_eq!(findings(&disk, 3), (vec![3], true));
}

#[test]
fn the_manifest_is_maintained_on_a_full_disk() {
    let disk = Store::filled().stop();
    disk.set_capacity(Some(0));
    let mut store = Store::on(disk, config());
    for number in 0..40 {
        store.publish(queue(1), &format!("<full {number}>"));
        store.wait(1);
    }
    let disk = store.disk.image(0);
    cut_at(&disk, "<full 39>");
    assert_eq!(findings(&disk, 3), (vec![1], true));
}

#[test]
fn a_manifest_that_cannot_grow_is_given_up_until_there_is_space() {
    let mut store = Store::filled();
    store.disk.set_capacity(Some(0));
    for number in 10..250 {
        store.logs.create(queue(number));
    }
    store.wait(2);
    assert!(store.disk.open(SENTINEL_NAME).is_err() && !store.steps.has_failed());
    assert_eq!(findings(&store.disk, 243), (vec![], false));
    store.disk.set_capacity(None);
    store.publish(queue(1), "with space");
    let disk = store.stop();
    cut_at(&disk, "with space");
    assert_eq!(findings(&disk, 243), (vec![1], true));
}

#[test]
fn a_corrupt_logs_segments_are_not_compacted() {
    let mut store = Store::filled().restart();
    store.publish(queue(2), "lost end");
    let disk = store.stop();
    cut_at(&disk, "lost end");
    let mut store = Store::on(disk, JournalConfig { dead_bytes_max: 0, ..config() });
    store.wait(10);
    assert!(store.disk.open("segment-00000000").is_ok());
    store.logs.remove(queue(2));
    store.wait(20);
    assert!(store.disk.open("segment-00000000").is_err());
}

/// The first missing message among `retained`.
fn missing(disk: &CrashDisk, queue: QueueId, retained: OffsetRange) -> Option<OffsetRange> {
    let (journal, reports) = open(&disk.restarted());
    assert!(reports.iter().all(|log| log.condition == LogCondition::Ok));
    let within = |range: OffsetRange| {
        let (first, end) = (range.first.max(retained.first), range.end.min(retained.end));
        Vec::from_iter((first < end).then(|| OffsetRange::new(first, end)))
    };
    journal.missing_messages(queue, retained.end, within).unwrap()
}

#[test]
fn a_batch_below_the_checkpoint_is_missed_only_if_its_messages_are_retained() {
    for log in [queue(1), sparse(1)] {
        let mut store = Store::on(CrashDisk::default(), config());
        (0..6).for_each(|number| store.publish(log, &format!("<{number}>")));
        store.checkpoint(log, "state");
        let stopped = store.stop();
        assert_eq!(missing(&stopped, log, range(0, 6)), None);
        for (lost, is_zeroed) in [(2, false), (2, true), (5, true)] {
            let disk = stopped.restarted();
            let (name, at) = find(&disk, &format!("<{lost}>"));
            match is_zeroed {
                true => zero_sector_of(&disk, &format!("<{lost}>")),
                false => disk.flip_bit(&name, at * 8),
            }
            for first in 0..6 {
                let expected = (first <= lost).then(|| range(lost, lost + 1));
                assert_eq!(missing(&disk, log, range(first, 6)), expected, "{log} from {first}");
            }
        }
    }
}

#[test]
fn a_replay_corrects_any_flipped_bit_of_a_batch() {
    let stopped = Store::filled().stop();
    let written = message(queue(2), 1, 1, "<2.1>");
    let (name, at) = find(&stopped, "<2.1>");
    let first = at / 512 * 512 + 64 + 56;
    for bit in 0..written.bytes().len() as u64 * 8 {
        let disk = stopped.restarted();
        disk.flip_bit(&name, first * 8 + bit);
        let (journal, _) = open(&disk);
        let second = journal.replay(queue(2)).unwrap().nth(1).unwrap().unwrap();
        assert!(matches!(&second, Replayed::Corrected(batch) if *batch == written), "bit {bit}");
    }
}

#[test]
fn a_replay_lists_its_losses_and_a_checkpoint_skips_them() {
    for is_indexed in [false, true] {
        let mut store = if is_indexed { Store::filled().restart() } else { Store::filled() };
        store.publish(queue(2), "<2.3>");
        store.publish(queue(2), "<2.4>");
        let disk = store.stop();
        let (name, at) = find(&disk, "<2.1>");
        overwrite(&disk, &name, at, b"#####");
        zero_sector_of(&disk, "<2.3>");
        let (mut journal, mut reports) = open(&disk);
        let lost = journal.replay(queue(2)).unwrap().filter_map(|part| match part.unwrap() {
            Replayed::Lost { offsets, kind } => Some((offsets, kind)),
            Replayed::Intact(_) | Replayed::Corrected(_) => None,
        });
        let expected = [(range(1, 2), Some(RecordKind::Enqueue)), (range(3, 4), None)];
        assert_eq!(Vec::from_iter(lost), expected);

        let (at, state) = (Offset(5), Bytes::from_static(b"state"));
        journal.skip_losses(&mut reports[1], Checkpoint { at, high_watermark: at, state });
        let mut store = Store::start(disk, journal);
        store.publish(queue(2), "<2.5>");
        assert_eq!(findings(&store.stop(), 3).0, [0; 0]);
    }
}

#[test]
fn stored_manifest_of_format_1_names_the_logs_of_a_lost_segment() {
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/manifest-format-1");
    let disk = CrashDisk::default();
    for file in std::fs::read_dir(stored).unwrap().map(Result::unwrap) {
        let content = std::fs::read(file.path()).unwrap();
        let created = disk.create(file.file_name().to_str().unwrap()).unwrap();
        created.write_at(&[IoSlice::new(&content)], 0).unwrap();
    }
    assert_eq!(findings(&disk, 3), (vec![1, 2, 3], true));
    assert!(open(&disk).1.iter().all(|log| log.synced_end == Some(Offset(3))));
}
