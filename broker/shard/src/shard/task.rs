//! The Tokio task that drives a shard: its event loop and clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::RecoveredLog;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::background_io::IoCompletion;
use super::input::ShardInput;
use super::maintenance::TICK;
use super::turn::{Shard, WakeReason};
use crate::inline_task::{PollTime, Woken};
use bellwether_telemetry::beat;

/// Maximum inputs per turn. Their appends share one write and one stream frame (group commit).
const TURN_INPUTS_MAX: usize = 256;
/// A turn takes no further settle once it has this many ranges. Scattered acks have a range each,
/// and the other queues' confirms and deliveries wait for the end of the turn.
const TURN_SETTLE_RANGES_MAX: usize = 8192;
/// The tick interval while no queue has time-driven work. 10,000 idle queues use no more CPU than
/// one.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// The pause after a tick, as a multiple of its duration. In a failover tens of thousands of queues
/// wait for the coordinator, and ticking them back to back would starve the mailbox, which holds
/// what they wait for.
const TICK_PAUSE_FACTOR: u32 = 4;

/// A shard and its event sources.
pub(super) struct ShardTask {
    pub mailbox: mpsc::Receiver<ShardInput>,
    pub completions: mpsc::Receiver<IoCompletion>,
    /// Notified when the journal thread makes progress.
    pub wake: Arc<Notify>,
    pub shard: Shard,
    pub shutdown: CancellationToken,
}

impl ShardTask {
    pub async fn run(mut self, recovered: Vec<RecoveredLog>) {
        for log in recovered {
            self.shard.recover(log);
        }
        let mut ticker = tokio::time::interval(TICK);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut is_idle = false;
        let mut inputs = Vec::with_capacity(TURN_INPUTS_MAX);
        let runtime = Handle::current().id();
        let turn_time = PollTime::default();
        loop {
            let mut wake_reason = WakeReason::Event;
            let mut answer = None;
            let has_leftovers = !inputs.is_empty();
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                Some(first) = self.completions.recv() => answer = Some(first),
                _ = ticker.tick() => wake_reason = WakeReason::Tick,
                taken = self.mailbox.recv_many(&mut inputs, TURN_INPUTS_MAX), if !has_leftovers => {
                    if taken == 0 {
                        break;
                    }
                }
                () = self.shutdown.cancelled(), if !has_leftovers => break,
                () = tokio::task::yield_now(), if has_leftovers || self.shard.has_more_work() => {}
            }
            let others = std::iter::from_fn(|| self.completions.try_recv().ok());
            let answers = answer.into_iter().chain(others);
            let count = split_turn(&mut inputs);
            let is_poll = count > 0 && inputs.iter().all(is_periodic_query);
            if is_idle && wake_reason == WakeReason::Tick {
                self.shard.count_skipped_ticks();
            }
            let began = Instant::now();
            let turn = || self.shard.turn(began, wake_reason, answers, inputs.drain(..count));
            let mut woken = Woken::new(runtime);
            // The output of long turns is sent while they go on.
            if turn_time.is_short() {
                woken.collect(turn)
            } else {
                turn()
            }
            let took = began.elapsed();
            turn_time.record(took);
            self.shard.context.environment.metrics.shard_turn_max.raise(took);
            // Any other event may give a queue time-driven work.
            let may_rest = wake_reason == WakeReason::Tick || is_idle && is_poll;
            let was_idle =
                std::mem::replace(&mut is_idle, may_rest && self.shard.is_idle(IDLE_TICK));
            match is_idle {
                true if wake_reason == WakeReason::Tick => ticker.reset_at(beat::next(IDLE_TICK)),
                true => {}
                false if wake_reason == WakeReason::Tick => {
                    let due_in = self.shard.next_delivery_start.map_or(TICK, |at| at - began);
                    ticker.reset_after(pause_after_tick(took, due_in));
                }
                false if was_idle => ticker.reset_after(TICK),
                false => {}
            }
            // A shard with nothing else to do sends its output itself.
            if inputs.is_empty() && self.mailbox.is_empty() && !self.shard.has_more_work() {
                woken.run();
            }
        }
        self.shard.checkpoint_before_stop();
    }
}

/// Whether `input` is one of the questions that the broker's monitors keep asking.
fn is_periodic_query(input: &ShardInput) -> bool {
    matches!(input, ShardInput::Ping { .. } | ShardInput::UnusableReplicas { .. })
}

/// The number of `inputs` that fit into one turn. An input that fits only in part is split in two.
fn split_turn(inputs: &mut Vec<ShardInput>) -> usize {
    let mut ranges = 0;
    for (index, input) in inputs.iter_mut().enumerate() {
        let ShardInput::Settle(settles) = input else { continue };
        for (at, settle) in settles.iter().enumerate() {
            if ranges >= TURN_SETTLE_RANGES_MAX {
                let rest = ShardInput::Settle(settles.split_off(at));
                inputs.insert(index + 1, rest);
                return index + 1;
            }
            ranges += settle.ranges.len();
        }
    }
    inputs.len()
}

/// The time until the next tick, after one that lasted `took`. Consumers wait for something that is
/// due `due_in` after that tick began.
fn pause_after_tick(took: Duration, due_in: Duration) -> Duration {
    (took * TICK_PAUSE_FACTOR).clamp(TICK.min(due_in).saturating_sub(took), IDLE_TICK)
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::Settlement;
    use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};

    use super::*;
    use crate::shard::input::{ConsumerKey, ConsumerSettle};

    #[test]
    fn slow_ticks_leave_time_for_the_mailbox() {
        let ms = Duration::from_millis;
        assert_eq!(pause_after_tick(ms(1), TICK), TICK - ms(1));
        assert_eq!(pause_after_tick(ms(15), TICK), ms(60));
        assert_eq!(pause_after_tick(ms(90), TICK), IDLE_TICK);
    }

    #[test]
    fn tick_comes_early_for_the_end_of_a_lease_wait() {
        let ms = Duration::from_millis;
        assert_eq!(pause_after_tick(ms(1), ms(7)), ms(6));
        assert_eq!(pause_after_tick(ms(1), ms(2)), ms(4));
        assert_eq!(pause_after_tick(ms(1), ms(300)), TICK - ms(1));
    }

    #[test]
    fn scattered_settles_are_spread_over_turns_in_their_order() {
        let settle = |number| ConsumerSettle {
            queue: QueueId(uuid::Uuid::nil()),
            consumer: ConsumerKey(1),
            number,
            epoch: Epoch(1),
            settlement: Settlement::Ack,
            ranges: vec![OffsetRange::new(Offset(0), Offset(1)); TURN_SETTLE_RANGES_MAX / 2],
            to: None,
            revocations_seen: None,
            step: None,
            annotations: None,
            retry_after_ms: None,
            cause: Default::default(),
        };
        let numbers = |input| match input {
            ShardInput::Settle(settles) => Vec::from_iter(settles.iter().map(|it| it.number)),
            _ => unreachable!("the test has only settles"),
        };
        let mut inputs =
            Vec::from([1..6, 6..8].map(|all| ShardInput::Settle(all.map(settle).collect())));
        for expected in [&[1, 2][..], &[3, 4], &[5, 6], &[7]] {
            let count = split_turn(&mut inputs);
            assert_eq!(Vec::from_iter(inputs.drain(..count).flat_map(numbers)), expected);
        }
        assert!(inputs.is_empty());
    }
}
