//! Retry delays: linear or exponential backoff, with optional jitter, for requeued messages, and the
//! leader's set of messages that are waiting for a retry.

use bellwether_log::DelayedRun;
use bellwether_protocol::client::{RequeueCause, RetryDelays};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::expiry::EXPIRE_RUNS_MAX;
use crate::offset_set::OffsetSet;
use crate::range_map::RangeMap;
use crate::requeue_counts::RequeueCounts;
use crate::timer_index::TimerIndex;

/// Maximum ranges of unsettled messages with distinct retry times, past or future: one million.
/// They take space in memory and in every checkpoint. Beyond the limit, requeued messages are
/// redelivered at once.
pub const DELAYS_MAX: usize = 1_000_000;

/// Number of adjacent offsets that share one jitter value: 16. A value per message would need 16
/// times as many ranges.
const JITTER_GROUP_SIZE: u64 = 16;

/// Retry delays that depend on the cause of a requeue. 0 means no delay for that cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CauseDelays {
    /// After a failure. Each earlier requeue of the message adds as much.
    pub failed_ms: u64,
    /// The longest delay.
    pub ms_max: u64,
    /// After a message was returned.
    pub returned_ms: u64,
    /// Makes both delays grow exponentially instead.
    pub factor_percent: Option<u32>,
    /// How far a delay may vary.
    pub jitter_percent: u8,
}

impl CauseDelays {
    /// No delays.
    pub const NONE: CauseDelays = CauseDelays {
        failed_ms: 0,
        ms_max: 0,
        returned_ms: 0,
        factor_percent: None,
        jitter_percent: 0,
    };

    pub(crate) fn of(self, cause: RequeueCause) -> Option<Backoff> {
        let CauseDelays { ms_max: most_ms, jitter_percent, .. } = self;
        let first_ms = match cause {
            RequeueCause::Failed => self.failed_ms,
            RequeueCause::Returned | RequeueCause::Released => self.returned_ms,
            RequeueCause::Unsent => 0,
        };
        let factor_percent = self.factor_percent.unwrap_or(100);
        let delays = RetryDelays { first_ms, factor_percent, jitter_percent, most_ms };
        let is_linear = self.factor_percent.is_none() && cause == RequeueCause::Failed;
        let backoff = if is_linear { Backoff::Linear } else { Backoff::Exponential };
        (first_ms > 0).then(|| backoff(delays))
    }
}

/// How the delay grows with a message's requeues.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Backoff {
    Exponential(RetryDelays),
    /// Each requeue adds the first delay. The factor is not used.
    Linear(RetryDelays),
}

impl Backoff {
    /// The same delay for every requeue.
    pub fn fixed(ms: u64) -> Backoff {
        let delays =
            RetryDelays { first_ms: ms, factor_percent: 100, jitter_percent: 0, most_ms: ms };
        Backoff::Exponential(delays)
    }

    fn delay_ms(self, returns: u32) -> u64 {
        match self {
            Backoff::Exponential(delays) => delay_ms(delays, returns),
            Backoff::Linear(RetryDelays { first_ms, most_ms, .. }) => {
                first_ms.saturating_mul(u64::from(returns) + 1).min(most_ms)
            }
        }
    }

    /// The delays, if they have jitter.
    fn jittered(self) -> Option<RetryDelays> {
        let (Backoff::Exponential(delays) | Backoff::Linear(delays)) = self;
        (delays.jitter_percent > 0).then_some(delays)
    }
}

/// The leader's view of the messages that are waiting for a retry.
///
/// *Invariant:* `until` has exactly one time for each offset in `messages`, and no others.
#[derive(Debug, Default)]
pub(crate) struct Delayed {
    messages: OffsetSet,
    until: TimerIndex,
}

impl Delayed {
    /// Starts from the replicated retry times, including any that have already passed.
    pub fn new(delays: &RangeMap<u64>) -> Delayed {
        let mut delayed = Delayed::default();
        for (range, until_ms) in delays.iter() {
            delayed.add(range, until_ms);
        }
        delayed
    }

    pub fn messages(&self) -> &OffsetSet {
        &self.messages
    }

    pub fn add(&mut self, run: OffsetRange, until_ms: u64) {
        self.messages.insert(run);
        self.until.set(run, until_ms);
    }

    /// Removes the messages in `range` and returns their number.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        let removed = self.messages.remove(range);
        if removed > 0 {
            self.until.remove(range);
        }
        removed
    }

    /// The earliest retry time.
    pub fn next_due(&self) -> Option<u64> {
        self.until.first()
    }

    /// Removes and returns the messages whose delay has passed, in at most `EXPIRE_RUNS_MAX` runs.
    pub fn take_due(&mut self, now_ms: u64) -> Vec<OffsetRange> {
        let come = std::iter::from_fn(|| self.until.pop(now_ms));
        let passed: Vec<_> = come.take(EXPIRE_RUNS_MAX).collect();
        for run in &passed {
            self.messages.remove(*run);
        }
        passed
    }
}

/// Computes the retry times of messages that are requeued at `now_ms`.
pub(crate) fn schedule_retries(
    ranges: &[OffsetRange],
    returns: &RequeueCounts,
    backoff: Backoff,
    now_ms: u64,
) -> Vec<DelayedRun> {
    let mut runs: Vec<DelayedRun> = Vec::with_capacity(ranges.len());
    let (mut last, jittered) = (None, backoff.jittered());
    for (part, count) in returns.counts_in(ranges) {
        let delay = match last {
            Some((same, delay)) if same == count => delay,
            _ => backoff.delay_ms(count),
        };
        last = Some((count, delay));
        for run in jitter_groups(part, jittered.is_some()) {
            let delay = jittered.map_or(delay, |it| with_jitter(it, delay, count, run.first));
            let until_ms = now_ms.saturating_add(delay);
            match runs.last_mut() {
                Some(last) if last.run.end == run.first && last.until_ms == until_ms => {
                    last.run.end = run.end;
                }
                _ => runs.push(DelayedRun { run, until_ms }),
            }
        }
    }
    runs
}

/// Splits a run into the parts that each get their own jitter.
fn jitter_groups(part: OffsetRange, differ: bool) -> impl Iterator<Item = OffsetRange> {
    let mut first = part.first;
    std::iter::from_fn(move || {
        let border = match differ {
            true => Offset((first.0 / JITTER_GROUP_SIZE + 1) * JITTER_GROUP_SIZE),
            false => part.end,
        };
        let run = OffsetRange::new(first, border.min(part.end));
        first = run.end;
        (run.first < run.end).then_some(run)
    })
}

/// The backoff for a message that was requeued `returns` times before: the first delay, multiplied
/// by the factor once per requeue, capped at the maximum delay.
fn delay_ms(delays: RetryDelays, returns: u32) -> u64 {
    let RetryDelays { first_ms, factor_percent, most_ms, .. } = delays;
    let mut delay = u128::from(first_ms.min(most_ms));
    for _ in 0..returns {
        let next = (delay * u128::from(factor_percent)).div_ceil(100).min(most_ms.into());
        if next == delay {
            break;
        }
        delay = next;
    }
    u64::try_from(delay).unwrap_or(most_ms)
}

/// Applies jitter to a delay, without exceeding the maximum delay. The jitter is derived from the
/// offset, so the leader needs no random source.
fn with_jitter(delays: RetryDelays, delay_ms: u64, returns: u32, offset: Offset) -> u64 {
    let RetryDelays { jitter_percent, most_ms, .. } = delays;
    let reach = u128::from(delay_ms) * u128::from(jitter_percent.min(100)) / 100;
    let reach = u64::try_from(reach).unwrap_or(delay_ms);
    let (least, most) = (delay_ms - reach, delay_ms.saturating_add(reach).min(most_ms));
    let choices = u128::from(most.saturating_sub(least)) + 1;
    let chance = (choices * u128::from(hash(offset.0 / JITTER_GROUP_SIZE, returns))) >> 64;
    least.saturating_add(u64::try_from(chance).unwrap_or(0)).max(1)
}

/// Mixes two numbers into a pseudo-random one.
fn hash(place: u64, returns: u32) -> u64 {
    let mut value = place.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(u64::from(returns) + 1);
    for (shift, factor) in [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb)] {
        value = (value ^ (value >> shift)).wrapping_mul(factor);
    }
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PLAIN: RetryDelays =
        RetryDelays { first_ms: 1_000, factor_percent: 200, jitter_percent: 0, most_ms: 60_000 };

    #[test]
    fn a_factor_makes_the_delays_of_both_causes_exponential() {
        let linear =
            CauseDelays { failed_ms: 10, ms_max: 70, returned_ms: 10, ..CauseDelays::NONE };
        let exponential = CauseDelays { factor_percent: Some(200), ..linear };
        for (delays, cause, expected) in [
            (linear, RequeueCause::Failed, [10, 20, 30, 40]),
            (linear, RequeueCause::Returned, [10; 4]),
            (exponential, RequeueCause::Failed, [10, 20, 40, 70]),
            (exponential, RequeueCause::Returned, [10, 20, 40, 70]),
        ] {
            let backoff = delays.of(cause).unwrap();
            assert_eq!([0, 1, 2, 3].map(|returns| backoff.delay_ms(returns)), expected);
        }
        let jittered = CauseDelays { jitter_percent: 5, ..linear }.of(RequeueCause::Failed);
        assert_eq!(jittered.and_then(Backoff::jittered).map(|it| it.jitter_percent), Some(5));
    }

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    #[test]
    fn delay_grows_by_the_factor_up_to_the_maximum() {
        let delays = |delays| (0..9).map(|n| delay_ms(delays, n)).collect::<Vec<_>>();
        assert_eq!(delays(PLAIN)[..7], [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000]);
        assert_eq!(delay_ms(PLAIN, u32::MAX), 60_000);
        assert_eq!(delays(RetryDelays { factor_percent: 100, ..PLAIN }), [1_000; 9]);
        let slow = RetryDelays { first_ms: 1, factor_percent: 101, ..PLAIN };
        assert_eq!(delays(slow)[..3], [1, 2, 3], "the delay must grow with each requeue");
        let steep = RetryDelays { factor_percent: u32::MAX, most_ms: u64::MAX, ..PLAIN };
        assert_eq!(delay_ms(steep, u32::MAX), u64::MAX);
    }

    #[test]
    fn jitter_spreads_simultaneous_requeues_within_its_bounds() {
        let delays = RetryDelays { jitter_percent: 20, ..PLAIN };
        let runs = schedule_retries(
            &[range(0, 1_600)],
            &RequeueCounts::default(),
            Backoff::Exponential(delays),
            5,
        );
        let times: BTreeSet<u64> = runs.iter().map(|run| run.until_ms).collect();
        assert!(times.iter().all(|at| (805..=1_205).contains(at)), "{times:?}");
        assert!(times.len() > 60, "only {} distinct deadlines for 100 groups", times.len());
        assert!(*times.first().unwrap() < 850 && *times.last().unwrap() > 1_160, "{times:?}");
        assert_eq!(runs.iter().map(|run| run.run.count()).sum::<u64>(), 1_600);
        // Jitter also applies at the maximum delay.
        let delays = RetryDelays { first_ms: 60_000, ..delays };
        let runs = schedule_retries(
            &[range(0, 1_600)],
            &RequeueCounts::default(),
            Backoff::Exponential(delays),
            0,
        );
        let times: BTreeSet<u64> = runs.iter().map(|run| run.until_ms).collect();
        assert!(times.len() > 60 && times.iter().all(|at| (48_000..=60_000).contains(at)));
    }

    #[test]
    fn without_jitter_adjacent_messages_with_equal_requeue_counts_share_a_deadline() {
        let mut returns = RequeueCounts::default();
        returns.increment(range(5, 8));
        let runs = schedule_retries(
            &[range(2, 9), range(12, 13)],
            &returns,
            Backoff::Exponential(PLAIN),
            0,
        );
        let run = |first, end, until_ms| DelayedRun { run: range(first, end), until_ms };
        assert_eq!(
            runs,
            [run(2, 5, 1_000), run(5, 8, 2_000), run(8, 9, 1_000), run(12, 13, 1_000)]
        );
    }

    /// Otherwise a queue that is purged repeatedly while messages have hour-long delays would keep
    /// all their timers.
    #[test]
    fn removed_message_leaves_no_timer() {
        let mut delays = RangeMap::default();
        for first in 0..1_000 {
            delays.set(range(2 * first, 2 * first + 1), 1_000 + first);
        }
        let mut delayed = Delayed::new(&delays);
        assert_eq!(delayed.remove(range(0, 1_990)), 995);
        assert_eq!(delayed.until.len(), 5);
        assert_eq!(delayed.take_due(1_996), [range(1_990, 1_991), range(1_992, 1_993)]);
        assert_eq!(delayed.next_due(), Some(1_997));
    }

    /// Otherwise a client that repeatedly acquires and requeues a delayed message would leak one
    /// timer per round.
    #[test]
    fn repeated_requeue_keeps_only_the_latest_timer() {
        let mut delayed = Delayed::default();
        delayed.add(range(0, 100), 5_000);
        for round in 0..1_000 {
            delayed.remove(range(50, 51));
            delayed.add(range(50, 51), 6_000 + round);
        }
        assert_eq!(delayed.until.len(), 3);
        assert_eq!(delayed.take_due(6_998), [range(0, 50), range(51, 100)]);
        assert_eq!((delayed.next_due(), delayed.messages().len()), (Some(6_999), 1));
    }
}
