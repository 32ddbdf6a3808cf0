//! Group commit across queues. While many publishes to several queues wait for their commit, a
//! shard holds new publishes and ack records back, and then appends them together as one *wave*.
//!
//! Most of the cost of a small publish is the round of replication, commit and delivery that it
//! starts in its queue. In a wave, everything for one queue shares that round, and a producer's
//! publishes share a record. A held publish is merely late, as if it were still in the mailbox, and
//! a held ack is unconfirmed, so no guarantee is at stake.
//!
//! Busy queues pay for their own batching: a publish is not held if both its queue and its producer
//! are [quiet](Activity).

use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Offset, QueueId};
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

use super::activity::Activity;
use super::input::{PeerEvent, QueuePublish, ShardInput};
use super::turn::{QueueSet, Shard};

/// The longest that anything is held, so that stalled queues delay the others only this much.
const HOLD_TIME_MAX: Duration = Duration::from_millis(250);

/// A wave that takes this long to commit is followed by a [`Gathering`].
const SLOW_COMMIT: Duration = Duration::from_millis(5);

/// The longest gathering, as a multiple of the time that the wave took to commit.
const GATHERING_COMMIT_TIMES_MAX: u32 = 2;

/// The held message bytes that start the next wave at once.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The held publishes that start the next wave at once.
const HELD_PUBLISHES_MAX: usize = 8192;

/// The average of held publishes per queue that starts the next wave at once. Larger waves save
/// little more, and leave the processor idle while they are synced.
const HELD_PUBLISHES_PER_QUEUE: usize = 32;

/// How much must wait for its commit before a shard holds anything back.
#[derive(Clone, Copy, Debug)]
pub struct WaveThreshold {
    pub publishes: usize,
    pub queues: usize,
    /// The most publishes that a quiet queue or producer may have in a period; see `Activity`.
    pub quiet_publishes: u32,
}

impl Default for WaveThreshold {
    /// Below this, the shard has time for every round, and holding would only add latency.
    fn default() -> WaveThreshold {
        WaveThreshold { publishes: 32, queues: 3, quiet_publishes: 25 }
    }
}

/// One queue's part of the current wave.
#[derive(Clone, Copy, Default)]
struct Uncommitted {
    publishes: usize,
    end: Offset,
}

/// The wait after a slow wave, in which the producers that it confirmed publish again. Without it,
/// most of their windows would be in transit at any time, and waves would stay small.
#[derive(Clone, Copy)]
struct Gathering {
    commit_time: Duration,
    since: Instant,
    last_arrival: Instant,
    /// The held publishes at which nearly all of them are back.
    publishes: usize,
}

impl Gathering {
    /// A pause also ends it: a producer may wait for all its confirms before it publishes again.
    fn is_over(self, now: Instant, held: usize) -> bool {
        self.commit_time < SLOW_COMMIT
            || held >= self.publishes
            || now >= self.last_arrival + self.commit_time
            || now >= self.since + self.commit_time * GATHERING_COMMIT_TIMES_MAX
    }
}

/// The current wave, and what is held for the next.
#[derive(Default)]
pub(super) struct Waves {
    pub threshold: WaveThreshold,
    uncommitted: IndexMap<QueueId, Uncommitted, FxBuildHasher>,
    /// The sum over `uncommitted`.
    uncommitted_publishes: usize,
    /// Set while the shard holds publishes and acks back.
    holding_since: Option<Instant>,
    /// The publishes of the current wave when holding began.
    size: usize,
    gathering: Option<Gathering>,
    held: IndexMap<QueueId, Vec<QueuePublish>, FxBuildHasher>,
    held_publishes: usize,
    held_bytes: usize,
    /// The queues whose acks are held.
    acked: QueueSet,
    activity: Activity,
}

impl Waves {
    pub fn is_holding(&self) -> bool {
        self.holding_since.is_some()
    }

    pub fn hold_acks(&mut self, queue: QueueId) {
        self.acked.insert(queue);
    }

    /// Holds a publish for the next wave, or returns it if it need not wait.
    fn hold(&mut self, now: Instant, publish: QueuePublish) -> Option<QueuePublish> {
        let is_busy = self.activity.record(now, &publish, self.threshold.quiet_publishes);
        // It must not overtake an earlier publish to its queue (guarantee G5).
        let is_quiet = !is_busy && !self.held.contains_key(&publish.queue);
        if is_quiet || !self.is_holding() {
            return Some(publish);
        }
        if let Some(gathering) = &mut self.gathering {
            gathering.last_arrival = now;
        }
        self.held_publishes += 1;
        self.held_bytes += publish.messages.len();
        self.held.entry(publish.queue).or_default().push(publish);
        None
    }

    /// Records that `publishes` were appended up to `end`. `waiting` counts all uncommitted requests
    /// of the queue: one that is never idle may have committed earlier publishes of this wave.
    pub fn appended(&mut self, queue: QueueId, publishes: usize, waiting: usize, end: Offset) {
        let part = self.uncommitted.entry(queue).or_default();
        self.uncommitted_publishes -= part.publishes;
        *part = Uncommitted { publishes: waiting.min(part.publishes + publishes), end };
        self.uncommitted_publishes += part.publishes;
    }

    /// Records that a queue has committed everything below `end`.
    pub fn committed(&mut self, queue: QueueId, end: Offset) {
        if let Some(done) = self.uncommitted.get(&queue).filter(|part| part.end <= end) {
            self.uncommitted_publishes -= done.publishes;
            self.uncommitted.swap_remove(&queue);
        }
    }

    fn is_large(&self) -> bool {
        self.uncommitted_publishes >= self.threshold.publishes
            && self.uncommitted.len() >= self.threshold.queues
    }

    /// Whether the next wave should start.
    pub fn is_due(&self, now: Instant) -> bool {
        let Some(since) = self.holding_since else { return false };
        self.gathering.is_some_and(|gathering| gathering.is_over(now, self.held_publishes))
            || now >= since + HOLD_TIME_MAX
            || self.held_bytes >= HELD_BYTES_MAX
            || self.held_publishes >= HELD_PUBLISHES_MAX
            || self.held_publishes >= HELD_PUBLISHES_PER_QUEUE * self.held.len().max(1)
    }

    /// Starts holding if the current wave is large, and gathering once it has been committed.
    pub fn end_turn(&mut self, now: Instant) {
        match (self.holding_since, self.is_large()) {
            (None, true) => {
                self.holding_since = Some(now);
                self.size = self.uncommitted_publishes;
            }
            (Some(since), false) if self.gathering.is_none() => {
                self.gathering = Some(Gathering {
                    commit_time: now.saturating_duration_since(since),
                    since: now,
                    last_arrival: now,
                    publishes: self.held_publishes + self.size - self.size / 10,
                });
            }
            (None, false) | (Some(_), _) => {}
        }
    }
}

impl Shard {
    /// Changes when waves form, so that a simulation with few publishes has them too.
    #[cfg(any(test, feature = "test-support"))]
    pub fn set_wave_threshold(&mut self, threshold: WaveThreshold) {
        self.context.waves.threshold = threshold;
    }

    /// Handles an input, or holds it for the next wave.
    pub(super) fn accept_input(&mut self, input: ShardInput) {
        match input {
            ShardInput::Publish(publishes) => {
                let (now, waves) = (self.context.now, &mut self.context.waves);
                let due = publishes.into_iter().filter_map(|publish| waves.hold(now, publish));
                let due = due.collect();
                self.handle_input(ShardInput::Publish(due));
            }
            input if !self.context.waves.is_holding() || may_overtake_publishes(&input) => {
                self.handle_input(input);
            }
            input => {
                self.start_wave();
                self.handle_input(input);
            }
        }
    }

    /// Appends everything that is held, and stops holding for the rest of the turn.
    pub(super) fn start_wave(&mut self) {
        let Waves { threshold, activity, held, acked, .. } =
            std::mem::take(&mut self.context.waves);
        self.context.waves = Waves { threshold, activity, ..Waves::default() };
        for queue in acked {
            self.context.touch(queue);
        }
        for mut publishes in held.into_values() {
            // Stable, so each producer's publishes stay in order (guarantee G5).
            publishes.sort_by(|one, other| one.producer.cmp(&other.producer));
            self.handle_input(ShardInput::Publish(publishes));
        }
    }
}

/// Whether the input does not depend on earlier publishes and acks. A purge or a count does.
fn may_overtake_publishes(input: &ShardInput) -> bool {
    matches!(
        input,
        ShardInput::Settle(_)
            | ShardInput::Drained { .. }
            | ShardInput::Regulate { .. }
            | ShardInput::UnusableReplicas { .. }
            | ShardInput::Peer(PeerEvent::Frames { .. } | PeerEvent::OutboxDrained { .. })
    )
}
