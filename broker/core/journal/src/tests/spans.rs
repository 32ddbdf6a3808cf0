//! The sparse index of streams, and the limit on open files. Half of the logs in the random workload
//! of the crash tests are streams too.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bytes::Bytes;

use super::compaction::stream;
use super::fixture::{BROKER, config, finish, message, queue, range, settle};
use crate::disk::Disk;
use crate::disk::crash::{CrashDisk, SplitMix64};
use crate::segment::OPEN_FILES_MAX;
use crate::{
    Excess, Journal, JournalConfig, JournalEvent, JournalMetrics, LiveMessages, LogCondition, Logs,
    ReadError, ReadResult, SteppedJournal,
};

const NO_COMPACTION: u64 = 1 << 40;

/// A stepped journal with one stream, and the messages that the stream must hold.
struct Store {
    disk: CrashDisk,
    logs: Logs,
    steps: SteppedJournal,
    metrics: Arc<JournalMetrics>,
    messages: Vec<Batch>,
    rng: SplitMix64,
}

impl Store {
    fn open(disk: CrashDisk, dead_bytes_max: u64) -> Store {
        let config = JournalConfig { dead_bytes_max, cache_bytes: 0, ..config() };
        let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config, BROKER).unwrap();
        let metrics = journal.metrics();
        let (mut logs, steps) = journal.start_stepped(1, |_| 0, |_| {}, Instant::now()).unwrap();
        let mut logs = logs.remove(0);
        if !logs.contains(stream()) {
            logs.create(stream());
        }
        assert_eq!(logs.condition(stream()), Some(&LogCondition::Ok));
        Store { disk, logs, steps, metrics, messages: Vec::new(), rng: SplitMix64(5) }
    }

    fn filled(dead_bytes_max: u64, bursts: u64) -> Store {
        let mut store = Store::open(CrashDisk::default(), dead_bytes_max);
        store.fill(bursts);
        store
    }

    fn after_power_loss(&self, image: u64, dead_bytes_max: u64) -> Store {
        let store = Store::open(self.disk.image(image), dead_bytes_max);
        Store { messages: self.messages.clone(), ..store }
    }

    /// Appends bursts of small messages and other records, between the messages of deleted queues.
    /// The bursts differ in size, so compaction takes their segments out of order.
    fn fill(&mut self, bursts: u64) {
        for _ in 0..bursts {
            let mut burst = Vec::new();
            for _ in 0..10 + self.rng.below(50) {
                let body = "x".repeat(self.rng.below(20) as usize);
                let batch = message(stream(), 1, self.logs.end(stream()).0, &body);
                self.logs.append(batch.clone());
                if self.rng.percent(30) {
                    self.logs.append(settle(stream(), 1, batch.end().0, &[range(0, 1)]));
                }
                burst.push(batch);
            }
            self.logs.create(queue(1));
            self.logs.append(message(queue(1), 1, 0, &"x".repeat(25_000)));
            self.logs.remove(queue(1));
            self.rounds(4);
            self.messages
                .extend(burst.into_iter().filter(|one| one.end() <= self.logs.durable(stream())));
        }
        self.checkpoint();
        self.rounds(2);
    }

    fn rounds(&mut self, count: u32) {
        for _ in 0..count {
            self.logs.flush();
            self.steps.begin_sync(Instant::now());
            self.steps.finish_sync();
            for event in self.logs.poll_events() {
                if let JournalEvent::Compact(request) = event {
                    self.checkpoint();
                    let (queue, unsettled) = (stream(), vec![self.retained()]);
                    let live =
                        LiveMessages { queue, unsettled, unsettled_now: None, is_long_lived: true };
                    self.logs.compact(request, &[live]);
                }
            }
        }
    }

    fn checkpoint(&mut self) {
        let at = self.logs.durable(stream());
        self.logs.checkpoint(stream(), at, at, Bytes::from_static(b"state"));
    }

    fn retained(&self) -> OffsetRange {
        let first = self.messages.first().map_or(Offset(0), Batch::base);
        OffsetRange::new(first, self.logs.durable(stream()))
    }

    fn read(&self, nth: usize) -> ReadResult {
        self.logs.read_live(stream(), &[self.messages[nth].offsets()], 1)
    }

    fn assert_intact(&self) {
        let ranges: Vec<_> = self.messages.iter().map(Batch::offsets).collect();
        let mut read = Vec::new();
        while read.len() < ranges.len() {
            read.extend(finish(self.logs.read_live(stream(), &ranges[read.len()..], 4096)));
        }
        assert_eq!(read, self.messages);
    }

    /// Removes messages as retention does, until nothing is in excess.
    fn trim_to(&mut self, bytes_max: u64) {
        loop {
            match self.logs.excess(stream(), self.retained(), bytes_max, 10_000) {
                Excess::None => return,
                Excess::Below(below) => self.messages.retain(|batch| batch.base() >= below),
                Excess::Unknown(request) => assert_eq!(request.unwrap().run().unwrap(), []),
            }
        }
    }

    fn index_files(&self) -> Vec<String> {
        self.disk
            .list_files()
            .unwrap()
            .into_iter()
            .filter(|name| name.starts_with("index"))
            .collect()
    }
}

fn bytes_of(batches: &[Batch]) -> u64 {
    batches.iter().map(|batch| batch.bytes().len() as u64).sum()
}

#[test]
fn a_stream_takes_a_few_index_entries_per_segment_through_compaction_and_recovery() {
    for dead_bytes_max in [NO_COMPACTION, 256 * 1024] {
        let store = Store::filled(dead_bytes_max, 100);
        assert_eq!(store.metrics.moved_bytes.load(Relaxed) > 0, dead_bytes_max != NO_COMPACTION);
        for store in [store.after_power_loss(0, dead_bytes_max), store] {
            let (bytes, segments) =
                (store.logs.index_bytes(stream()), store.metrics.segments.load(Relaxed));
            assert!(bytes < 512 * segments, "{bytes} bytes for {segments} segments");
            assert_eq!(store.logs.live_bytes(stream()), bytes_of(&store.messages));
            store.assert_intact();
        }
    }
}

#[test]
fn a_restart_keeps_the_log_start_of_a_folded_stream() {
    let store = Store::filled(NO_COMPACTION, 6).after_power_loss(0, NO_COMPACTION);
    assert_eq!(store.logs.start(stream()), Offset(0));
}

/// G1. The second power loss finds the copies that the first one made obsolete.
#[test]
fn spans_survive_power_loss_in_every_call_of_a_compaction() {
    let filled = Store::filled(NO_COMPACTION, 12);
    for call in 1..120 {
        let mut store = filled.after_power_loss(0, 0);
        store.disk.crash_after_calls(call);
        store.rounds(40);
        let mut store = store.after_power_loss(call, 0);
        store.assert_intact();
        store.fill(3);
        store.assert_intact();
        let store = store.after_power_loss(call, 0);
        store.assert_intact();
        assert_eq!(store.logs.live_bytes(stream()), bytes_of(&store.messages), "call {call}");
    }
}

#[test]
fn compaction_of_small_batches_comes_to_an_end() {
    let mut store = Store::filled(0, 40);
    store.rounds(200);
    assert!(store.metrics.moved_bytes.load(Relaxed) <= bytes_of(&store.messages));
}

/// G16: what remains reaches the limit, and would not without its oldest batch.
#[test]
fn the_size_limit_is_exact_inside_a_span() {
    let mut store = Store::filled(128 * 1024, 30);
    for step in 0..30 {
        let bytes_max = 60_000 - 1_999 * step;
        store.fill(1);
        if step % 4 == 0 {
            store = store.after_power_loss(0, 128 * 1024);
        }
        store.trim_to(bytes_max);
        assert!(bytes_of(&store.messages) >= bytes_max, "step {step}");
        assert!(bytes_of(&store.messages[1..]) < bytes_max, "step {step}");
        store.assert_intact();
    }
}

#[test]
fn uncommitted_messages_displace_none() {
    let mut store = Store::filled(NO_COMPACTION, 1);
    let (committed, bytes_max) = (store.retained(), bytes_of(&store.messages));
    store.logs.append(message(stream(), 1, committed.end.0, &"x".repeat(9_000)));
    store.rounds(2);
    assert!(matches!(store.logs.excess(stream(), committed, bytes_max, u64::MAX), Excess::None));
}

/// G1: index files are not synced, and the scrubber and a full disk delete them.
#[test]
fn a_missing_or_corrupt_index_file_costs_no_message() {
    let mut store = Store::filled(NO_COMPACTION, 60);
    for name in store.index_files() {
        let bits = 8 * store.disk.content(&name).len() as u64;
        match store.rng.below(6) {
            0 => store.disk.remove(&name).unwrap(),
            1 => store.disk.make_unreadable(&name, 0),
            _ => store.disk.flip_bit(&name, store.rng.below(bits)),
        }
    }
    store.assert_intact();
}

/// G12.
#[test]
fn a_span_that_cannot_be_listed_is_reported_as_corrupt() {
    let store = Store::filled(NO_COMPACTION, 4);
    store.disk.remove("index-00000000").unwrap();
    store.disk.open("segment-00000000").unwrap().truncate(1024).unwrap();
    let ReadResult::OnDisk(request) = store.read(0) else { panic!("nothing is cached") };
    assert!(matches!(request.run(), Err(ReadError::Damaged { .. })));
}

#[test]
fn open_files_are_bounded() {
    let store = Store::filled(NO_COMPACTION, 70);
    assert!(store.index_files().len() > 2 * OPEN_FILES_MAX);
    for store in [store.after_power_loss(0, NO_COMPACTION), store] {
        store.assert_intact();
        // The active segment and the manifest's two files stay open.
        assert!(store.disk.open_files() <= OPEN_FILES_MAX + 3, "{}", store.disk.open_files());
    }
}

#[test]
fn a_read_succeeds_after_its_closed_segment_was_freed() {
    let mut store = Store::filled(NO_COMPACTION, 40).after_power_loss(0, 0);
    let (pending, first) = (store.read(0), store.messages[0].clone());
    store.trim_to(1);
    store.rounds(200);
    assert!(store.disk.open("segment-00000000").is_err());
    assert_eq!(finish(pending), [first]);
}

#[test]
fn a_read_without_a_file_descriptor_can_be_retried() {
    let store = Store::filled(NO_COMPACTION, 4);
    store.disk.set_no_descriptors(true);
    let ReadResult::OnDisk(request) = store.read(0) else { panic!("nothing is cached") };
    assert!(request.run().unwrap_err().is_transient());
    store.disk.set_no_descriptors(false);
    store.assert_intact();
}
