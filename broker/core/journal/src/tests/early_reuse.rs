//! Early reuse of dead segments: when it happens, what it must keep, and crashes in the middle of it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Offset, QueueId};
use bytes::Bytes;

use super::fixture::{Fixture, config, message, queue, range};
use super::steps::begin_with;
use crate::disk::Disk;
use crate::disk::crash::{CrashDisk, CrashMode};
use crate::{
    CompactionRequest, JournalConfig, JournalEvent, LiveMessages, LogCondition, Logs,
    SteppedJournal,
};

const SEGMENT: u64 = 128 * 1024;
const BODY_BYTES: usize = 7 * 1024;

/// Each message is a group of its own.
const MESSAGES_PER_SEGMENT: u64 = 16;

/// The pauses between two messages that are above and below the rate for early reuse.
const FAST: Duration = Duration::from_millis(1);
const SLOW: Duration = Duration::from_millis(100);

const QUIET_BODY: &str = "never settled";

fn busy() -> QueueId {
    queue(1)
}

fn quiet() -> QueueId {
    queue(2)
}

fn reusing() -> JournalConfig {
    JournalConfig {
        segment_bytes: SEGMENT,
        dead_bytes_max: 100 * SEGMENT,
        early_reuse_bytes_per_second: 1024 * 1024,
        ..config()
    }
}

/// All bodies have one length, so new groups begin where a recycled file has old ones.
fn body(offset: u64) -> String {
    format!("{offset:08}").repeat(BODY_BYTES / 8)
}

/// A busy queue, beside a quiet one that holds one message.
struct Load {
    logs: Logs,
    steps: SteppedJournal,
    now: Instant,
    has_consumer: bool,
    compaction_requests: u32,
}

impl Load {
    fn start(disk: &CrashDisk, config: JournalConfig) -> Load {
        let (mut logs, steps) = begin_with(disk, config);
        logs.create(busy());
        logs.create(quiet());
        logs.append(message(quiet(), 1, 0, QUIET_BODY));
        let now = Instant::now();
        let mut load = Load { logs, steps, now, has_consumer: true, compaction_requests: 0 };
        load.publish(FAST);
        load
    }

    fn fill(&mut self, segments: u64, pause: Duration) {
        for _ in 0..segments * MESSAGES_PER_SEGMENT {
            if !self.steps.has_failed() {
                self.publish(pause);
            }
        }
    }

    fn publish(&mut self, pause: Duration) {
        let offset = self.logs.end(busy()).0;
        self.logs.append(message(busy(), 1, offset, &body(offset)));
        self.logs.flush();
        self.now += pause;
        self.steps.begin_sync(self.now);
        self.steps.finish_sync();
        let events = self.logs.poll_events();
        if self.has_consumer {
            self.logs.mark_settled(busy(), range(offset, offset + 1));
        }
        for event in events {
            if let JournalEvent::Compact(request) = event {
                self.answer(request);
            }
        }
    }

    fn answer(&mut self, request: CompactionRequest) {
        self.compaction_requests += 1;
        let mut live = Vec::new();
        for queue in request.queues.iter().map(|extent| extent.queue) {
            let at = self.logs.durable(queue);
            self.logs.checkpoint(queue, at, at, Bytes::from_static(b"state"));
            let is_consumed = queue == busy() && self.has_consumer;
            let unsettled = if is_consumed { Vec::new() } else { vec![range(0, at.0)] };
            live.push(LiveMessages { queue, unsettled, unsettled_now: None, is_long_lived: false });
        }
        self.logs.compact(request, &live);
    }
}

fn unwritten_spares(disk: &CrashDisk) -> usize {
    let spares = disk.list_files().unwrap().into_iter().filter(|name| name.starts_with("spare-"));
    spares.filter(|name| disk.content(name).iter().all(|byte| *byte == 0)).count()
}

#[test]
fn a_busy_journal_alternates_between_two_files() {
    let disk = CrashDisk::default();
    let mut load = Load::start(&disk, reusing());
    let reserve = ["spare-00000002", "spare-00000003"];
    load.fill(12, FAST);
    assert!(disk.used() < 5 * SEGMENT, "{} bytes on the disk", disk.used());
    let files = disk.list_files().unwrap();
    assert!(reserve.iter().all(|name| files.iter().any(|file| file == name)), "{files:?}");
    assert_eq!(unwritten_spares(&disk), reserve.len());
}

#[test]
fn a_slow_journal_keeps_its_dead_data() {
    let mut load = Load::start(&CrashDisk::default(), reusing());
    load.fill(5, SLOW);
    assert_eq!(load.compaction_requests, 0);
}

#[test]
fn a_backlog_is_not_copied() {
    let mut load = Load::start(&CrashDisk::default(), reusing());
    load.has_consumer = false;
    load.fill(5, FAST);
    assert_eq!(load.compaction_requests, 0);
}

#[test]
fn prepared_files_are_used_first() {
    let config = JournalConfig { prepare_bytes: 6 * SEGMENT, disk_warn_bytes: 0, ..reusing() };
    let mut load = Load::start(&CrashDisk::default(), config);
    while load.steps.prepare() {}
    load.fill(4, FAST);
    assert_eq!(load.compaction_requests, 0);
    load.fill(4, FAST);
    assert!(load.logs.start(busy()) > Offset(0), "then segments are reused");
}

/// G10: a follower that catches up on a busy queue must not need one snapshot after another.
#[test]
fn a_lagging_replica_keeps_its_records_up_to_the_limit_on_dead_bytes() {
    let disk = CrashDisk::default();
    let mut load = Load::start(&disk, JournalConfig { dead_bytes_max: 5 * SEGMENT, ..reusing() });
    load.logs.retain_from(busy(), Some(Offset(0)));
    load.fill(4, FAST);
    assert!(load.compaction_requests > 0);
    assert_eq!(load.logs.start(busy()), Offset(0));
    assert!(disk.used() < 8 * SEGMENT, "the records are not copied");

    // The attempts that were given up do not delay the ordinary compaction.
    load.fill(10, FAST);
    assert!(load.logs.start(busy()) > Offset(0));
    assert!(disk.used() < 11 * SEGMENT, "{} bytes on the disk", disk.used());
}

/// G1 and G4: no durable message is lost, and no group of a file's earlier use is taken for a new one.
#[test]
fn power_loss_at_any_point_of_early_reuse_recovers_exactly_the_new_bytes() {
    let startup = CrashDisk::default();
    Load::start(&startup, reusing());
    for call in startup.calls() + 1.. {
        let disk = CrashDisk::crashing_in_call(call);
        let mut load = Load::start(&disk, reusing());
        load.fill(4, FAST);
        if !load.steps.has_failed() {
            let start = load.logs.start(busy());
            assert!(start > Offset(MESSAGES_PER_SEGMENT), "the history must reuse both files");
            return;
        }
        for mode in [CrashMode::Sectors, CrashMode::Torn, CrashMode::Pages] {
            check_recovery(disk.image_after(mode, call), &load.logs, &format!("{mode:?} {call}"));
        }
    }
}

fn check_recovery(image: CrashDisk, before: &Logs, crash: &str) {
    let fixture = Fixture::on(image, reusing());
    assert_eq!(fixture.metrics().damage_found.load(Relaxed), 0, "{crash}");
    for queue in [busy(), quiet()] {
        assert_eq!(fixture.logs.condition(queue), Some(&LogCondition::Ok), "{crash}");
    }
    let (start, end) = (fixture.logs.start(busy()), fixture.logs.end(busy()));
    assert!((before.durable(busy())..=before.end(busy())).contains(&end), "{crash}: ends at {end}");
    let expected: Vec<String> = (start.0..end.0).map(body).collect();
    assert!(fixture.bodies(busy(), range(start.0, end.0)) == expected, "{crash}");
    assert_eq!(fixture.bodies(quiet(), range(0, 1)), [QUIET_BODY], "{crash}");
}
