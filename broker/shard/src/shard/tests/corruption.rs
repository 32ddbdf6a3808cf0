//! Log corruption: when a replica discards its corrupt log, and when it must keep it.

use bellwether_journal::{LogCondition, ReadError, RecoveredLog};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::Subscription;

use super::isolation::OutcomeRecorder;
use super::*;
use crate::shard::background_io::ReadReservation;

impl World {
    /// Answers the latest subscription as leader broker 2, which has every record of this log.
    fn is_answered(&mut self) {
        let Subscription { epoch, last_epoch, log_end: end, number, .. } = self.subscription();
        let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number };
        self.hears(Side::Dialed, answer);
    }

    /// Recovers a log of `store` that has no readable records, as at startup.
    pub(super) fn starts_with_log(&mut self, store: StoreId, condition: LogCondition) {
        self.shard.context.logs.create_as(QUEUE, store);
        let (checkpoint, start, end) = (None, Offset(0), Offset(0));
        self.shard.recover(RecoveredLog {
            queue: QUEUE,
            store,
            checkpoint,
            start,
            end,
            synced_end: None,
            condition,
        });
        self.shard.end_turn();
    }

    pub(super) fn report_corruption(&mut self) {
        let what = "a bit has flipped".to_owned();
        self.shard.handle_input(ShardInput::CorruptionFound { queue: QUEUE, what });
        self.shard.end_turn();
    }
}

/// Discarding the only replica for one corrupt message would lose all the others.
#[tokio::test]
async fn last_replica_keeps_serving_although_it_is_corrupt() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.report_corruption();
    world.report_corruption();
    let queue = &world.shard.queues[&QUEUE];
    assert!(
        queue.log().replica().serving_epoch().is_some() && !queue.log().replica().awaits_snapshot()
    );
    let why = queue
        .log()
        .replica_status(&world.shard.context)
        .why
        .expect("the status should explain the corruption");
    assert!(why.contains("a bit has flipped") && why.contains("No other in-sync replica"), "{why}");
    let metrics = world.shard.context.environment.metrics.clone();
    assert_eq!((metrics.damaged_copies.get(), metrics.damaged_copies_kept.get()), (1, 1));
    // Once another leader answers, this replica is no longer the last one.
    let elected = QueueState { epoch: Epoch(2), ..state(Some(2), &[1, 2]) };
    world.reads(elected, 1);
    assert!(!world.shard.queues[&QUEUE].log().replica().awaits_snapshot());
    world.is_answered();
    assert!(world.shard.queues[&QUEUE].log().replica().awaits_snapshot());
    assert_eq!(metrics.damaged_copies_kept.get(), 0);
}

/// A sync completes in the turn that finds the corruption. If its report followed the new
/// subscription, the leader would consider the replica intact, and each could discard its log in
/// favour of the other's (guarantee G1).
#[tokio::test]
async fn corrupt_replica_sends_no_durable_report_after_resubscribing() {
    let mut world = World::follows();
    world.sent.0.lock().clear();
    world.shard.context.report_durable(incarnation(2), QUEUE, invalid_peer::EPOCH, world.end());
    world.report_corruption();
    let sent = world.sent.0.lock();
    assert!(matches!(sent[..], [PeerFrame::Durable(_), PeerFrame::Subscribe(_)]), "{sent:?}");
}

/// The leader's machine may be permanently lost without anyone knowing yet. There would then be no
/// source for the rebuild (guarantee G10).
#[tokio::test]
async fn corrupt_follower_is_rebuilt_only_after_its_leader_answers_again() {
    let mut world = World::new();
    world.reads(state(Some(2), &[1, 2]), 0);
    world.is_answered();
    world.report_corruption();
    let queue = &world.shard.queues[&QUEUE];
    assert!(!queue.log().replica().awaits_snapshot() && queue.log().is_retained_corrupt());
    world.is_answered();
    let queue = &world.shard.queues[&QUEUE];
    assert!(queue.log().replica().awaits_snapshot() && !queue.log().is_retained_corrupt());
    assert_ne!(
        queue.log().replica().member(),
        member(1),
        "the replica should be rebuilt as a new member"
    );
}

/// One follower report both commits the waiting publishes and ends the leadership. The producers
/// must still get their confirms.
#[tokio::test]
async fn corrupt_leader_confirms_replicated_publishes_before_resigning() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    world.goes_down(connection);
    world.report_corruption();
    let (producer, log_end) = (Arc::new(OutcomeRecorder::default()), world.end());
    world.publishes_for(&producer, 1);
    let end = world.end();
    world.until(|world| world.shard.queues[&QUEUE].log().replica().log().durable >= end).await;
    let (epoch, last_epoch) = (Epoch(1), Some(Epoch(1)));
    let subscription = Subscription {
        queue: QUEUE,
        epoch,
        member: member(2),
        last_epoch,
        log_end,
        number: 2,
        rank: None,
        evidence: None,
    };
    world.hears_on(PeerFrame::Subscribe(vec![subscription]), connection);
    assert!(
        world.shard.queues[&QUEUE].log().replica().leader_epoch().is_some(),
        "the leader should stay until the follower reports its durable offset"
    );
    world.has_everything(connection);
    assert_eq!(producer.sent(), [(1, None)]);
    assert_eq!(world.shard.queues[&QUEUE].log().replica().leader_epoch(), None);
}

/// The follower needs the unreadable batch, so a leader that waited for it to catch up would wait
/// forever (guarantee G10).
#[tokio::test]
async fn leader_resigns_for_a_follower_whose_stream_is_blocked_by_corruption() {
    let mut world = World::new();
    world.reads(QueueState { min_isr: 2, ..state(Some(1), &[1, 2]) }, 0);
    world.is_followed().await;
    let ticket = world.shard.context.next_ticket();
    *world.log_mut().stream_ticket(incarnation(2)) = Some(ticket);
    world.publishes_for(&Arc::new(OutcomeRecorder::default()), 1);
    world.shard.context.begin(Instant::now() + Duration::from_secs(10));
    let what = "a bit has flipped".to_owned();
    let result = Err(ReadError::Damaged { segment: 0, position: 0, what });
    let purpose = ReadPurpose::Stream { to: incarnation(2), ticket, anew: false };
    let held = ReadReservation::default();
    world.shard.handle_completion(IoCompletion::Read { queue: QUEUE, purpose, result, held });
    assert!(
        world.shard.queues[&QUEUE].log().is_retained_corrupt(),
        "the corrupt log should be kept while broker 2 lags"
    );
    world.shard.end_turn();
    assert_eq!(world.shard.queues[&QUEUE].log().replica().leader_epoch(), None);
}

/// The record may have been settled or repaired by then. Without a retry, every later record would
/// wait forever (guarantee G10).
#[tokio::test]
async fn failed_read_on_the_last_replica_is_retried() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let ticket = world.shard.context.next_ticket();
    *world.log_mut().apply_ticket() = Some(ticket);
    let what = "a bit has flipped".to_owned();
    let result = Err(ReadError::Damaged { segment: 0, position: 0, what });
    let (purpose, held) = (ReadPurpose::Apply { ticket }, ReadReservation::default());
    world.shard.handle_completion(IoCompletion::Read { queue: QUEUE, purpose, result, held });
    let again = tokio::time::timeout(TIMEOUT, world.answers.recv()).await;
    world
        .shard
        .handle_completion(again.expect("timed out waiting for the read to be retried").unwrap());
    assert_eq!(*world.log_mut().apply_ticket(), None);
}

/// Corruption may hide confirmed messages at the end of the log. Under its old member id, which is
/// in the ISR, the replica could be elected without them (guarantee G1).
#[tokio::test]
async fn log_found_corrupt_at_startup_is_rebuilt_as_a_new_member() {
    let mut world = World::new();
    world.starts_with_log(member(1).store, LogCondition::Corrupt("a bit has flipped".to_owned()));
    let replica = world.shard.queues[&QUEUE].log().replica();
    assert!(replica.awaits_snapshot());
    assert_ne!(replica.member(), member(1));
}
