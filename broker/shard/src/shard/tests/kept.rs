//! Kept messages on a queue's leader.

use std::sync::atomic::Ordering;

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::ExchangeName;
use bellwether_queue::KEPT_AGE_MS_MAX;

use super::dead_letters::TARGET;
use super::relayed::{PUSH, Served, prefetch};
use super::schedules::ask;
use super::*;
use bellwether_telemetry::metrics::limits::HostBytes;

impl Served {
    /// An AMQP queue that keeps four rejected messages, at offsets 2 to 5.
    async fn with_kept() -> Served {
        let mut queue = Served::new(|world| {
            world.amqp = Some(AmqpDeclaration::default());
            world.dead_letters.exchange = Some(ExchangeName::new("lost").unwrap());
        })
        .await;
        let inbox = queue.attach(1, PUSH, prefetch(4));
        queue.publish(4);
        queue.commit().await;
        for offset in inbox.take() {
            queue.settle(1, Settlement::Reject, offset);
            queue.commit().await;
        }
        assert_eq!(queue.kept_and_dropped(), (4, 0));
        queue
    }

    fn kept_and_dropped(&self) -> (u64, u64) {
        let dropped = self.world.shard.context.environment.metrics.dead_letters_dropped.get();
        assert_eq!(self.log().machine().counts().dropped, dropped);
        (self.log().machine().kept_stats().rejected, dropped)
    }

    async fn kept_and_dropped_after(&mut self, ms: u64) -> (u64, u64) {
        self.advance(ms);
        self.commit().await;
        self.kept_and_dropped()
    }
}

#[tokio::test]
async fn kept_messages_are_not_pending_and_leave_once_they_have_a_route() {
    let mut queue = Served::with_kept().await;
    assert!(!queue.log().has_pending_dead_letters());
    queue.world.mail.bound.store(1, Ordering::Relaxed);
    assert_eq!(queue.kept_and_dropped_after(2_000).await, (0, 0));
    assert_eq!(queue.world.mail.taken().unwrap().parts[0].count(), 4);
}

const CAPPED: QueueId = QueueId(Uuid::from_u128(0xcab));

impl Served {
    /// Binds [`TARGET`] and the queues in `rooms`.
    fn bind(&self, rooms: &[(QueueId, usize)]) {
        self.world.mail.rooms.lock().extend(rooms.iter().copied());
        self.world.mail.bound.store(1, Ordering::Relaxed);
    }

    /// The size and the targets of the first transfer within `seconds`, which is then completed.
    async fn released_within(&mut self, seconds: u64) -> Option<(u64, Vec<QueueId>)> {
        for _ in 0..seconds {
            self.kept_and_dropped_after(1_000).await;
            if let Some(request) = self.world.mail.taken() {
                let carried = request.result(Vec::new());
                self.input(ShardInput::TransferFinished { queue: QUEUE, carried });
                self.commit().await;
                return Some((request.parts[0].count(), request.parts[0].routes[0].clone()));
            }
        }
        None
    }
}

#[tokio::test]
async fn target_that_stays_full_holds_kept_messages_back_from_no_other() {
    let mut queue = Served::with_kept().await;
    queue.bind(&[(CAPPED, 1)]);
    assert_eq!(queue.released_within(3).await, Some((1, vec![CAPPED, TARGET])));
    assert_eq!(queue.released_within(25).await, None);
    queue.bind(&[(CAPPED, 1)]);
    assert_eq!(queue.released_within(3).await, Some((1, vec![CAPPED, TARGET])));
    assert_eq!(queue.released_within(25).await, None, "each message that fits restarts the wait");
    assert_eq!(queue.released_within(10).await, Some((2, vec![TARGET])));
    assert_eq!(queue.kept_and_dropped(), (0, 0));
}

#[tokio::test]
async fn kept_messages_stay_while_all_their_targets_are_full() {
    let mut queue = Served::with_kept().await;
    queue.bind(&[(CAPPED, 0), (TARGET, 0)]);
    assert_eq!(queue.released_within(60).await, None);
    queue.bind(&[(TARGET, 3)]);
    assert_eq!(queue.released_within(25).await, None, "the other target may gain room too");
    assert_eq!(queue.released_within(10).await, Some((3, vec![TARGET])));
    assert_eq!(queue.released_within(60).await, None);
    assert_eq!(queue.kept_and_dropped(), (1, 0));
}

#[tokio::test]
async fn kept_messages_stay_bounded_when_a_policy_removes_the_exchange() {
    let mut queue = Served::with_kept().await;
    queue.world.dead_letters.exchange = None;
    queue.world.reads(state(Some(1), &[1]), 0);
    assert_eq!(queue.kept_and_dropped_after(2_000).await, (4, 0));
    assert!(!queue.log().has_pending_dead_letters());
}

#[tokio::test]
async fn idle_queue_drops_its_kept_messages_after_seven_days() {
    let mut queue = Served::with_kept().await;
    assert_eq!(queue.kept_and_dropped_after(KEPT_AGE_MS_MAX - 10_000).await, (4, 0));
    assert_eq!(queue.kept_and_dropped_after(20_000).await, (0, 4));
    assert_eq!(queue.log().machine().retained(), 0);
}

#[tokio::test]
async fn surplus_of_a_virtual_host_is_dropped_once_per_measurement() {
    let mut queue = Served::with_kept().await;
    let kept = queue.log().machine().kept_stats().bytes;
    let host = (VirtualHost::default(), HostBytes { used: 1_000, kept }, 1_000 + kept / 2);
    queue.world.shard.context.environment.metrics.limits.set_kept_surpluses([host].into_iter());
    for _ in 0..2 {
        assert_eq!(queue.kept_and_dropped_after(1_000).await, (2, 2));
    }
    assert_eq!(queue.log().machine().unsettled().next().unwrap().first.0, 4);
}

#[tokio::test]
async fn kept_messages_are_dropped_when_a_replica_lacks_disk_space() {
    let mut queue = Served::with_kept().await;
    let mut full = crate::test_support::record(incarnation(1));
    full.disk_full = true;
    Arc::make_mut(&mut queue.world.shard.context.brokers).brokers = vec![full];
    assert_eq!(queue.kept_and_dropped_after(1_000).await, (0, 4));
}

#[tokio::test]
async fn deadlines_of_kept_messages_are_logged() {
    let mut queue = Served::with_kept().await;
    queue.commit().await;
    let all = OffsetRange::new(Offset(2), Offset(6));
    assert_eq!(queue.log().machine().logged_as_kept(all), [all]);
}

#[tokio::test]
async fn redrive_moves_to_the_queue_itself() {
    let mut queue = Served::with_kept().await;
    let redrive = || BacklogRequest::RedriveKept { queue: "orders".parse().unwrap(), max: 3 };
    let answer = ask(&mut queue.world, redrive()).await;
    assert_eq!(answer, Ok(BacklogResponse::Changed { messages: 3 }));
    let transfer = queue.log().machine().current_transfer().unwrap();
    assert_eq!((transfer.is_move(), &transfer.routes), (true, &vec![vec![QUEUE]]));
    assert_eq!(queue.kept_and_dropped(), (1, 0));
}
