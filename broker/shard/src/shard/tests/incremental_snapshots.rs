//! Snapshots that build on the replica's log or on an interrupted transfer, and the histories in which
//! they must not.

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, EpochHistory, Record, SettleKind};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::peer::AppendRun;
use bellwether_queue::Queue;

use super::invalid_peer::{EPOCH, batch, epoch_start, live, messages};
use super::*;
use crate::shard::ports::SnapshotPart::{self, End};

const NEXT: Epoch = Epoch(EPOCH.0 + 1);

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

fn ack(first: u64, end: u64) -> Record {
    Record::Settle { kind: SettleKind::Ack, ranges: vec![range(first, end)] }
}

/// `log`, continued with `records` in `epoch`.
fn continued(log: &[Batch], epoch: Epoch, records: &[Record]) -> Vec<Batch> {
    let mut log = log.to_vec();
    for record in records {
        log.push(batch(epoch, log.last().map_or(0, |last| last.end().0), record));
    }
    log
}

/// An epoch start, and batches of four messages at 1, 5 and 9.
fn first_log() -> Vec<Batch> {
    continued(&[], EPOCH, &[epoch_start(), messages(4), messages(4), messages(4)])
}

fn head(log: &[Batch]) -> SnapshotPart {
    let mut queue = Queue::new();
    let mut epochs = EpochHistory::default();
    for batch in log {
        queue.apply(batch.base(), &batch.record().unwrap(), &mut Vec::new()).unwrap();
        epochs.append(batch.epoch(), batch.base());
    }
    let (at, state) = (queue.applied(), queue.checkpoint().into());
    SnapshotPart::Head { at, high_watermark: at, epochs: epochs.starts().to_vec(), state }
}

impl World {
    /// A follower with `log`, of which the first five offsets are committed.
    fn holding(log: &[Batch]) -> World {
        let mut world = World::follows();
        world.streamed(log, 5);
        world
    }

    /// An empty follower that receives `batches` of the snapshot of `log`, before its leader changes.
    fn interrupted(log: &[Batch], batches: &[Batch]) -> World {
        let mut world = World::follows();
        world.fetches(vec![head(log), live(batches), SnapshotPart::Failed("reset".to_owned())]);
        world.changes_leader(NEXT);
        world
    }

    fn changes_leader(&mut self, epoch: Epoch) {
        self.reads(QueueState { epoch, ..state(Some(2), &[2]) }, epoch.0 as i32);
    }

    /// Receives the head of a snapshot of `log`, and returns the offset from which it needs batches.
    fn is_offered(&mut self, epoch: Epoch, log: &[Batch]) -> u64 {
        self.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch });
        self.fetches(vec![head(log)]);
        self.log_mut().needed_from().unwrap().0
    }

    /// The leader of [`NEXT`] accepts the empty log, and streams its first batch.
    fn is_streamed_from_the_start(&mut self, high_watermark: Offset) {
        let number = self.subscription().number;
        let last_epoch = None;
        let end = Offset(0);
        let queue = QUEUE;
        let epoch = NEXT;
        let batches = first_log()[0].bytes().clone();
        self.hears(Side::Dialed, PeerFrame::EpochEnd { queue, epoch, last_epoch, end, number });
        let run = AppendRun { queue, epoch, high_watermark, batches };
        self.hears(Side::Dialed, PeerFrame::Append(vec![run]));
    }

    /// Completes the snapshot with `batches`, and returns the batches of all retained messages.
    async fn completes_with(&mut self, batches: &[Batch]) -> Vec<Batch> {
        assert!(self.fetches(vec![live(batches), End]));
        self.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;
        let mut left = self.log_mut().machine().retained_set();
        let mut stored = Vec::new();
        while let Some(next) = left.next_run(range(0, u64::MAX), 1) {
            let ReadResult::OnDisk(read) = self.shard.context.logs.read_live(QUEUE, &[next], 1)
            else {
                panic!("{next:?} is not on the disk");
            };
            let batch = read.run().unwrap().remove(0);
            left.remove(batch.offsets());
            stored.push(batch);
        }
        stored
    }
}

/// The leader of an old release also sends the batches that the replica has.
#[tokio::test]
async fn snapshot_stores_only_what_the_log_lacks_and_frees_what_was_settled() {
    let log = continued(&first_log(), NEXT, &[epoch_start(), ack(1, 5)]);
    for sent in [&log[3..4], &log[2..4]] {
        let mut world = World::holding(&log[..3]);
        world.changes_leader(NEXT);
        assert_eq!(world.is_offered(NEXT, &log), 9);
        assert_eq!(world.completes_with(sent).await, log[2..4]);
        assert_eq!(world.shard.context.logs.live_bytes(QUEUE), 2 * log[2].bytes().len() as u64);
        assert_eq!(world.subscription().log_end, Offset(15));
    }
}

/// G1.
#[tokio::test]
async fn snapshot_that_extends_the_log_must_bring_every_later_message() {
    let log = first_log();
    assert!(!World::holding(&log[..2]).fetches(vec![head(&log), live(&log[3..]), End]));
}

/// The leader has other messages at the offsets of the uncommitted tail (G4, G16).
#[tokio::test]
async fn divergent_tail_never_stands_in_for_the_leaders_messages() {
    let log = continued(&first_log()[..2], NEXT, &[epoch_start(), messages(3), messages(4)]);
    let stored = [&log[1..2], &log[3..]].concat();
    for is_reconciled in [false, true] {
        let mut world = World::holding(&first_log()[..3]);
        world.changes_leader(NEXT);
        if is_reconciled {
            let number = world.subscription().number;
            let last_epoch = Some(EPOCH);
            let end = Offset(5);
            let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch: NEXT, last_epoch, end, number };
            world.hears(Side::Dialed, answer);
        }
        assert_eq!(world.is_offered(NEXT, &log), if is_reconciled { 5 } else { 0 });
        assert_eq!(world.completes_with(&stored).await, stored);
    }
}

#[tokio::test]
async fn transfer_continues_with_the_next_leader() {
    let log = continued(&first_log(), NEXT, &[epoch_start()]);
    let mut world = World::interrupted(&log[..4], &log[1..3]);
    assert_eq!(world.is_offered(NEXT, &log), 9);
    assert_eq!(world.completes_with(&log[3..4]).await, log[1..4]);
}

#[tokio::test]
async fn transfer_continues_inside_a_batch_that_the_last_leader_had_cut() {
    let log = continued(&first_log()[..2], EPOCH, &[ack(2, 3)]);
    let parts = [range(1, 2), range(2, 5)].map(|part| log[1].slice(part).unwrap());
    let mut world = World::interrupted(&log, &parts[..1]);
    assert_eq!(world.is_offered(NEXT, &log), 2);
    assert_eq!(world.completes_with(&log[1..2]).await, parts);
}

#[tokio::test]
async fn transfer_continues_although_the_next_leader_could_stream_its_log() {
    let log = first_log();
    let mut world = World::interrupted(&log, &log[1..3]);
    world.is_streamed_from_the_start(Offset(13));
    assert_eq!(world.end(), Offset(0));
    world.fetches(vec![head(&log)]);
    assert_eq!(world.completes_with(&log[3..]).await, log[1..]);
}

/// The leader may be adding the replica to the ISR, and relies on its reports (G1).
#[tokio::test]
async fn replica_that_lacks_no_committed_record_takes_the_log_and_drops_the_transfer() {
    let log = first_log();
    let mut world = World::interrupted(&log, &log[1..3]);
    world.is_streamed_from_the_start(Offset(0));
    assert_eq!(world.end(), Offset(1));
    assert_eq!(world.is_offered(NEXT, &log), 0);
}

/// The forced leader has other messages at offsets that were committed (G4, G16).
#[tokio::test]
async fn staged_messages_that_an_unclean_election_lost_are_dropped() {
    let log = continued(&first_log()[..2], NEXT, &[epoch_start(), messages(3), messages(4)]);
    let stored = [&log[1..2], &log[3..]].concat();
    let mut world = World::interrupted(&first_log(), &first_log()[1..3]);
    assert_eq!(world.is_offered(NEXT, &log), 0);
    assert_eq!(world.completes_with(&stored).await, stored);
}

/// The first transfer left out messages whose ack the forced leader does not have (G1).
#[tokio::test]
async fn messages_that_an_unclean_election_revived_are_fetched() {
    let log = continued(&first_log(), NEXT, &[epoch_start()]);
    let mut world = World::interrupted(&continued(&first_log(), EPOCH, &[ack(1, 5)]), &log[2..3]);
    assert_eq!(world.is_offered(NEXT, &log), 0);
    assert_eq!(world.completes_with(&log[1..4]).await, log[1..4]);
}

/// The leader may need this replica in order to commit anything, so the wait must end (G10).
#[tokio::test]
async fn transfer_waits_a_limited_time_for_a_leader_whose_state_is_older() {
    let log = continued(&first_log(), EPOCH, &[ack(1, 5)]);
    let epochs = || (NEXT.0 + 1..NEXT.0 + 20).map(Epoch);
    for catches_up in [true, false] {
        let mut world = World::interrupted(&log, &log[2..3]);
        world.is_offered(NEXT, &log[..4]);
        assert!(!world.log_mut().is_receiving_snapshot());
        let accepted = epochs().find_map(|epoch| {
            world.changes_leader(epoch);
            let from = world.is_offered(epoch, if catches_up { &log } else { &log[..4] });
            world.log_mut().is_receiving_snapshot().then_some(from)
        });
        assert_eq!(accepted, Some(if catches_up { 9 } else { 0 }));
    }
}

/// The replica would join the ISR with messages that it cannot read (G1).
#[tokio::test]
async fn corrupt_log_is_not_extended() {
    let log = first_log();
    let mut world = World::holding(&log[..3]);
    assert_eq!(world.is_offered(EPOCH, &log), 9);
    world.report_corruption();
    assert!(!world.fetches(vec![live(&log[3..]), End]));
    world.changes_leader(NEXT);
    assert_eq!(world.is_offered(NEXT, &log), 0);
    assert_eq!(world.completes_with(&log[1..]).await, log[1..]);
    assert!(!world.log_mut().is_retained_corrupt());
}

/// G1.
#[tokio::test]
async fn corruption_found_while_the_log_is_extended_is_not_forgotten() {
    let log = first_log();
    let mut world = World::holding(&log[..3]);
    assert!(world.fetches(vec![head(&log), live(&log[3..]), End]));
    world.report_corruption();
    world.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;
    assert!(world.log_mut().is_retained_corrupt());
}
