//! Waves: when publishes and acks are held, and everything that ends the hold.

use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::ProducerName;

use super::super::input::{ConsumerSettle, QueuePublish};
use super::coalescing::message;
use super::isolation::OutcomeRecorder;
use super::keyed::RecordingConsumer;
use super::*;

/// A leader with one follower, which reports nothing durable until [`Leading::commit`]. Its clock
/// moves only when the test moves it.
struct Leading {
    world: World,
    now: Instant,
    follower: ConnectionId,
    producer: Arc<OutcomeRecorder>,
}

impl Leading {
    /// Holds back once `publishes` publishes wait for their commit.
    async fn new(publishes: usize) -> Leading {
        let mut world = World::with(|journal| journal.segment_bytes = 16 << 20);
        world.set_coordinator_reachable(true);
        world.reads(state(Some(1), &[1, 2]), 0);
        let follower = world.is_followed().await;
        let now = Instant::now() + Duration::from_secs(1);
        world.shard.with_queue(QUEUE, |queue, ctx| {
            queue.log().lease_grants(incarnation(2)).extend(now + TIMEOUT);
            queue.log().renew_lease(ctx);
        });
        world.shard.set_wave_threshold(WaveThreshold { publishes, queues: 1, quiet_publishes: 0 });
        Leading { world, now, follower, producer: Arc::default() }
    }

    /// A leader whose consumer has received message 5, and which is holding back behind message 10.
    async fn with_delivery() -> (Leading, Arc<RecordingConsumer>) {
        let (mut leader, consumer) = (Leading::new(1).await, Arc::<RecordingConsumer>::default());
        leader.attach(consumer.clone());
        leader.publish(message(5));
        leader.commit().await;
        assert_eq!(consumer.take(), ["@2 orders 5"]);
        leader.publish(message(10));
        (leader, consumer)
    }

    /// Attaches a consumer with a prefetch of 1. Its `Consumers` record takes offset 1.
    fn attach(&mut self, consumer: Arc<RecordingConsumer>) {
        let answer = self.world.request_attach(self.now, consumer, 1, None);
        self.world.await_followed_attach(answer, self.follower);
    }

    /// Runs a turn, and then any that the shard asks for.
    fn turn(&mut self, input: Option<ShardInput>) {
        self.world.shard.turn(self.now, WakeReason::Event, [], input);
        while self.world.shard.has_more_work() {
            self.world.shard.turn(self.now, WakeReason::Event, [], []);
        }
    }

    fn publish(&mut self, publish: QueuePublish) {
        let publish = QueuePublish { origin: self.producer.clone(), ..publish };
        self.turn(Some(ShardInput::Publish(vec![publish])));
    }

    /// Settles the first message.
    fn settle(&mut self, settlement: Settlement) {
        self.settle_nth(1, settlement);
    }

    /// Settles the message with this number, counted from 1. It is also the settle's number.
    fn settle_nth(&mut self, number: u64, settlement: Settlement) {
        let offset = number + 1;
        self.turn(Some(ShardInput::Settle(vec![ConsumerSettle {
            queue: QUEUE,
            consumer: ConsumerKey(1),
            number,
            epoch: Epoch(1),
            settlement,
            ranges: vec![OffsetRange::new(Offset(offset), Offset(offset + 1))],
            to: None,
            revocations_seen: None,
            step: None,
            annotations: None,
            retry_after_ms: None,
            cause: Default::default(),
        }])));
    }

    /// Commits what is appended now, but not what that releases.
    async fn commit(&mut self) {
        let end = self.world.end();
        while self.world.shard.queues[&QUEUE].log().replica().log().durable < end {
            tokio::time::timeout(TIMEOUT, self.world.wake.notified())
                .await
                .expect("timed out waiting for a journal sync");
            self.turn(None);
        }
        let frames = vec![PeerFrame::Durable(vec![(QUEUE, Epoch(1), end)])];
        let (peer, side, connection) = (incarnation(2), Side::Accepted, self.follower);
        self.turn(Some(ShardInput::Peer(PeerEvent::Frames { peer, side, connection, frames })));
    }

    /// The tokens that were confirmed since the last call.
    fn confirmed(&self) -> Vec<u64> {
        let sent = self.producer.sent();
        assert!(sent.iter().all(|(_, error)| error.is_none()), "{sent:?}");
        sent.into_iter().map(|(token, _)| token).collect()
    }
}

#[tokio::test]
async fn publishes_beyond_the_threshold_wait_for_the_commit_and_then_share_a_record() {
    let mut leader = Leading::new(2).await;
    [10, 20, 30, 40].into_iter().for_each(|number| leader.publish(message(number)));
    assert_eq!(leader.world.numbers_by_record(), [[10], [20]]);
    leader.commit().await;
    assert_eq!(leader.world.numbers_by_record(), [vec![10], vec![20], vec![30, 40]]);
    assert_eq!(
        leader.confirmed(),
        [10, 20],
        "only committed publishes may be confirmed (guarantee G1)"
    );
    leader.commit().await;
    assert_eq!(leader.confirmed(), [30, 40]);

    leader.publish(message(50));
    assert_eq!(leader.world.numbers_by_record().len(), 4, "an idle shard holds nothing back");
}

#[tokio::test]
async fn quiet_publishes_are_not_held_and_never_overtake_held_ones() {
    let mut leader = Leading::new(1).await;
    leader.world.shard.set_wave_threshold(WaveThreshold {
        publishes: 1,
        queues: 1,
        quiet_publishes: 2,
    });
    [10, 20, 30, 40].into_iter().for_each(|number| leader.publish(message(number)));
    // The first publish counts too, although nothing was held when it arrived.
    assert_eq!(leader.world.numbers_by_record(), [[10], [20]]);
    leader.now += Duration::from_millis(900);
    leader.turn(None);
    assert_eq!(leader.world.numbers_by_record()[2..], [[30, 40]]);
    // A pause does not make a busy producer quiet at once.
    leader.publish(message(50));
    assert_eq!(leader.world.numbers_by_record().len(), 3);
    // The producer is quiet again, but 50 is still held (guarantee G5).
    leader.now += Duration::from_millis(200);
    leader.publish(message(60));
    assert_eq!(leader.world.numbers_by_record().len(), 3);
    leader.now += Duration::from_millis(50);
    leader.turn(None);
    assert_eq!(leader.world.numbers_by_record()[3..], [[50, 60]]);
    leader.publish(message(70));
    assert_eq!(leader.world.numbers_by_record()[4..], [[70]]);
}

/// G5 and G7.
#[tokio::test]
async fn a_wave_keeps_each_producers_order_and_stores_a_retry_once() {
    let mut leader = Leading::new(1).await;
    let other = |number| QueuePublish {
        producer: Some(ProducerName::new("bank").unwrap()),
        ..message(number)
    };
    for publish in [message(10), message(20), other(21), message(30), other(31), message(20)] {
        leader.publish(publish);
    }
    leader.commit().await;
    let mut records = leader.world.numbers_by_record();
    records.sort();
    assert_eq!(records, [vec![10], vec![20, 30], vec![21, 31]]);
    leader.commit().await;
    assert_eq!(leader.confirmed().len(), 6);
}

/// G10: a queue that cannot commit must not stop the others.
#[tokio::test]
async fn the_time_limit_ends_the_hold_without_a_commit() {
    let mut leader = Leading::new(1).await;
    [10, 20].into_iter().for_each(|number| leader.publish(message(number)));
    assert_eq!(leader.world.numbers_by_record(), [[10]]);
    assert!(!leader.world.shard.is_idle(Duration::ZERO), "a tick must end the hold");
    leader.now += Duration::from_millis(250);
    leader.turn(None);
    assert_eq!(leader.world.numbers_by_record(), [[10], [20]]);
}

#[tokio::test]
async fn the_byte_limit_ends_the_hold_without_a_commit() {
    let mut leader = Leading::new(1).await;
    leader.publish(message(10));
    let messages = MessageBlock::from_messages([(None, vec![20; 8 << 20].into())]);
    leader.publish(QueuePublish { messages, ..message(20) });
    assert_eq!(leader.world.end(), Offset(3));
}

#[tokio::test]
async fn enough_publishes_per_queue_start_a_wave_before_the_previous_one_commits() {
    let mut leader = Leading::new(1).await;
    (10..42).for_each(|number| leader.publish(message(number)));
    assert_eq!(leader.world.numbers_by_record(), [[10]]);
    leader.publish(message(42));
    assert_eq!(leader.world.numbers_by_record(), [vec![10], (11..=42).collect()]);
    assert!(
        leader.confirmed().is_empty(),
        "only committed publishes may be confirmed (guarantee G1)"
    );
}

#[tokio::test]
async fn a_purge_does_not_overtake_the_publishes_that_were_held_before_it() {
    let mut leader = Leading::new(1).await;
    [10, 20, 30].into_iter().for_each(|number| leader.publish(message(number)));
    let (reply, mut purged) = oneshot::channel();
    leader.turn(Some(ShardInput::Purge { queue: QUEUE, reply }));
    leader.commit().await;
    assert!(purged.try_recv().unwrap().is_ok());
    assert_eq!(leader.confirmed(), [10, 20, 30]);
}

#[tokio::test]
async fn a_count_includes_the_publishes_that_were_held_before_it() {
    let mut leader = Leading::new(1).await;
    [10, 20, 30].into_iter().for_each(|number| leader.publish(message(number)));
    let (reply, mut counts) = oneshot::channel();
    leader.turn(Some(ShardInput::Counts { queue: QUEUE, touch: false, committed: true, reply }));
    leader.commit().await;
    assert_eq!(counts.try_recv().unwrap().unwrap().ready, 3);
}

/// G3. The ack frees its prefetch at once.
#[tokio::test]
async fn a_held_ack_is_confirmed_only_after_its_own_commit() {
    let (mut leader, consumer) = Leading::with_delivery().await;
    let end = leader.world.end();
    leader.settle(Settlement::Ack);
    assert_eq!(leader.world.end(), end);
    leader.commit().await;
    assert_eq!(consumer.take(), ["@3 orders 10"]);
    leader.commit().await;
    assert_eq!(consumer.take(), ["settled 1"]);
}

#[tokio::test]
async fn a_requeue_is_not_held() {
    let (mut leader, consumer) = Leading::with_delivery().await;
    leader.settle(Settlement::Return);
    leader.commit().await;
    assert_eq!(consumer.take(), ["settled 1", "@2 orders 5"]);
}

#[tokio::test]
async fn a_handover_first_appends_what_is_held() {
    let (mut leader, consumer) = Leading::with_delivery().await;
    leader.settle(Settlement::Ack);
    leader.publish(message(20));
    leader.turn(Some(ShardInput::HandOver { begin: true, reply: oneshot::channel().0 }));
    leader.commit().await;
    assert_eq!(leader.confirmed(), [5, 10, 20]);
    assert!(consumer.take().contains(&"settled 1".to_owned()));
}

/// G11: what was only held is not done, and what was appended is unknown.
#[tokio::test]
async fn a_deposed_leader_fails_what_it_holds() {
    let (mut leader, consumer) = Leading::with_delivery().await;
    assert_eq!(leader.confirmed(), [5]);
    leader.settle(Settlement::Ack);
    leader.publish(message(20));
    let end = leader.world.end();
    // This does not release the wave first, just as a failed state change or journal would not.
    leader.world.reads(QueueState { epoch: Epoch(2), ..state(Some(2), &[1, 2]) }, 1);
    leader.turn(None);
    assert_eq!(leader.world.end(), end);
    assert_eq!(consumer.take(), ["settle 1: NotLeader, NotDone", "closed: NotLeader"]);
    let unknown = Some((ErrorCode::Unconfirmed, Outcome::Unknown));
    let not_done = Some((ErrorCode::NotLeader, Outcome::NotDone));
    assert_eq!(leader.producer.sent(), [(10, unknown), (20, not_done)]);
}

/// Commits a wave of two publishes in 10 ms, with a third one held.
async fn after_a_slow_wave() -> Leading {
    let mut leader = Leading::new(2).await;
    [10, 20, 30].into_iter().for_each(|number| leader.publish(message(number)));
    leader.now += Duration::from_millis(10);
    leader.commit().await;
    assert_eq!(leader.confirmed(), [10, 20]);
    assert_eq!(leader.world.numbers_by_record(), [[10], [20]]);
    leader
}

#[tokio::test]
async fn the_wave_after_a_slow_one_waits_for_the_confirmed_producers() {
    let mut leader = after_a_slow_wave().await;
    [40, 50].into_iter().for_each(|number| leader.publish(message(number)));
    assert_eq!(leader.world.numbers_by_record(), [vec![10], vec![20], vec![30, 40, 50]]);
}

#[tokio::test]
async fn the_wait_for_confirmed_producers_ends_when_nothing_arrives() {
    let mut leader = after_a_slow_wave().await;
    leader.now += Duration::from_millis(10);
    leader.turn(None);
    assert_eq!(leader.world.numbers_by_record(), [[10], [20], [30]]);
}

/// G3: the first record's commit must not confirm the acks that were held behind it.
#[tokio::test]
async fn acks_behind_an_uncommitted_ack_share_the_next_record() {
    let (mut leader, consumer) = (Leading::new(99).await, Arc::<RecordingConsumer>::default());
    leader.attach(consumer.clone());
    [10, 20, 30].into_iter().for_each(|number| leader.publish(message(number)));
    leader.commit().await;
    let end = leader.world.end();
    (1..=3).for_each(|number| leader.settle_nth(number, Settlement::Ack));
    assert_eq!(consumer.take(), ["@2 orders 10", "@3 orders 20", "@4 orders 30"]);
    assert_eq!(leader.world.end(), end.plus(1));
    leader.commit().await;
    assert_eq!((consumer.take(), leader.world.end()), (vec!["settled 1".to_owned()], end.plus(2)));
    leader.commit().await;
    assert_eq!(consumer.take(), ["settled 3"]);
}
