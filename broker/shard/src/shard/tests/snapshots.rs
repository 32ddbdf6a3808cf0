//! Replacing a replica's log with a snapshot.

use bellwether_coordinator::records::{LeaderHistory, UncleanElection};
use bellwether_journal::{LogCondition, QueueExtent};
use bellwether_log::Record;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::peer::AppendRun;
use bellwether_queue::Queue;
use bellwether_replication::{ForceError, ForceRequest};

use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::*;
use crate::shard::guard::Guard;
use crate::shard::input::ForceLeaderRequest;
use crate::shard::ports::SnapshotPart;

/// The head of a snapshot of a queue with these records.
pub(super) fn head_of(records: &[Record]) -> SnapshotPart {
    let mut queue = Queue::new();
    for record in records {
        queue.apply(queue.applied(), record, &mut Vec::new()).unwrap();
    }
    let (at, state) = (queue.applied(), queue.checkpoint().into());
    let epochs = vec![(EPOCH, Offset(0))];
    SnapshotPart::Head { at, high_watermark: at, epochs, state }
}

/// A snapshot of a queue whose only record is an epoch start.
fn of_an_empty_queue() -> Vec<SnapshotPart> {
    vec![head_of(&[epoch_start()]), SnapshotPart::End]
}

/// Its sender became leader although it lacks confirmed messages. This log may be the last that has
/// them (guarantee G1).
#[tokio::test]
async fn snapshot_that_ends_below_the_high_watermark_is_not_installed() {
    let log = [batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))];
    let mut world = World::follows();
    world.streamed(&log, 5);
    assert!(!world.fetches(of_an_empty_queue()));
    assert_eq!(world.end(), Offset(5));
    let mut world = World::follows();
    world.streamed(&log, 1);
    assert!(world.fetches(of_an_empty_queue()), "a snapshot may replace uncommitted messages");
}

/// The replica would report the old log's end, and then lose those records to the snapshot
/// (guarantee G1).
#[tokio::test]
async fn replica_reports_no_position_while_a_snapshot_is_installed() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 1);
    assert!(world.fetches(of_an_empty_queue()));
    let next = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch: next, ..state(Some(2), &[1, 2]) }, 1);
    let number = world.subscription().number;
    world.sent.0.lock().clear();
    let (last_epoch, end) = (Some(EPOCH), Offset(5));
    let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch: next, last_epoch, end, number };
    world.hears(Side::Dialed, answer);
    assert_eq!(*world.sent.0.lock(), [], "the replica should send nothing during the install");
    world.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;
    assert_eq!(world.end(), Offset(1));
}

/// The batch would be appended to the log that is about to be discarded (guarantee G1).
#[tokio::test]
async fn a_batch_that_arrives_while_a_snapshot_is_installed_is_dropped() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start())], 1);
    assert!(world.fetches(of_an_empty_queue()));
    world.streamed(&[batch(EPOCH, 1, &messages(4))], 1);
    assert_eq!(world.shard.context.guards.times(Guard::SnapshotInstallBlocksWrites), 1);
    assert_eq!(world.end(), Offset(1));
}

/// The answer to a subscription is ignored during an install. Without a new subscription, the queue
/// would be one replica short until its leader changed (guarantee G10).
#[tokio::test]
async fn replica_resubscribes_after_installing_a_snapshot() {
    let mut world = World::follows();
    assert!(world.fetches(of_an_empty_queue()));
    let before = world.subscription().number;
    world.shard.handle_input(ShardInput::Incarnation(None));
    world.shard.handle_input(ShardInput::Incarnation(Some(BrokerIncarnation {
        incarnation: Incarnation(2),
        ..incarnation(1)
    })));
    world.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[2]) }, 1);
    assert!(world.subscription().number > before, "the new incarnation should have subscribed");
    world.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch: EPOCH });
    world.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;
    assert_eq!(world.subscription().log_end, Offset(1));
}

/// A corrupt replica asks each new leader for a snapshot. If an earlier one is installed after all,
/// the replica follows from there and the leader relies on its reports. The late snapshot would
/// discard the reported records (guarantee G1).
#[tokio::test]
async fn late_snapshot_is_not_installed_once_the_replica_follows_again() {
    let mut world = World::follows();
    world.shard.with_log(QUEUE, |log, ctx| log.on_log_unusable(ctx, "a flipped bit", None));
    world.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[2]) }, 1);
    assert!(world.fetches(of_an_empty_queue()));
    let epoch = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch, ..state(Some(2), &[2]) }, 2);
    world.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;

    let (peer, side, store) = (incarnation(2), Side::Dialed, StoreId(Uuid::nil()));
    world.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises: None }));
    let (number, last_epoch, end) = (world.subscription().number, Some(EPOCH), Offset(1));
    world.hears(side, PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number });
    for streamed in [batch(epoch, 1, &epoch_start()), batch(epoch, 2, &messages(4))] {
        let batches = streamed.bytes().clone();
        let run = AppendRun { queue: QUEUE, epoch, high_watermark: end, batches };
        world.hears(side, PeerFrame::Append(vec![run]));
    }
    world
        .until(|world| world.shard.queues[&QUEUE].log().replica().log().durable == Offset(6))
        .await;

    world.fetches(of_an_empty_queue());
    world.until(|world| !world.shard.queues[&QUEUE].log().is_installing()).await;
    assert_eq!(world.end(), Offset(6), "the replica should keep the records that it reported");
}

/// They describe another state. Mixed with the next snapshot's parts, they would form a log that
/// never existed (guarantee G1).
#[tokio::test]
async fn parts_of_an_abandoned_snapshot_are_ignored() {
    let mut world = World::follows();
    world.fetches(vec![head_of(&[epoch_start()])]);
    let given_up = world.shard.queues[&QUEUE].log().fetch_ticket();
    let epoch = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch, ..state(Some(2), &[1, 2]) }, 1);
    world.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch });
    let arrives = |world: &mut World, fetch| {
        for part in of_an_empty_queue() {
            world.shard.handle_input(ShardInput::Peer(PeerEvent::Snapshot {
                queue: QUEUE,
                fetch,
                part,
            }));
            world.shard.end_turn();
        }
        world.shard.queues[&QUEUE].log().is_installing()
    };
    assert!(!arrives(&mut world, given_up));
    assert!(arrives(&mut world, given_up + 1));
}

/// No checkpoint is written during a fetch. If the fetch fails, a restart uses the last checkpoint
/// and needs the messages settled since (guarantee G10).
#[tokio::test]
async fn nothing_is_compacted_while_a_snapshot_is_fetched() {
    let mut world = World::follows();
    let purge = Record::Purge { below: Offset(5), held: Vec::new() };
    let log = [epoch_start(), messages(4), purge];
    let bases = [0, 1, 5];
    let batches = log.iter().zip(bases).map(|(record, base)| batch(EPOCH, base, record));
    world.streamed(&batches.collect::<Vec<_>>(), 6);
    let offsets = OffsetRange::new(Offset(0), Offset(6));
    let may_compact = |world: &mut World| {
        let needs = [QueueExtent { queue: QUEUE, offsets }];
        !world.shard.live_ranges(&needs).is_empty()
    };
    world.fetches(vec![head_of(&[epoch_start(), messages(9)])]);
    assert!(!may_compact(&mut world));
    world.fetches(vec![SnapshotPart::Failed("its connection broke".to_owned())]);
    assert!(may_compact(&mut world));
}

/// The journal may install the new log between the compactor's request and the answer. It would
/// then discard every record that the answer omits (guarantee G1).
#[tokio::test]
async fn compactor_gets_no_live_ranges_for_a_log_that_is_being_replaced() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start())], 1);
    let needs = [QueueExtent { queue: QUEUE, offsets: OffsetRange::new(Offset(0), Offset(1)) }];
    assert_eq!(world.shard.live_ranges(&needs).len(), 1);
    assert!(world.fetches(of_an_empty_queue()));
    assert!(world.shard.live_ranges(&needs).is_empty());
}

impl World {
    /// Requests an unclean election of this empty replica, with broker 2 gone. The election waits
    /// for broker 3 to report that it has no better log.
    fn request_unclean_election(
        &mut self,
    ) -> oneshot::Receiver<Result<Box<QueueState>, ForceError>> {
        let (state, version) = (QueueState { epoch: EPOCH, ..state(Some(2), &[2, 3]) }, Version(1));
        let (last_epoch, log_end) = (Epoch(0), Offset(0));
        let (given_up, must_reply) = (state.isr.clone(), vec![incarnation(3)]);
        let order = ForceRequest {
            version,
            last_epoch,
            log_end,
            given_up,
            must_reply,
            lost: 0,
            maybe_more_lost: true,
        };
        let (reply, answer) = oneshot::channel();
        let gone = Some(incarnation(2));
        self.shard.force(ForceLeaderRequest { queue: QUEUE, state, version, gone, order, reply });
        answer
    }
}

/// The replica would start its epoch in a log that the journal is replacing, and lead with a
/// different log from the one that the operator was shown (guarantee G12).
#[tokio::test]
async fn unclean_election_and_snapshot_install_exclude_each_other() {
    let mut world = World::follows();
    assert!(world.fetches(of_an_empty_queue()));
    let refused = world
        .request_unclean_election()
        .try_recv()
        .expect("the request should be answered at once")
        .unwrap_err();
    assert!(refused.to_string().contains("a snapshot is replacing"), "{refused}");

    let mut world = World::follows();
    world.fetches(vec![head_of(&[epoch_start()])]);
    assert!(
        world.request_unclean_election().try_recv().is_err(),
        "the election should wait for broker 3"
    );
    assert!(!world.fetches(vec![SnapshotPart::End]));
}

/// If it kept its log, it could follow no leader, and the queue would stay one replica short
/// (guarantee G10).
#[tokio::test]
async fn replica_ahead_of_an_unclean_leader_is_rebuilt_as_a_new_member() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
    let epoch = Epoch(EPOCH.0 + 1);
    let (by, end) = (incarnation(2), Offset(1));
    let election = UncleanElection {
        epoch,
        by,
        at_ms: 1,
        end,
        lost: 4,
        maybe_more_lost: false,
        cleared: None,
    };
    let history =
        Box::new(LeaderHistory { unclean_election: Some(election), ..LeaderHistory::default() });
    world.reads(QueueState { epoch, history, ..state(Some(2), &[2]) }, 1);
    let number = world.subscription().number;
    let last_epoch = Some(EPOCH);
    let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number };
    world.hears(Side::Dialed, answer);
    assert_eq!(world.shard.context.guards.times(Guard::SupersededLogQuarantined), 1);
    let replica = world.shard.queues[&QUEUE].log().replica();
    assert!(replica.awaits_snapshot());
    assert_ne!(replica.member(), member(1));
}

/// The replica lost its log, is being rebuilt as a new member, and restarts before catching up. Its
/// old member id is still in the ISR, so under that id it could be elected without confirmed
/// messages (guarantee G1).
#[tokio::test]
async fn rebuilt_replica_keeps_its_new_member_id_after_a_restart() {
    let mut world = World::new();
    let store = StoreId(Uuid::from_u128(0xa2));
    world.starts_with_log(store, LogCondition::Ok);
    assert_eq!(world.shard.queues[&QUEUE].log().replica().member(), Member { store, ..member(1) });
}
