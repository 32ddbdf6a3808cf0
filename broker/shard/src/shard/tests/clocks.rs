//! A leader with a wrong clock, without a cluster time, and with a corrected one (G15).

use std::time::UNIX_EPOCH;

use bellwether_protocol::message::{MessageBlock, Properties, Schedule};

use super::isolation::OutcomeRecorder;
use super::schedules::list;
use super::*;

const HOUR_MS: u64 = 3_600_000;
const MONTH_MS: u64 = 30 * 24 * HOUR_MS;

/// Makes the cluster time the system's, plus `ahead_ms`.
pub(super) fn agree(time: &ClusterTime, ahead_ms: u64) {
    time.set_voters(BrokerId(1), vec![BrokerId(1)]);
    let unix_time = UNIX_EPOCH.elapsed().unwrap() + Duration::from_millis(ahead_ms);
    let now = Instant::now();
    time.observe_own(unix_time, now, now);
}

impl World {
    pub(super) fn agrees(&mut self, ahead_ms: u64) {
        agree(&self.shard.context.environment.cluster_time, ahead_ms);
        self.shard.turn(Instant::now(), WakeReason::Event, [], []);
    }

    fn loads_metadata(&mut self) {
        let brokers = vec![crate::test_support::record(incarnation(1))];
        let live = LiveBrokers { brokers, is_loaded: true, ..LiveBrokers::default() };
        self.shard.handle_input(ShardInput::Brokers(Arc::new(live)));
        self.shard.turn(Instant::now(), WakeReason::Event, [], []);
    }

    /// Publishes a message, and returns the error code, if any.
    async fn schedules(&mut self, schedule: Schedule) -> Option<ErrorCode> {
        let producer = Arc::new(OutcomeRecorder::default());
        let mut block = MessageBlock::builder();
        block.push_scheduled(None, b"", Properties::default(), Some(schedule));
        self.publishes_all_for(&producer, 0, block.finish());
        self.in_time(|_| producer.has_heard()).await;
        producer.sent()[0].1.map(|(code, _)| code)
    }

    /// The listed due times, in whole hours from now by the system's clock.
    async fn due_in_hours(&mut self) -> Vec<u64> {
        let hours = |due_ms| (due_ms + HOUR_MS / 2 - SystemClockAndIds.time_ms()) / HOUR_MS;
        list(self).await.messages.iter().map(|message| hours(message.due_ms)).collect()
    }

    fn logged_offset(&self) -> bellwether_log::ClockOffset {
        self.shard.queues[&QUEUE].log().machine().clock_offsets().current()
    }
}

#[tokio::test]
async fn leader_without_a_cluster_time_waits_and_then_accepts_delays_but_no_due_times() {
    let mut world = World::with_time(ClusterTime::default(), None, |_| {});
    world.clock.0.store(MONTH_MS, Relaxed);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.loads_metadata();
    assert!(!world.shard.queues[&QUEUE].log().is_serving());
    world.shard.turn(Instant::now() + Duration::from_secs(2), WakeReason::Tick, [], []);

    let due = Schedule::At(SystemClockAndIds.time_ms() + 2 * HOUR_MS);
    assert_eq!(world.schedules(due).await, Some(ErrorCode::NotEnoughReplicas));
    assert_eq!(world.schedules(Schedule::After(HOUR_MS)).await, None);
    assert!(world.logged_offset().is_provisional);

    world.agrees(0);
    assert_eq!(world.schedules(due).await, None);
    assert!(!world.logged_offset().is_provisional);
    assert_eq!(world.due_in_hours().await, [1, 2]);
}

#[tokio::test]
async fn correction_applies_at_once_and_is_logged() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.schedules(Schedule::After(HOUR_MS)).await;
    world.agrees(5 * HOUR_MS);
    world.schedules(Schedule::After(2 * HOUR_MS)).await;
    world.until(|world| world.logged_offset().offset_ms > 0).await;
    assert_eq!(world.due_in_hours().await, [6, 7]);
}
