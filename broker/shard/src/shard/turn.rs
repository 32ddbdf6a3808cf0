//! The shard state machine and its turn: handle events in a fixed order, let every touched queue
//! act, then flush all output at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::Logs;
use bellwether_protocol::ids::{BrokerId, QueueId};
use indexmap::{IndexMap, IndexSet};
use rustc_hash::FxBuildHasher;

use super::background_io::{BackgroundIo, IoCompletion};
use super::context::{Environment, ShardContext};
use super::input::ShardInput;
use super::queue::LocalQueue;
use super::reply_queue::ReplyQueue;
use super::timers::Timers;

/// A gap between ticks longer than this means that the process was paused. No turn takes that long.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(250);

/// A set of queues in insertion order.
pub(super) type QueueSet = IndexSet<QueueId, FxBuildHasher>;

/// One shard: its queues and their shared context.
pub struct Shard {
    /// In insertion order, which is also the order in which they receive shard-wide events.
    pub(super) queues: IndexMap<QueueId, Box<LocalQueue>, FxBuildHasher>,
    /// The reply queues of this broker's connections. They are not replicated.
    pub(super) reply_queues: HashMap<QueueId, ReplyQueue>,
    pub(super) timers: Timers,
    /// The queues whose definitions are being saved, and whether journal progress was withheld.
    pub(super) unsaved: IndexMap<QueueId, bool, FxBuildHasher>,
    /// The broker's number of shards, each assumed to hold equally many queues.
    pub(super) shards: usize,
    /// Why the journal failed, if it has.
    pub(super) store_failed: Option<String>,
    /// Brokers that would decline to lead.
    pub(super) unready: Vec<BrokerId>,
    /// Whether a queue may name a leader that is not among the live brokers of the context.
    pub(super) has_unlisted_leader: bool,
    /// The queues with a log here of which the coordinator has neither a state nor a tombstone.
    pub(super) orphans: QueueSet,
    /// Syncs are stalled, or have not been healthy for long enough since a stall. Kept for replicas
    /// opened meanwhile.
    pub(super) disk_stalls: bool,
    /// The disk has no space for another journal segment.
    pub(super) disk_exhausted: bool,
    pub(super) ticks: u64,
    last_tick: Option<Instant>,
    /// As of the last tick, when the next new leader may start to deliver.
    pub(super) next_delivery_start: Option<Instant>,
    /// When the memory of the log indexes was last measured.
    pub(super) indexes_counted: Option<Instant>,
    /// The queues whose producer tables are due for a review.
    pub(super) producer_reviews: Vec<QueueId>,
    pub(super) context: ShardContext,
}

/// Why a turn runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    /// A timer tick: every queue with time-driven work acts.
    Tick,
    /// Journal progress, an I/O completion or input.
    Event,
}

impl Shard {
    /// Creates one of `shards` shards, without queues. [`Shard::recover`] opens the queues found in
    /// its logs.
    #[must_use]
    pub fn new(
        logs: Logs,
        environment: Arc<Environment>,
        background_io: Box<dyn BackgroundIo>,
        shards: usize,
    ) -> Shard {
        Shard {
            queues: IndexMap::default(),
            reply_queues: HashMap::new(),
            timers: Timers::default(),
            unsaved: IndexMap::default(),
            shards,
            store_failed: None,
            unready: Vec::new(),
            has_unlisted_leader: false,
            orphans: QueueSet::default(),
            disk_stalls: false,
            disk_exhausted: false,
            ticks: 0,
            last_tick: None,
            next_delivery_start: None,
            indexes_counted: None,
            producer_reviews: Vec::new(),
            context: ShardContext::new(logs, environment, background_io),
        }
    }

    /// Runs one turn at `now`: timers, then journal progress, then I/O completions, then inputs.
    /// Requests thus see the disk and coordinator results of the same turn.
    pub fn turn(
        &mut self,
        now: Instant,
        wake_reason: WakeReason,
        completions: impl IntoIterator<Item = IoCompletion>,
        inputs: impl IntoIterator<Item = ShardInput>,
    ) {
        let ShardContext { clock, environment, brokers, .. } = &mut self.context;
        let agreed = environment.cluster_time.agreed();
        let clock_changed = clock.update(now, agreed, brokers.is_loaded);
        self.context.begin(now);
        if clock_changed {
            self.for_each_queue(LocalQueue::on_clock_changed);
        }
        // Detect a pause first, whatever the wake reason. Otherwise peers would be blamed for a
        // silence that this process caused.
        let paused =
            self.last_tick.is_some_and(|at| now.saturating_duration_since(at) > PAUSE_THRESHOLD);
        if wake_reason == WakeReason::Tick || paused {
            self.last_tick = Some(now);
            self.tick(paused);
            self.context.logs.flush();
        }
        self.handle_journal_progress();
        for answer in completions {
            self.handle_completion(answer);
        }
        for input in inputs {
            self.accept_input(input);
        }
        if self.context.waves.is_due(now) {
            self.start_wave();
        }
        self.end_turn();
        self.context.waves.end_turn(now);
        // The commits of this turn may have completed the wave.
        self.context.has_more_work |= self.context.waves.is_due(now);
    }

    /// Whether work was left over, so that the next turn should run immediately.
    #[must_use]
    pub fn has_more_work(&self) -> bool {
        self.context.has_more_work
    }

    /// Whether no queue needs a tick within `time`.
    #[must_use]
    pub fn is_idle(&self, time: Duration) -> bool {
        self.timers.is_idle(self.context.now + time) && !self.context.waves.is_holding()
    }

    /// Lets every touched queue act, then flushes the turn's output.
    pub(super) fn end_turn(&mut self) {
        // One pass, because with thousands of queues each visit misses the processor's cache.
        for id in self.context.take_touched() {
            let Some(queue) = self.queues.get_mut(&id) else {
                self.timers.remove(id);
                continue;
            };
            queue.finish_turn(&mut self.context);
            self.timers.update(queue);
        }
        for id in self.context.take_removed() {
            self.remove_replica(id);
            self.timers.remove(id);
        }
        self.context.flush();
    }
}
