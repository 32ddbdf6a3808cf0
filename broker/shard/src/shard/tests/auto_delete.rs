//! Auto-delete and queue expiry.

use bellwether_protocol::client::Settlement;

use super::super::input::DeletePermit;
use super::*;

const HOUR: Duration = Duration::from_hours(1);

impl World {
    /// Asks the leader for permission to auto-delete the queue.
    fn prepare_auto_delete(&mut self) -> Result<DeletePermit, ErrorCode> {
        let (reply, mut prepared) = oneshot::channel();
        self.shard.handle_input(ShardInput::PrepareAutoDelete { queue: QUEUE, reply });
        prepared.try_recv().unwrap().map_err(|error| error.code)
    }

    /// The number of auto-deletes requested since the last call.
    fn auto_deletes_requested(&self) -> usize {
        std::mem::take(&mut *self.keeper.unused.lock()).len()
    }

    pub(super) fn detaches(&mut self) {
        self.shard.handle_input(ShardInput::Detach { queue: QUEUE, consumer: ConsumerKey(1) });
        self.shard.end_turn();
    }
}

#[tokio::test]
async fn queue_expires_only_after_an_hour_without_consumers() {
    let mut world = World::new();
    world.lifetime.expires_ms = Some(3_600_000);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let _consumer = world.attaches_holding(1, None);
    let left = Instant::now() + HOUR * 3;
    world.shard.turn(left, WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0, "a queue with a consumer should not expire");
    world.detaches();
    world.shard.turn(left + HOUR - Duration::from_secs(1), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0);
    world.shard.turn(left + HOUR, WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
    world.shard.turn(left + HOUR + Duration::from_secs(1), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0, "a pending delete should not be requested again");
    assert_eq!(world.prepare_auto_delete().unwrap().declared, Some(Version(0)));
}

/// A client redeclares the queue after the leader has found it unused, but before the delete. The
/// client was told that the queue exists, so the delete must fail. Guarantee G8 covers deleted
/// queues; this test covers a queue that must not be deleted.
#[tokio::test]
async fn redeclare_restarts_the_expiry_timer() {
    let mut world = World::new();
    world.lifetime.expires_ms = Some(3_600_000);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let now = Instant::now() + HOUR * 2;
    world.shard.turn(now, WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
    world.declared = Version(1);
    world.reads(state(Some(1), &[1]), 0);
    assert_eq!(world.prepare_auto_delete().unwrap_err(), ErrorCode::InUse);
    world.shard.turn(now + HOUR - Duration::from_secs(1), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0);
    world.shard.turn(now + HOUR, WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
}

#[tokio::test]
async fn last_detach_triggers_auto_delete_except_during_shutdown() {
    for stops in [false, true] {
        let mut world = World::new();
        world.lifetime.auto_delete = true;
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        let _consumer = world.attaches_holding(1, None);
        if stops {
            let (reply, _waiting) = oneshot::channel();
            world.shard.handle_input(ShardInput::HandOver { begin: true, reply });
        }
        world.detaches();
        assert_eq!(world.auto_deletes_requested(), usize::from(!stops));
    }
}

/// The previous leader's consumers are still looking for the new one.
#[tokio::test]
async fn auto_delete_waits_for_the_previous_leaders_consumers() {
    let mut world = World::new();
    (world.lifetime.auto_delete, world.used) = (true, true);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let began = Instant::now();
    world.shard.turn(began + Duration::from_secs(59), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0);
    world.shard.turn(began + Duration::from_secs(61), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
}

/// A leader that loses its followers redirects its consumers. If a remaining consumer then
/// detaches, the queue must survive, because the others still hold its messages.
#[tokio::test]
async fn auto_delete_waits_for_redirected_consumers_although_another_detaches() {
    let mut world = World::new();
    world.lifetime.auto_delete = true;
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let _consumer = world.attaches_holding(1, None);
    let now = Instant::now();
    world.with_work_queue(|queue, _, _| queue.expect_consumers(now));
    world.detaches();
    world.shard.turn(now + Duration::from_secs(59), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0);
    world.shard.turn(now + Duration::from_secs(61), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
}

/// During a two-minute partition the leader redirects its consumers and rejects their attaches.
/// They need time to return afterwards, or the queue would be deleted with its confirmed messages
/// (guarantee G1).
#[tokio::test]
async fn time_spent_isolated_does_not_count_as_unused() {
    let (minutes, second) = (Duration::from_mins(2), Duration::from_secs(1));
    for expires_ms in [None, Some(60_000)] {
        let mut world = World::new();
        (world.lifetime.expires_ms, world.lifetime.auto_delete) =
            (expires_ms, expires_ms.is_none());
        world.used = true;
        world.reads(state(Some(1), &[1, 2]), 0);
        let connection = world.is_followed().await;
        world.goes_down(connection);
        world.set_coordinator_reachable(false);
        let healed = Instant::now() + minutes;
        world.shard.turn(healed - second, WakeReason::Tick, [], []);
        world.shard.turn(healed, WakeReason::Event, [], [ShardInput::CoordinatorReachable(true)]);
        world.shard.turn(healed + second * 59, WakeReason::Tick, [], []);
        assert_eq!(world.auto_deletes_requested(), 0, "{expires_ms:?}");
        world.shard.turn(healed + second * 61, WakeReason::Tick, [], []);
        assert_eq!(world.auto_deletes_requested(), 1, "{expires_ms:?}");
    }
}

/// Otherwise a new policy would at once delete every long-idle queue, with its messages.
#[tokio::test]
async fn expiry_set_by_a_policy_counts_from_when_the_policy_applies() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let later = Instant::now() + HOUR * 5;
    world.shard.turn(later, WakeReason::Tick, [], []);
    world.lifetime.expires_ms = Some(3_600_000);
    world.shard.context.begin(later);
    world.reads(state(Some(1), &[1]), 0);
    world.shard.turn(later + HOUR - Duration::from_secs(1), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 0);
    world.shard.turn(later + HOUR + Duration::from_secs(1), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
}

/// Ticking a hundred times a second with no timer due costs more CPU than ten thousand idle queues.
#[tokio::test]
async fn a_shard_is_idle_until_shortly_before_one_of_its_queues_has_to_act() {
    let mut world = World::new();
    world.lifetime.expires_ms = Some(3_600_000);
    world.reads(QueueState { replicas: vec![BrokerId(1)], ..state(Some(1), &[1]) }, 0);
    world.serves().await;
    let begun = Instant::now();
    let mut is_idle = |at: Instant, time| {
        world.shard.turn(at, WakeReason::Tick, [], []);
        world.shard.is_idle(time)
    };
    let (short, long) = (Duration::from_millis(10), Duration::from_secs(10));
    assert!(is_idle(begun, long));
    let soon = begun + HOUR - Duration::from_secs(5);
    assert!(is_idle(soon, short));
    assert!(!is_idle(soon, long));
}

/// Deleting the queue before the reject commits would lose the dead letter.
#[tokio::test]
async fn reject_by_the_last_consumer_blocks_auto_delete() {
    let mut world = World::new();
    world.lifetime.auto_delete = true;
    let mut world = world.with_dead_letters().await;
    world.takes(&[None]).await.unwrap();
    let _consumer = world.attaches_holding(1, None);
    world.settles(1, Settlement::Reject, (1, 2));
    world.detaches();
    assert_eq!(world.prepare_auto_delete().err(), Some(ErrorCode::InUse));
    world.until(|world| world.shard.queues[&QUEUE].log().machine().has_dead_letters()).await;
    assert_eq!(world.auto_deletes_requested(), 0);
}

#[tokio::test]
async fn expiry_waits_for_the_routing_gate() {
    let mut world = World::new();
    world.lifetime.expires_ms = Some(90_000);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.finish_takeover();
    outdated_limits::close_gate(&mut world);
    let began = Instant::now();
    let after = |seconds| began + Duration::from_secs(seconds);
    for seconds in [100, 200] {
        world.shard.turn(after(seconds), WakeReason::Tick, [], []);
    }
    assert_eq!(world.auto_deletes_requested(), 0);
    outdated_limits::open_gate(&mut world);
    world.shard.turn(after(201), WakeReason::Tick, [], []);
    assert_eq!(world.auto_deletes_requested(), 1);
}
