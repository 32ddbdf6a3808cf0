//! Scrubbing: bit flips in data that nobody reads are detected while the journal runs, isolated
//! from live data, and repaired where possible.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bytes::Bytes;

use super::cold::{cold_segments, stream_beside_a_busy_queue};
use super::compaction::{stream, tight};
use super::fixture::{Fixture, config, queue, range, settle};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::format::{SegmentHeader, SegmentSeq};
use crate::scrub::verify::{SegmentVerifier, VerifyOutcome};
use crate::scrub::{ScrubTarget, Scrubber};
use crate::segment::{Segment, SegmentCaches};
use crate::{JournalConfig, JournalEvent, LiveMessages, LogCondition, QueueExtent, ReadError};

/// The tests drive their own scrubber. This rate keeps the journal's scrubber out of the way.
fn scrubbed() -> JournalConfig {
    JournalConfig { scrub_bytes_per_second: 1, ..config() }
}

/// A journal, its scrubber, and a stand-in for the shard that knows the unsettled ranges.
struct ScrubTest {
    fixture: Fixture,
    scrub: Scrubber,
    unsettled: Vec<(QueueId, OffsetRange)>,
    /// Queues whose live data was found corrupt.
    corrupt: Vec<QueueId>,
    /// Queues that lost a log metadata record.
    rewritten: Vec<QueueId>,
}

impl ScrubTest {
    /// Two queues with six messages each, one message per group. The first three messages of queue
    /// 1 are settled.
    fn begin() -> ScrubTest {
        let mut fixture = Fixture::on(CrashDisk::default(), scrubbed());
        for number in [1, 2] {
            fixture.logs.create(queue(number));
        }
        for round in 0..6 {
            for number in [1, 2] {
                fixture.publish(queue(number), 1, &format!("body {round} of {number}"));
                fixture.wait_durable(queue(number));
            }
        }
        fixture.logs.append(settle(queue(1), 1, 6, &[range(0, 3)]));
        fixture.wait_durable(queue(1));
        fixture.logs.mark_settled(queue(1), range(0, 3));
        ScrubTest::over(fixture, vec![(queue(1), range(3, 6)), (queue(2), range(0, 6))])
    }

    fn over(fixture: Fixture, unsettled: Vec<(QueueId, OffsetRange)>) -> ScrubTest {
        let scrub = fixture.scrub();
        ScrubTest { fixture, scrub, unsettled, corrupt: Vec::new(), rewritten: Vec::new() }
    }

    fn disk(&self) -> &CrashDisk {
        &self.fixture.disk
    }

    /// Flips a bit in `text` on the disk and returns the name of the file.
    fn flip_bit_in(&self, text: &str) -> String {
        for name in self.disk().list_files().unwrap() {
            let content = self.disk().content(&name);
            let at = content.windows(text.len()).position(|window| window == text.as_bytes());
            if let Some(at) = at {
                self.disk().flip_bit(&name, at as u64 * 8 + 3);
                return name;
            }
        }
        panic!("{text:?} is not on the disk");
    }

    /// Runs scrub passes and handles events as a shard does, until the condition holds.
    fn until(&mut self, what: &str, is: impl Fn(&ScrubTest) -> bool) {
        let deadline = std::time::Instant::now() + super::fixture::TIMEOUT;
        while !is(self) {
            assert!(std::time::Instant::now() < deadline, "timed out waiting for: {what}");
            assert!(self.scrub.run_pass(&mut |_| true));
            for event in self.fixture.poll_events_briefly() {
                self.handle_event(event);
            }
            self.fixture.logs.flush();
        }
    }

    fn handle_event(&mut self, event: JournalEvent) {
        match event {
            JournalEvent::SegmentCorrupt(corruption) => {
                let live = self.live(&corruption.queues);
                for (queue, request) in self.fixture.logs.verification_reads(&corruption, &live) {
                    match request.run() {
                        Ok(_) => {}
                        Err(ReadError::Damaged { what, .. }) => self.quarantine(queue, what),
                        Err(ReadError::Io { error, .. }) => panic!("{error}"),
                    }
                }
            }
            JournalEvent::Compact(compaction) => {
                let live = self.live(&compaction.queues);
                self.fixture.logs.compact(compaction, &live);
            }
            JournalEvent::Corrupt { queue, what } => self.quarantine(queue, what),
            JournalEvent::MetadataCorrupt { queue, .. } => {
                self.rewritten.push(queue);
                self.checkpoint(queue);
            }
            JournalEvent::Failed(why) => panic!("{why}"),
            JournalEvent::Durable { .. }
            | JournalEvent::Installed { .. }
            | JournalEvent::Disk(_) => {}
        }
    }

    fn quarantine(&mut self, queue: QueueId, what: String) {
        self.corrupt.push(queue);
        self.fixture.logs.quarantine(queue, what);
    }

    fn live(&mut self, needs: &[QueueExtent]) -> Vec<LiveMessages> {
        let mut live = Vec::new();
        for need in needs {
            self.checkpoint(need.queue);
            let of_queue = self.unsettled.iter().filter(|(queue, _)| *queue == need.queue);
            let unsettled = of_queue.map(|(_, range)| *range).collect();
            let is_long_lived = need.queue == stream();
            live.push(LiveMessages {
                queue: need.queue,
                unsettled,
                unsettled_now: None,
                is_long_lived,
            });
        }
        live
    }

    fn checkpoint(&mut self, queue: QueueId) {
        let at = self.fixture.logs.durable(queue);
        self.fixture.logs.checkpoint(queue, at, at, Bytes::from_static(b"state"));
    }

    fn found(&self) -> u64 {
        self.fixture.metrics().damage_found.load(Relaxed)
    }

    fn is_gone(&self, name: &str) -> bool {
        !self.disk().list_files().unwrap().iter().any(|one| one == name)
    }

    /// Checks that no log was quarantined and that every unsettled message survives a restart.
    fn assert_intact(self) {
        let ScrubTest { fixture, unsettled, corrupt, .. } = self;
        assert_eq!(corrupt, [], "no replica may be quarantined");
        let fixture = fixture.restart();
        for log in &fixture.recovered {
            assert_eq!(log.condition, LogCondition::Ok, "{log:?}");
        }
        for (number, (of, range)) in (1..).zip(unsettled) {
            let bodies = fixture.bodies(of, range);
            let wanted: Vec<String> =
                (range.first.0..range.end.0).map(|r| format!("body {r} of {number}")).collect();
            assert_eq!(bodies, wanted);
        }
    }
}

fn distinct_corrupt_queues(test: &ScrubTest) -> Vec<QueueId> {
    let mut corrupt = test.corrupt.clone();
    corrupt.sort_unstable();
    corrupt.dedup();
    corrupt
}

#[test]
fn a_bit_flip_in_an_unsettled_message_is_detected_without_a_read() {
    let mut test = ScrubTest::begin();
    test.flip_bit_in("body 4 of 2");
    test.until("the corruption is detected", |test| !test.corrupt.is_empty());
    assert_eq!(distinct_corrupt_queues(&test), [queue(2)], "only queue 2 is affected");
    assert!(test.found() >= 1);
    // The journal writes nothing more to a corrupt segment.
    assert_eq!(test.fixture.logs.condition(queue(1)), Some(&LogCondition::Ok));
    test.fixture.publish(queue(1), 1, "after");
    test.fixture.wait_durable(queue(1));
    assert_eq!(test.fixture.bodies(queue(1), range(3, 6)).len(), 3);
}

/// Corruption of an acked message must not cause a rebuild of the whole replica.
#[test]
fn a_bit_flip_in_a_settled_message_costs_no_replica() {
    let mut test = ScrubTest::begin();
    let name = test.flip_bit_in("body 1 of 1");
    test.until("the segment is emptied", |test| test.is_gone(&name));
    assert!(test.found() >= 1);
    assert!(
        test.fixture.logs.start(queue(1)) >= Offset(2),
        "the log must start after the corrupt record"
    );
    test.assert_intact();
}

/// While the corrupt record is part of the log, the leader would read it for a lagging follower and
/// then discard its own replica.
#[test]
fn a_corrupt_settled_record_is_not_streamed_to_followers() {
    let mut test = ScrubTest::begin();
    test.flip_bit_in("body 1 of 1");
    let start = |test: &ScrubTest| test.fixture.logs.start(queue(1));
    test.until("the log starts after the corrupt record", |test| start(test) >= Offset(2));
    let read = test.fixture.logs.read(queue(1), Offset(1), 1);
    assert!(matches!(read, crate::ReadResult::Gone), "{read:?}");
}

#[test]
fn corrupt_segment_framing_costs_no_replica() {
    let group = group_of("body 3 of 2");
    // The segment header and its padding, then a group's header, directory, padding and trailer.
    for at in [20, 300, group + 9, group + 70, group + 512 - 121, group + 512 - 30] {
        let mut test = ScrubTest::begin();
        let name = "segment-00000000";
        test.disk().flip_bit(name, at * 8 + 1);
        test.until("the segment is emptied", |test| test.is_gone(name));
        assert!(test.found() >= 1, "byte {at}");
        test.assert_intact();
    }
}

/// The start of the one-block group that contains `text`.
fn group_of(text: &str) -> u64 {
    let content = ScrubTest::begin().disk().content("segment-00000000");
    let at = content.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    let begin = at / 512 * 512;
    assert!(content[begin..].starts_with(b"BWgr"), "a group of one block");
    begin as u64
}

/// A bad sector must not stop the broker's replicas until a restart. They may be the last (G10).
#[test]
fn an_unreadable_sector_is_handled_like_other_corrupt_data() {
    let mut test = ScrubTest::begin();
    // At first the scrubber sees only the header of a new segment. A compaction request would then
    // rewrite the log metadata records before they are found to be lost.
    test.until("the scrub sees the page", |test| test.scrub.target_end(0) >= 4096);
    // The page holds the segment header, both layout records and the first messages. Those of queue
    // 1 are all settled.
    test.disk().make_unreadable("segment-00000000", 0);
    test.until("the corruption is detected", |test| !test.corrupt.is_empty());
    test.until("the metadata of queue 1 is rewritten", |test| test.rewritten.contains(&queue(1)));
    assert_eq!(distinct_corrupt_queues(&test), [queue(2)], "only queue 2 is affected");
    assert!(
        test.fixture.logs.start(queue(1)) >= Offset(2),
        "the log must start after the unreadable records"
    );
    test.fixture.publish(queue(1), 1, "after");
    test.fixture.wait_durable(queue(1));
    assert_eq!(test.fixture.bodies(queue(1), range(3, 8)).len(), 4);
}

/// Otherwise the next startup would fail.
#[test]
fn an_unreadable_identity_file_is_rewritten() {
    let mut test = ScrubTest::begin();
    test.disk().make_unreadable("store.json", 0);
    test.until("the identity file is rewritten", |test| {
        test.disk().open("store.json").unwrap().read_at(&mut [0], 0).is_ok()
    });
}

/// The broker must not keep confirming into a directory whose names may not be durable (G1).
#[test]
fn a_failed_directory_sync_during_a_scrub_fails_the_journal() {
    let mut test = ScrubTest::begin();
    test.disk().flip_bit("store.json", 12 * 8);
    test.disk().fail_sync_after(1);
    assert!(test.scrub.run_pass(&mut |_| true));
    test.fixture.until("the journal fails", |_, one| matches!(one, JournalEvent::Failed { .. }));
    assert!(!test.is_gone("failed"));
}

/// The shard's state in memory replaces the checkpoint that the disk lost.
#[test]
fn a_corrupt_checkpoint_is_rewritten() {
    let mut test = ScrubTest::begin();
    let state = Bytes::from_static(b"what the queue was");
    test.fixture.logs.checkpoint(queue(2), Offset(2), Offset(2), state);
    test.fixture.wait_durable(queue(2));
    test.fixture.publish(queue(2), 1, "body 6 of 2");
    test.fixture.wait_durable(queue(2));
    test.unsettled[1].1.end = Offset(7);
    let name = test.flip_bit_in("what the queue was");
    test.until("the segment is emptied", |test| test.is_gone(&name));
    assert_eq!(test.rewritten.first(), Some(&queue(2)));
    test.assert_intact();
}

/// Without the tombstone, the next startup would bring the deleted queue back as a corrupt log.
#[test]
fn a_removed_log_stays_removed_after_a_bit_flip_in_its_tombstone() {
    let mut test = ScrubTest::begin();
    test.fixture.logs.remove(queue(2));
    test.fixture.publish(queue(1), 1, "behind it");
    test.fixture.wait_durable(queue(1));
    test.unsettled.remove(1);
    // The tombstone is the last log metadata record. Its payload follows the group's directory.
    let name = "segment-00000000";
    let content = test.disk().content(name);
    let is_layout = |block: &[u8]| block.starts_with(b"BWgr") && block[64] == 3;
    let dropped =
        content.chunks(512).rposition(is_layout).expect("a layout record is on the disk") * 512;
    let entries = u64::from(crate::format::u32_at(&content, dropped + 44));
    test.disk().flip_bit(name, (dropped as u64 + 64 + entries * 56 + 6) * 8);
    test.until("the segment is emptied", |test| test.is_gone(name));
    let fixture = test.fixture.restart();
    assert!(fixture.recovered.iter().all(|log| log.queue != queue(2)));
    assert_eq!(fixture.recovered[0].condition, LogCondition::Ok);
}

#[test]
fn sealed_segments_and_auxiliary_files_are_scrubbed() {
    let mut fixture = Fixture::on(CrashDisk::default(), scrubbed());
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..200 {
        fixture.publish(orders, 1, &format!("body {number} of 1 {}", "x".repeat(500)));
        fixture.wait_durable(orders);
    }
    let mut test = ScrubTest::over(fixture, vec![(orders, range(0, 200))]);
    let index_file = "index-00000000";
    test.until("a segment is sealed", |test| !test.is_gone(index_file));
    test.until("the scrubber sees the sealed segment", |test| test.scrub.has_sealed_target(0));
    test.disk().flip_bit(index_file, 333);
    test.until("the index file is removed", |test| test.is_gone(index_file));
    let name = test.disk().content("store.json");
    test.disk().flip_bit("store.json", 12 * 8);
    test.until("the identity file is rewritten", |test| test.disk().content("store.json") == name);
    assert_eq!(test.found(), 2);
    assert_eq!(test.corrupt, []);
    test.flip_bit_in("body 3 of 1");
    test.until("the corruption is detected", |test| !test.corrupt.is_empty());
}

/// Otherwise every busy broker would warn its operator about a healthy disk.
#[test]
fn a_segment_freed_during_a_scrub_is_not_reported_corrupt() {
    let longer = JournalConfig { segment_bytes: 1024 * 1024, ..scrubbed() };
    let mut fixture = Fixture::on(CrashDisk::default(), longer);
    fixture.logs.create(queue(1));
    // Write more than the scrubber reads at once.
    for _ in 0..40 {
        fixture.publish(queue(1), 1, &"x".repeat(10_000));
        fixture.wait_durable(queue(1));
    }
    fixture.stop();
    let (name, seq) = ("segment-00000000", SegmentSeq(0));
    let header = SegmentHeader::decode(&fixture.disk.content(name)).unwrap();
    let caches = SegmentCaches::new(Arc::new(fixture.disk.clone()));
    let mut segment = Some(Segment::new(seq, None, Some(header), &caches));
    let held = segment.as_ref().map(Arc::downgrade).unwrap();
    let target = ScrubTarget { seq, segment: held, synced_end: 400_000 / 512 * 512, sealed: true };
    let mut corruptions = Vec::new();
    let mut frees = |_| {
        segment = None;
        true
    };
    let walked = SegmentVerifier { target: &target }.run(&mut frees, &mut corruptions).unwrap();
    assert_eq!((walked, corruptions), (VerifyOutcome::Gone, Vec::new()));
}

/// Discarding the last replica would lose the whole queue because of one message.
#[test]
fn the_last_replica_keeps_working_and_its_corrupt_segment_is_kept() {
    let mut test = ScrubTest::begin();
    let name = test.flip_bit_in("body 4 of 2");
    test.fixture.logs.keep_corrupt(queue(2));
    let deadline = std::time::Instant::now() + super::fixture::TIMEOUT;
    // Wait until the corrupt segment is sealed and another is active. The compactor runs in every
    // round of the journal.
    let freed = |test: &ScrubTest| test.fixture.metrics().segments_damaged.load(Relaxed) == 0;
    while test.found() == 0 || freed(&test) {
        assert!(std::time::Instant::now() < deadline);
        assert!(test.scrub.run_pass(&mut |_| true));
        drop(test.fixture.poll_events_briefly());
    }
    for round in 0..20 {
        test.fixture.publish(queue(2), 1, &format!("after {round}"));
        test.fixture.wait_durable(queue(2));
    }
    assert_eq!(test.fixture.logs.condition(queue(2)), Some(&LogCondition::Ok));
    assert!(!test.is_gone(&name), "the segment must be kept for manual repair");
}

/// A bit flip in any synced byte of a segment is detected, and the reported range contains it.
#[test]
fn every_single_bit_flip_is_detected() {
    let mut test = ScrubTest::begin();
    test.fixture.stop();
    let (disk, name) = (test.disk(), "segment-00000000");
    let content = disk.content(name);
    let last = content.iter().rposition(|byte| *byte != 0).expect("something was written");
    // The last block is the sync marker, which holds no data that must be kept.
    let synced_end = last as u64 / 512 * 512;
    assert!(synced_end > 10 * 512);
    let header = SegmentHeader::decode(&content).unwrap();
    for bit in (0..synced_end * 8).step_by(3) {
        let disk = disk.restarted();
        disk.flip_bit(name, bit);
        let seq = SegmentSeq(0);
        let segment =
            Segment::new(seq, None, Some(header), &SegmentCaches::new(Arc::new(disk.clone())));
        let target =
            ScrubTarget { seq, segment: Arc::downgrade(&segment), synced_end, sealed: false };
        let mut corruptions = Vec::new();
        let walked =
            SegmentVerifier { target: &target }.run(&mut |_| true, &mut corruptions).unwrap();
        assert_eq!(
            (walked, corruptions.len()),
            (VerifyOutcome::Complete, 1),
            "bit {bit}: {corruptions:?}"
        );
        let Range { start, end } = corruptions[0].range.clone();
        assert!(
            start <= bit / 8 && bit / 8 < end,
            "bit {bit} is outside the reported range: {corruptions:?}"
        );
    }
}

#[test]
fn bit_flip_in_the_open_cold_segment_is_found_and_the_segment_replaced() {
    let config = JournalConfig { scrub_bytes_per_second: 1, ..tight() };
    let fixture = stream_beside_a_busy_queue(config, 10);
    let [cold] = &cold_segments(&fixture.disk)[..] else { panic!("expected one cold segment") };
    let mut test = ScrubTest::over(fixture, vec![(stream(), range(0, 10))]);
    // The first group's header, which its trailer repeats.
    test.disk().flip_bit(cold, (512 + 30) * 8);
    test.until("the cold segment is replaced", |test| test.is_gone(cold));
    assert_eq!((test.found(), test.corrupt.as_slice()), (1, [].as_slice()));
    assert_eq!(test.fixture.restart().bodies(stream(), range(0, 10)).len(), 10);
}

#[test]
fn corruption_in_a_span_costs_the_replica_only_if_the_message_is_retained() {
    for (hit, is_retained) in [("body 1", false), ("body 5", true)] {
        let mut fixture = Fixture::on(CrashDisk::default(), scrubbed());
        fixture.logs.create(stream());
        for number in 0..6 {
            fixture.publish(stream(), 1, &format!("body {number}"));
            fixture.wait_durable(stream());
        }
        let mut test = ScrubTest::over(fixture, vec![(stream(), range(3, 6))]);
        test.checkpoint(stream());
        test.fixture.logs.mark_settled(stream(), range(0, 3));
        let name = test.flip_bit_in(hit);
        test.until("a verdict", |test| test.is_gone(&name) || !test.corrupt.is_empty());
        assert_eq!(test.corrupt.contains(&stream()), is_retained);
    }
}
