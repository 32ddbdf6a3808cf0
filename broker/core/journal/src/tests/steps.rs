//! The journal stepped one round at a time, to test what can happen between a write and the return
//! of its sync.

use std::slice;
use std::sync::Arc;
use std::time::Instant;

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Incarnation, Offset, QueueId};
use bytes::Bytes;

use super::corruption::find;
use super::failed_sync::is_marked;
use super::fixture::{BROKER, Fixture, config, message, queue, range, settle, store};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::{
    CompactionRequest, Journal, JournalConfig, JournalEvent, LiveMessages, LogCondition, Logs,
    SteppedJournal,
};

fn begin(disk: &CrashDisk) -> (Logs, SteppedJournal) {
    begin_with(disk, config())
}

pub fn begin_with(disk: &CrashDisk, config: JournalConfig) -> (Logs, SteppedJournal) {
    let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config, BROKER).unwrap();
    let (mut logs, steps) =
        journal.start_stepped(1, |_| 0, |_| {}, Instant::now()).expect("the journal starts");
    (logs.remove(0), steps)
}

#[test]
fn nothing_is_durable_before_its_sync_returns() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin(&disk);
    let now = Instant::now();
    logs.create(queue(1));
    logs.append(message(queue(1), 1, 0, "a"));
    logs.flush();
    assert!(steps.begin_sync(now) && !steps.begin_sync(now), "one sync at a time");
    assert!(!logs.poll_events().iter().any(|done| matches!(done, JournalEvent::Durable { .. })));
    assert_eq!(logs.durable(queue(1)), Offset(0));
    assert!(
        !Fixture::on(disk.image(0), config()).logs.contains(queue(1)),
        "a power loss discards the unsynced log"
    );
    assert_eq!(Fixture::on(disk.image(1), config()).logs.end(queue(1)), Offset(1));
    steps.finish_sync();
    assert!(logs.poll_events().iter().any(|done| matches!(done, JournalEvent::Durable { .. })));
    assert_eq!(logs.durable(queue(1)), Offset(1));
    assert_eq!(Fixture::on(disk.image(0), config()).logs.durable(queue(1)), Offset(1));
    assert!(!steps.begin_sync(now), "nothing is left to sync");
}

#[test]
fn no_sync_follows_a_failed_one() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin(&disk);
    logs.create(queue(1));
    logs.flush();
    disk.fail_next_sync();
    assert!(steps.begin_sync(Instant::now()));
    steps.finish_sync();
    assert!(steps.has_failed());
    assert!(logs.poll_events().iter().any(|done| matches!(done, JournalEvent::Failed(_))));
    assert_eq!(steps.waiting_bytes(), 0);
    logs.append(message(queue(1), 1, 0, "a"));
    logs.flush();
    assert!(!steps.begin_sync(Instant::now()));
    assert!(is_marked(&disk));
}

/// Any sync may fail, including the directory sync after a segment is renamed. The next startup
/// must verify the journal, because the kernel still shows data that it never wrote (G1).
#[test]
fn a_directory_is_marked_after_any_failed_sync_and_opens_again() {
    let body = "x".repeat(7 * 1024);
    for others in 0..60 {
        let disk = CrashDisk::default();
        let (mut logs, mut steps) =
            begin_with(&disk, JournalConfig { dead_bytes_max: 0, ..config() });
        logs.create(queue(1));
        disk.fail_sync_after(others);
        while !steps.has_failed() {
            let end = logs.end(queue(1));
            assert!(end < Offset(1_000), "the failed sync went unnoticed");
            logs.append(message(queue(1), 1, end.0, &body));
            if let Some(compaction) = round(&mut logs, &mut steps) {
                let at = logs.durable(queue(1));
                logs.checkpoint(queue(1), at, at, Bytes::from_static(b"state"));
                logs.compact(
                    compaction,
                    &[LiveMessages {
                        queue: queue(1),
                        unsettled: Vec::new(),
                        unsettled_now: None,
                        is_long_lived: false,
                    }],
                );
            }
            logs.mark_settled(queue(1), range(0, end.0));
        }
        assert!(is_marked(&disk), "after {others} successful syncs");
        let restarted = begin(&disk).0;
        assert_eq!(restarted.condition(queue(1)), Some(&LogCondition::Ok));
        assert!(restarted.end(queue(1)) >= logs.durable(queue(1)));
    }
}

/// Runs one round, which writes and syncs at most one group. Returns the compaction request, if
/// there is one.
pub fn round(logs: &mut Logs, steps: &mut SteppedJournal) -> Option<CompactionRequest> {
    logs.flush();
    steps.begin_sync(Instant::now());
    steps.finish_sync();
    let asked = |event| match event {
        JournalEvent::Compact(compaction) => Some(compaction),
        _ => None,
    };
    logs.poll_events().into_iter().find_map(asked)
}

/// The shard checkpoints a queue and releases its data in a segment, behind a backlog of several
/// groups. If the segment were freed with the first group, a power loss before the checkpoint is
/// synced would leave replay without a starting point (G1).
#[test]
fn a_segment_is_freed_only_when_the_checkpoint_that_allows_it_is_durable() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, JournalConfig { dead_bytes_max: 0, ..config() });
    let (orders, busy) = (queue(1), queue(2));
    let body = "x".repeat(7 * 1024);
    logs.create(orders);
    logs.create(busy);
    let publish = |logs: &mut Logs, queue| {
        let base = logs.end(queue).0;
        logs.append(message(queue, 1, base, &body));
    };
    let mut asked = None;
    for _ in 0..40 {
        publish(&mut logs, orders);
        // The shard marks every message as settled.
        let end = logs.end(orders);
        asked = round(&mut logs, &mut steps);
        logs.mark_settled(orders, range(0, end.0));
        if asked.is_some() {
            break;
        }
    }
    let compaction = asked.expect("the compactor sends a request");
    assert!(compaction.queues.iter().any(|need| need.queue == orders));

    // The backlog exceeds three segments, and so three groups. The segment could be freed with the
    // second group.
    (0..30).for_each(|_| publish(&mut logs, busy));
    let at = logs.durable(orders);
    logs.checkpoint(orders, at, at, Bytes::from_static(b"state"));
    logs.compact(
        compaction,
        &[LiveMessages {
            queue: orders,
            unsettled: Vec::new(),
            unsettled_now: None,
            is_long_lived: false,
        }],
    );
    let mut rounds_before = 0;
    for number in 1.. {
        assert!(number < 30, "the segment is never freed");
        let compaction = round(&mut logs, &mut steps);
        assert!(compaction.is_none(), "one segment at a time");
        let crashed = Fixture::on(disk.image(0), config());
        assert_eq!(crashed.logs.condition(orders), Some(&LogCondition::Ok), "after round {number}");
        assert_eq!(crashed.logs.durable(orders), at, "after round {number}");
        if crashed.logs.checkpointed(orders).is_none() {
            rounds_before = number;
        }
        if crashed.logs.start(orders) > Offset(0) {
            break;
        }
    }
    assert!(rounds_before > 0, "the checkpoint must be in a later group");
}

/// The compactor tolerates no dead bytes.
fn eager() -> JournalConfig {
    JournalConfig { dead_bytes_max: 0, ..config() }
}

/// Seals the active segment by filling it with a short-lived queue, then runs enough rounds to
/// compact it. The shards release nothing. Returns all events except compaction requests.
fn churn(shards: &mut [Logs], steps: &mut SteppedJournal) -> Vec<JournalEvent> {
    fill_with_short_lived_queue(&mut shards[0]);
    let mut events = Vec::new();
    for _ in 0..20 {
        shards.iter_mut().for_each(Logs::flush);
        steps.begin_sync(Instant::now());
        steps.finish_sync();
        for logs in shards.iter_mut() {
            for event in logs.poll_events() {
                match event {
                    JournalEvent::Compact(compaction) => logs.compact(compaction, &[]),
                    other => events.push(other),
                }
            }
        }
    }
    events
}

fn fill_with_short_lived_queue(logs: &mut Logs) {
    let (passing, body) = (queue(9), "x".repeat(40 * 1024));
    logs.create(passing);
    (0..2).for_each(|base| logs.append(message(passing, 1, base, &body)));
    logs.remove(passing);
}

fn is_freed(disk: &CrashDisk, name: &str) -> bool {
    !disk.list_files().unwrap().iter().any(|one| one == name)
}

/// The segment with the first message of a long snapshot is freed during the fetch. Installed
/// without that message, the replica would join the ISR and lack confirmed data (G1).
#[test]
fn compaction_copies_the_messages_of_a_staged_snapshot() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, eager());
    let (orders, at) = (queue(1), Offset(5));
    logs.stage_snapshot(orders, store(), at, at, Default::default(), Bytes::from_static(b"state"));
    logs.stage_live(message(orders, 1, 0, "staged"));
    churn(slice::from_mut(&mut logs), &mut steps);
    assert!(is_freed(&disk, "segment-00000000"));
    logs.commit_snapshot(orders);
    round(&mut logs, &mut steps);
    assert_eq!(Fixture::on(disk.restarted(), config()).bodies(orders, range(0, 1)), ["staged"]);
}

/// Queues of two shards have unsettled messages in one segment. Compacting it after only the first
/// shard's answer would lose the other shard's messages (G1).
#[test]
fn a_segment_is_compacted_only_after_every_shard_has_answered() {
    let disk = CrashDisk::default();
    let (journal, _) = Journal::open_on(Arc::new(disk.clone()), eager(), BROKER).unwrap();
    let (mut shards, mut steps) = journal.start_stepped(2, |_| 0, |_| {}, Instant::now()).unwrap();
    let queues = [queue(1), queue(2)];
    for (logs, queue) in shards.iter_mut().zip(queues) {
        logs.create(queue);
        logs.append(message(queue, 1, 0, "waits"));
        logs.flush();
    }
    churn(&mut shards, &mut steps);
    assert!(is_freed(&disk, "segment-00000000"));
    let fixture = Fixture::on(disk.restarted(), config());
    for queue in queues {
        assert_eq!(fixture.bodies(queue, range(0, 1)), ["waits"]);
    }
}

/// The compactor reaches a bit flip in an unsettled message before the scrubber does. If it skipped
/// the message, the replica would silently stay in the ISR without it (G1).
#[test]
fn the_compactor_reports_a_corrupt_batch_and_keeps_its_segment() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, eager());
    let orders = queue(1);
    logs.create(orders);
    logs.append(message(orders, 1, 0, "waits"));
    round(&mut logs, &mut steps);
    let (name, at) = find(&disk, "waits");
    disk.flip_bit(&name, at * 8);
    let events = churn(slice::from_mut(&mut logs), &mut steps);
    let reports_corrupt =
        |one: &JournalEvent| matches!(one, JournalEvent::Corrupt { queue, .. } if *queue == orders);
    assert!(events.iter().any(reports_corrupt), "{events:?}");
    assert!(!is_freed(&disk, &name));
}

/// The compactor copies a deposed leader's tail, and the log is then truncated and extended. A
/// second compaction would give those copies the new generation, which makes them part of the log
/// and deliverable (G4).
#[test]
fn records_truncated_after_compaction_never_come_back() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, eager());
    let orders = queue(1);
    let kept = [message(orders, 1, 0, "committed"), message(orders, 2, 1, "confirmed")];
    logs.create(orders);
    logs.append(kept[0].clone());
    (1..3).for_each(|base| logs.append(message(orders, 1, base, "cut off")));
    churn(slice::from_mut(&mut logs), &mut steps);
    assert!(is_freed(&disk, "segment-00000000"));
    let (copies, _) = find(&disk, "cut off");
    logs.truncate(orders, Offset(1));
    logs.append(kept[1].clone());
    churn(slice::from_mut(&mut logs), &mut steps);
    assert!(is_freed(&disk, &copies));
    assert_eq!(Fixture::on(disk.restarted(), config()).read(orders, 0), kept);
}

/// A deposed leader's tail is truncated while the compactor copies it. If the copies entered the
/// index, the next compaction would give them the new generation, which makes them part of the log
/// and deliverable (G4).
#[test]
fn records_truncated_during_compaction_never_come_back() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, eager());
    let orders = queue(1);
    let kept = [message(orders, 1, 0, "committed"), message(orders, 2, 1, "confirmed")];
    logs.create(orders);
    logs.append(kept[0].clone());
    (1..3).for_each(|base| logs.append(message(orders, 1, base, "cut off")));
    fill_with_short_lived_queue(&mut logs);
    let compaction =
        (0..20).find_map(|_| round(&mut logs, &mut steps)).expect("the compactor sends a request");
    logs.compact(compaction, &[]);
    logs.truncate(orders, Offset(1));
    logs.append(kept[1].clone());
    for _ in 0..2 {
        churn(slice::from_mut(&mut logs), &mut steps);
    }
    assert_eq!(Fixture::on(disk.restarted(), config()).read(orders, 0), kept);
}

/// A follower truncates a batch whose sync is in flight, and appends the next leader's batch at the
/// same offset. Confusing the two would confirm a message that is not on this disk (G1).
#[test]
fn the_sync_of_a_truncated_batch_does_not_cover_its_replacement() {
    let (mut logs, mut steps) = begin(&CrashDisk::default());
    let orders = queue(1);
    logs.create(orders);
    logs.append(message(orders, 1, 0, "cut off"));
    logs.flush();
    assert!(steps.begin_sync(Instant::now()));
    logs.truncate(orders, Offset(0));
    logs.append(message(orders, 2, 0, "in its place"));
    steps.finish_sync();
    let events = logs.poll_events();
    assert_eq!(logs.durable(orders), Offset(0), "{events:?}");
    round(&mut logs, &mut steps);
    assert_eq!(logs.durable(orders), Offset(1));
}

/// A checkpoint larger than a segment is not written. If it still counted, the compactor would drop
/// the settle records below it, and their messages would be redelivered after a restart (G3).
#[test]
fn an_oversized_checkpoint_releases_no_records() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin_with(&disk, eager());
    let orders = queue(1);
    let kept = [message(orders, 1, 0, "done"), settle(orders, 1, 1, &[range(0, 1)])];
    logs.create(orders);
    kept.iter().for_each(|batch| logs.append(batch.clone()));
    logs.checkpoint(orders, Offset(2), Offset(2), Bytes::from(vec![0_u8; 128 * 1024]));
    churn(slice::from_mut(&mut logs), &mut steps);
    assert!(is_freed(&disk, "segment-00000000"));
    assert_eq!(Fixture::on(disk.restarted(), config()).read(orders, 0), kept);
}

/// Stages and commits a snapshot without messages. It is not synced yet.
fn commit_snapshot(logs: &mut Logs, queue: QueueId, at: Offset) {
    logs.stage_snapshot(queue, store(), at, at, Default::default(), Bytes::from_static(b"state"));
    logs.commit_snapshot(queue);
}

/// While a snapshot is being synced, the replica is removed, recreated, and fetches another. If the
/// first sync installed the second snapshot, the leader would rely on data that is not on this disk
/// (G1).
#[test]
fn the_sync_of_one_snapshot_does_not_install_the_next() {
    let (mut logs, mut steps) = begin(&CrashDisk::default());
    let (orders, later) = (queue(1), Offset(9));
    logs.create(orders);
    commit_snapshot(&mut logs, orders, Offset(5));
    logs.flush();
    assert!(steps.begin_sync(Instant::now()));
    logs.remove(orders);
    logs.create(orders);
    commit_snapshot(&mut logs, orders, later);
    steps.finish_sync();
    let events = logs.poll_events();
    assert!(logs.durable(orders) < later, "{events:?}");
    round(&mut logs, &mut steps);
    assert_eq!(logs.durable(orders), later);
}

/// A queue is deleted while the snapshot that creates its log is not yet synced. Although no log
/// exists yet, a tombstone must follow the snapshot, or the next startup would find the log (G8).
#[test]
fn a_queue_removed_before_its_snapshot_is_installed_stays_removed() {
    let disk = CrashDisk::default();
    let (mut logs, mut steps) = begin(&disk);
    let orders = queue(1);
    commit_snapshot(&mut logs, orders, Offset(5));
    logs.remove(orders);
    round(&mut logs, &mut steps);
    assert_eq!(logs.durably_removed(&[orders]), [orders]);
    assert!(!Fixture::on(disk.restarted(), config()).logs.contains(orders));
}

/// The kept and the staged message share a segment, which is compacted before, during or after the
/// install. A power loss at any time leaves the old log or the whole new one (G1).
#[test]
fn a_snapshot_that_extends_the_log_survives_compaction_and_power_loss() {
    for commit_in_round in 0..10 {
        let disk = CrashDisk::default();
        let (mut logs, mut steps) = begin_with(&disk, eager());
        let (orders, at) = (queue(1), Offset(5));
        let batches = [message(orders, 1, 0, "kept"), message(orders, 1, 3, "staged")];
        logs.create(orders);
        logs.append(batches[0].clone());
        let epochs = logs.epochs(orders).clone();
        logs.stage_snapshot(orders, store(), at, at, epochs, Bytes::from_static(b"state"));
        logs.extend_with_snapshot(orders);
        logs.stage_live(batches[1].clone());
        fill_with_short_lived_queue(&mut logs);
        for number in 0..14 {
            if number == commit_in_round {
                logs.commit_snapshot(orders);
            }
            if let Some(compaction) = round(&mut logs, &mut steps) {
                logs.compact(compaction, &[]);
            }
            let crashed = Fixture::on(disk.image(0), config());
            assert_eq!(crashed.logs.end(orders), logs.end(orders));
            assert_eq!(crashed.bodies(orders, range(0, 1)), ["kept"]);
            if logs.end(orders) == at {
                assert_eq!(crashed.logs.start(orders), at);
                assert_eq!(crashed.bodies(orders, range(3, 4)), ["staged"]);
            }
        }
        assert!(is_freed(&disk, "segment-00000000"));
        for batch in &batches {
            let read = super::fixture::finish(logs.read_live(orders, &[batch.offsets()], 1));
            assert_eq!(read, slice::from_ref(batch));
        }
        let stored = batches.iter().map(|batch| batch.bytes().len() as u64);
        assert_eq!(logs.live_bytes(orders), stored.sum::<u64>());
    }
}

/// G22: if copied bookkeeping records counted as content, their loss would taint the queue.
#[test]
fn content_end_survives_compaction_and_a_restart() {
    let (idle, busy) = (queue(1), queue(2));
    let leader = BrokerIncarnation { broker: BROKER, incarnation: Incarnation(1) };
    let record = Record::EpochStart { leader, time_ms: 0 };
    let epoch_start = |base: u64| Batch::encode(idle, Epoch(base + 1), Offset(base), &record);
    // The last batch goes to the second segment, ahead of the copies from the first.
    let cases = [(None, 1), (Some(epoch_start(3)), 1), (Some(message(idle, 3, 3, "b")), 4)];
    for (mut last, content_end) in cases {
        let disk = CrashDisk::default();
        let (mut logs, mut steps) = begin_with(&disk, eager());
        let mut files = disk.list_files().unwrap().into_iter();
        let first_segment = files.find(|name| name.starts_with("segment")).unwrap();
        logs.create(idle);
        logs.create(busy);
        for batch in [message(idle, 1, 0, "a"), epoch_start(1), epoch_start(2)] {
            logs.append(batch);
        }
        for base in 0..24 {
            logs.append(message(busy, 1, base, &"x".repeat(7 * 1024)));
            logs.mark_settled(busy, range(base, base + 1));
            let Some(compaction) = round(&mut logs, &mut steps) else { continue };
            if let Some(batch) = last.take() {
                logs.append(batch);
            }
            logs.remove(busy);
            logs.compact(compaction, &[]);
            break;
        }
        for _ in 0..10 {
            round(&mut logs, &mut steps);
        }
        assert!(!disk.list_files().unwrap().contains(&first_segment), "nothing was compacted");
        assert_eq!(logs.content_end(idle), Offset(content_end));
        let restarted = begin(&disk.image(0)).0;
        assert_eq!(restarted.end(idle), logs.end(idle));
        assert_eq!(restarted.content_end(idle), Offset(content_end));
    }
}
