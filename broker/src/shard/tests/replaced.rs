//! A log whose place a snapshot takes.

use bellwether_coordinator::records::{LeaderHistory, UncleanElection};
use bellwether_journal::{LogCondition, QueueExtent};
use bellwether_log::Record;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::peer::AppendRun;
use bellwether_queue::Queue;
use bellwether_replication::{ForceError, ForceRequest};

use super::hostile::{EPOCH, batch, epoch_start, messages};
use super::*;
use crate::shard::guard::Guard;
use crate::shard::input::ForceLeaderRequest;
use crate::shard::ports::SnapshotPart;

/// The beginning of a snapshot of a queue with these records.
fn head_of(records: &[Record]) -> SnapshotPart {
    let mut queue = Queue::new();
    for record in records {
        queue.apply(queue.applied(), record, &mut Vec::new()).unwrap();
    }
    let (at, state) = (queue.applied(), queue.checkpoint().into());
    let epochs = vec![(EPOCH, Offset(0))];
    SnapshotPart::Head { at, high_watermark: at, epochs, state }
}

/// A snapshot of a queue in which there was never anything but the start of its epoch.
fn of_an_empty_queue() -> Vec<SnapshotPart> {
    vec![head_of(&[epoch_start()]), SnapshotPart::End]
}

/// Whoever gives it lacks confirmed messages, and came to lead all the same: the log here may be the last that has them (promise G1).
#[tokio::test]
async fn a_snapshot_that_ends_below_what_is_committed_here_takes_no_place() {
    let log = [batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))];
    let mut world = World::follows();
    world.streamed(&log, 5);
    assert!(!world.fetches(of_an_empty_queue()));
    assert_eq!(world.end(), Offset(5));
    let mut world = World::follows();
    world.streamed(&log, 1);
    assert!(world.fetches(of_an_empty_queue()), "nobody says that the messages were confirmed");
}

/// It would report what the log holds, and a moment later end where the snapshot does (promise G1).
#[tokio::test]
async fn a_copy_agrees_with_nobody_while_a_snapshot_takes_its_logs_place() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 1);
    assert!(world.fetches(of_an_empty_queue()));
    let next = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch: next, ..state(Some(2), &[1, 2]) }, 1);
    let number = world.subscription().number;
    world.told.0.lock().unwrap().clear();
    let (last_epoch, end) = (Some(EPOCH), Offset(5));
    let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch: next, last_epoch, end, number };
    world.hears(Side::Dialed, answer);
    assert_eq!(*world.told.0.lock().unwrap(), [], "it reports nothing");
    world.until(|world| !world.shard.queues[&QUEUE].is_installing()).await;
    assert_eq!(world.end(), Offset(1));
}

/// The batch would be appended to the log that is about to be discarded (guarantee G1).
#[tokio::test]
async fn a_batch_that_arrives_while_a_snapshot_is_installed_is_dropped() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start())], 1);
    assert!(world.fetches(of_an_empty_queue()));
    world.streamed(&[batch(EPOCH, 1, &messages(4))], 1);
    assert_eq!(world.shard.context.guards.times(Guard::NothingWhileInstalling), 1);
    assert_eq!(world.end(), Offset(1));
}

/// The answer was not heard, and it waited for one as long as that leader led: the queue had a copy fewer (promise G10).
#[tokio::test]
async fn a_copy_that_subscribed_while_a_snapshot_took_its_logs_place_subscribes_again() {
    let mut world = World::follows();
    assert!(world.fetches(of_an_empty_queue()));
    let before = world.subscription().number;
    world.shard.handle_input(ShardInput::Incarnation(None));
    world.shard.handle_input(ShardInput::Incarnation(Some(BrokerLife {
        incarnation: Incarnation(2),
        ..life(1)
    })));
    world.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[2]) }, 1);
    assert!(world.subscription().number > before, "it has asked in its new life");
    world.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch: EPOCH });
    world.until(|world| !world.shard.queues[&QUEUE].is_installing()).await;
    assert_eq!(world.subscription().log_end, Offset(1));
}

/// A damaged copy asks each new leader for a snapshot. If the one before is installed after all, it follows from there, and is counted on
/// for what it reports: the late snapshot would take that away again (promise G1).
#[tokio::test]
async fn a_snapshot_that_comes_when_the_copy_follows_again_takes_no_place() {
    let mut world = World::follows();
    world.shard.with_queue(QUEUE, |queue, ctx| queue.on_log_unusable(ctx, "a turned bit"));
    world.reads(QueueState { epoch: EPOCH, ..state(Some(2), &[2]) }, 1);
    assert!(world.fetches(of_an_empty_queue()));
    let epoch = Epoch(EPOCH.0 + 1);
    world.reads(QueueState { epoch, ..state(Some(2), &[2]) }, 2);
    world.until(|world| !world.shard.queues[&QUEUE].is_installing()).await;

    let (peer, side, store) = (life(2), Side::Dialed, StoreId(Uuid::nil()));
    world.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises: None }));
    let (number, last_epoch, end) = (world.subscription().number, Some(EPOCH), Offset(1));
    world.hears(side, PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number });
    for streamed in [batch(epoch, 1, &epoch_start()), batch(epoch, 2, &messages(4))] {
        let batches = streamed.bytes().clone();
        let run = AppendRun { queue: QUEUE, epoch, high_watermark: end, batches };
        world.hears(side, PeerFrame::Append(vec![run]));
    }
    world.until(|world| world.shard.queues[&QUEUE].replica.log().durable == Offset(6)).await;

    world.fetches(of_an_empty_queue());
    world.until(|world| !world.shard.queues[&QUEUE].is_installing()).await;
    assert_eq!(world.end(), Offset(6), "it has what it reported");
}

/// They are of another state. With parts of the next one they would make up a log that there never was (promise G1).
#[tokio::test]
async fn parts_of_a_snapshot_that_was_given_up_do_not_get_into_the_next_one() {
    let mut world = World::follows();
    world.fetches(vec![head_of(&[epoch_start()])]);
    let given_up = world.shard.queues[&QUEUE].fetch;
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
        world.shard.queues[&QUEUE].is_installing()
    };
    assert!(!arrives(&mut world, given_up));
    assert!(arrives(&mut world, given_up + 1));
}

/// No checkpoint is written while a snapshot comes. Should it not arrive, the next start begins with the last one, and counts on what was settled
/// since (promise G10).
#[tokio::test]
async fn nothing_is_let_go_while_a_snapshot_comes() {
    let mut world = World::follows();
    let purge = Record::Purge { below: Offset(5), held: Vec::new() };
    let log = [epoch_start(), messages(4), purge];
    let bases = [0, 1, 5];
    let batches = log.iter().zip(bases).map(|(record, base)| batch(EPOCH, base, record));
    world.streamed(&batches.collect::<Vec<_>>(), 6);
    let offsets = OffsetRange::new(Offset(0), Offset(6));
    let let_go = |world: &mut World| {
        let needs = [QueueExtent { queue: QUEUE, offsets }];
        !world.shard.live_ranges(&needs).is_empty()
    };
    world.fetches(vec![head_of(&[epoch_start(), messages(9)])]);
    assert!(!let_go(&mut world));
    world.fetches(vec![SnapshotPart::Failed("its connection broke".to_owned())]);
    assert!(let_go(&mut world));
}

/// The journal may have put the new log in place between asking and being answered: what the answer does not name would go (promise G1).
#[tokio::test]
async fn the_cleaner_is_told_nothing_of_a_log_that_is_being_replaced() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start())], 1);
    let needs = [QueueExtent { queue: QUEUE, offsets: OffsetRange::new(Offset(0), Offset(1)) }];
    assert_eq!(world.shard.live_ranges(&needs).len(), 1);
    assert!(world.fetches(of_an_empty_queue()));
    assert!(world.shard.live_ranges(&needs).is_empty());
}

impl World {
    /// Broker 2 is gone, and the empty copy here is to lead without the in-sync set, once broker 3 has said that it is of no use.
    fn is_ordered_to_lead(&mut self) -> oneshot::Receiver<Result<Box<QueueState>, ForceError>> {
        let (state, version) = (QueueState { epoch: EPOCH, ..state(Some(2), &[2, 3]) }, Version(1));
        let (last_epoch, log_end) = (Epoch(0), Offset(0));
        let (given_up, must_reply) = (state.isr.clone(), vec![life(3)]);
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
        let gone = Some(life(2));
        self.shard.force(ForceLeaderRequest { queue: QUEUE, state, version, gone, order, reply });
        answer
    }
}

/// It would begin its epoch in a log that the journal is replacing, and lead with another than the operator was shown (promise G12).
#[tokio::test]
async fn an_order_to_lead_and_a_snapshot_never_both_take_effect() {
    let mut world = World::follows();
    assert!(world.fetches(of_an_empty_queue()));
    let refused = world.is_ordered_to_lead().try_recv().expect("it is answered").unwrap_err();
    assert!(refused.to_string().contains("a snapshot is replacing"), "{refused}");

    let mut world = World::follows();
    world.fetches(vec![head_of(&[epoch_start()])]);
    assert!(world.is_ordered_to_lead().try_recv().is_err(), "it waits for broker 3");
    assert!(!world.fetches(vec![SnapshotPart::End]));
}

/// Kept for itself it would follow nobody, and the queue have a copy fewer for good (promise G10).
#[tokio::test]
async fn a_copy_with_what_a_forced_leader_lacks_is_fetched_anew_as_another_member() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 5);
    let epoch = Epoch(EPOCH.0 + 1);
    let (by, end) = (life(2), Offset(1));
    let taint = UncleanElection {
        epoch,
        by,
        at_ms: 1,
        end,
        lost: 4,
        maybe_more_lost: false,
        cleared: None,
    };
    let history =
        Box::new(LeaderHistory { unclean_election: Some(taint), ..LeaderHistory::default() });
    world.reads(QueueState { epoch, history, ..state(Some(2), &[2]) }, 1);
    let number = world.subscription().number;
    let last_epoch = Some(EPOCH);
    let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number };
    world.hears(Side::Dialed, answer);
    assert_eq!(world.shard.context.guards.times(Guard::SupersededGivenUp), 1);
    let replica = &world.shard.queues[&QUEUE].replica;
    assert!(replica.awaits_snapshot());
    assert_ne!(replica.member(), member(1));
}

/// The copy lost its log, began anew as another member, and restarts before it has caught up. The member that it was is still in the in-sync
/// set: as that one it could be elected, and lack confirmed messages (promise G1).
#[tokio::test]
async fn a_copy_that_began_anew_is_not_the_member_that_it_was_after_a_restart() {
    let mut world = World::new();
    let store = StoreId(Uuid::from_u128(0xa2));
    world.starts_with_log(store, LogCondition::Ok);
    assert_eq!(world.shard.queues[&QUEUE].replica.member(), Member { store, ..member(1) });
}
