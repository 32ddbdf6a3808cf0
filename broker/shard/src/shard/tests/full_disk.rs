//! A follower whose disk fills: when it pauses, and when it may discard its log.

use bellwether_journal::DiskLevel;
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_log::{Record, SettleKind};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::isolation::OutcomeRecorder;
use super::snapshots::head_of;
use super::*;
use crate::shard::ports::SnapshotPart;

/// Messages per batch, which then has about 4 KiB.
const BATCH: u32 = 1_000;

impl World {
    /// An in-sync follower that has paused, and its disk.
    async fn paused() -> (World, CrashDisk) {
        let disk = CrashDisk::default();
        disk.set_capacity(Some(4 * 64 * 1024 + 4096));
        let mut world = World::on(Some(Arc::new(disk.clone())), |_| {}).following();
        world.streamed(&[batch(EPOCH, 0, &epoch_start())], 1);
        while !world.is_paused() {
            let end = world.stored_end();
            world.streamed(&[batch(EPOCH, end, &messages(BATCH))], end);
            world
                .until(|world| world.shard.context.logs.durable(QUEUE).0 == world.stored_end())
                .await;
        }
        (world, disk)
    }

    fn is_paused(&self) -> bool {
        self.shard.queues[&QUEUE].log().awaits_space()
    }

    fn stored_end(&self) -> u64 {
        self.shard.context.logs.end(QUEUE).0
    }

    fn polls(&mut self) {
        self.shard.poll_disk_space();
        self.shard.end_turn();
    }

    /// Drops out of the ISR, and probes a leader that has settled `settled` of `published` messages.
    fn probes(&mut self, published: u64, settled: u64) {
        self.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[2]) }, 1);
        self.polls();
        assert_eq!(self.shard.queues[&QUEUE].log().replica().snapshot_epoch(), Some(EPOCH));
        let ranges = vec![OffsetRange::new(Offset(1), Offset(1 + settled))];
        let settle = Record::Settle { kind: SettleKind::Ack, ranges };
        let head = head_of(&[epoch_start(), messages(published as u32), settle]);
        assert!(!self.fetches(vec![head, SnapshotPart::End]), "a probe is never installed");
    }
}

#[tokio::test]
async fn obsolete_log_is_discarded_and_the_replica_becomes_a_new_member() {
    let (mut world, _) = World::paused().await;
    let end = world.stored_end();
    world.probes(3 * end, end);
    let replica = world.shard.queues[&QUEUE].log().replica();
    assert!(replica.awaits_snapshot() && replica.member() != member(1));
    assert_eq!(world.shard.context.logs.store(QUEUE), replica.member().store);
    assert_eq!(world.shard.context.logs.live_bytes(QUEUE), 0);
}

/// The leader may be adding it to the ISR, in place of a member that has failed (G1).
#[tokio::test]
async fn log_with_every_committed_record_is_never_discarded() {
    let (mut world, _) = World::paused().await;
    let end = world.stored_end();
    world.probes(end - 2, end - 2);
    assert_eq!(world.stored_end(), end);
}

#[tokio::test]
async fn mostly_live_log_is_kept_and_continues_when_the_disk_grows() {
    let (mut world, disk) = World::paused().await;
    let end = world.stored_end();
    let subscribed = world.subscription().number;
    world.probes(3 * end, end / 4);
    disk.set_capacity(None);
    world.until(|world| world.shard.context.logs.disk_level() == DiskLevel::Ok).await;
    world.polls();
    world.shard.turn(Instant::now() + Duration::from_secs(1), WakeReason::Tick, [], []);
    assert!(world.subscription().number > subscribed);
    assert_eq!(world.subscription().log_end, Offset(end));
}

/// Both followers refused the settle that would free their space, and one has left the ISR (G10).
#[tokio::test]
async fn follower_that_refused_a_settle_resumes_once_min_isr_needs_it() {
    let (mut world, _) = World::paused().await;
    let end = world.stored_end();
    let ranges = (0..200_000).map(|at| OffsetRange::new(Offset(2 * at), Offset(2 * at + 1)));
    let huge = Record::Settle { kind: SettleKind::Ack, ranges: ranges.collect() };
    let log = world.shard.queues[&QUEUE].log_mut();
    assert!(!log.admit_by_space(&world.shard.context, EPOCH, &batch(EPOCH, end, &huge)));
    world.reads(QueueState { epoch: EPOCH, min_isr: 2, ..state(Some(2), &[1, 2]) }, 1);
    world.polls();
    assert!(!world.is_paused());
}

/// No settle could commit behind the messages that it has refused (G10).
#[tokio::test]
async fn follower_that_min_isr_needs_resumes_within_the_reserve() {
    let (mut world, _) = World::paused().await;
    world.polls();
    assert!(world.is_paused());
    world.reads(QueueState { epoch: EPOCH, min_isr: 2, ..state(Some(2), &[1, 2]) }, 1);
    world.polls();
    assert!(!world.is_paused());
}

impl World {
    /// Each of the brokers from 1 on has a rack and may have a full disk.
    fn has_racks(&mut self, brokers: &[(&str, bool)]) {
        let mut live = LiveBrokers::default();
        for (broker, (rack, is_full)) in (1..).zip(brokers) {
            let mut record = crate::test_support::record(incarnation(broker));
            record.disk_full = *is_full;
            live.brokers.push(record);
            live.racks.set(BrokerId(broker), Some(rack));
        }
        self.shard.handle_input(ShardInput::Brokers(Arc::new(live)));
    }
}

/// The leader removes neither follower of the second rack, so both would block every settle (G10).
#[tokio::test]
async fn follower_resumes_within_the_reserve_if_its_whole_rack_is_full() {
    let (mut world, _) = World::paused().await;
    world.has_racks(&[("b", true), ("a", false), ("a", false), ("b", false)]);
    world.replication.min_racks = 2;
    world.reads(QueueState { epoch: EPOCH, min_isr: 2, ..state(Some(2), &[1, 2, 3, 4]) }, 1);
    for is_neighbor_full in [false, true] {
        world.has_racks(&[("b", true), ("a", false), ("a", false), ("b", is_neighbor_full)]);
        world.polls();
        assert_eq!(world.is_paused(), !is_neighbor_full);
    }
}

#[tokio::test]
async fn publishes_are_rejected_when_the_second_rack_is_full() {
    let mut world = World::new();
    world.has_racks(&[("a", false), ("b", false)]);
    world.replication.min_racks = 2;
    world.reads(state(Some(1), &[1, 2]), 0);
    world.is_followed().await;
    world.has_racks(&[("a", false), ("b", true)]);
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    assert_eq!(producer.sent(), [(1, Some((ErrorCode::DiskFull, Outcome::NotDone)))]);
}
