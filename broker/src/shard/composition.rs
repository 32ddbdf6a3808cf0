//! One shard's turn: what has come is taken in a fixed order, every queue that it touched acts, and everything that came of it
//! goes its way at the end.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::Logs;
use bellwether_protocol::ids::{BrokerId, QueueId};
use indexmap::{IndexMap, IndexSet};
use rustc_hash::FxBuildHasher;

use super::attention::Attention;
use super::errands::{Answer, Errands};
use super::exclusive::Exclusive;
use super::input::ShardInput;
use super::queue::LocalQueue;
use super::tools::{Environment, Tools};

/// A gap between two ticks that says that the process did not run: longer than any turn takes.
const PAUSE: Duration = Duration::from_millis(250);

/// Queues in the order in which they came.
pub(super) type QueueSet = IndexSet<QueueId, FxBuildHasher>;

/// One shard: its queues and what they share.
pub struct Shard {
    /// In the order in which they came, which is the order in which they hear what concerns all of them.
    pub(super) queues: IndexMap<QueueId, Box<LocalQueue>, FxBuildHasher>,
    /// Those of connections here, which are nowhere else.
    pub(super) exclusive: HashMap<QueueId, Exclusive>,
    pub(super) attention: Attention,
    /// How many there are of these, each with as many queues.
    pub(super) shards: usize,
    /// Why the journal is of no use any more, if so.
    pub(super) store_failed: Option<String>,
    /// Brokers that would decline to lead.
    pub(super) unready: Vec<BrokerId>,
    /// No sync returns, or syncs have not been fine for long enough since: copies that begin meanwhile have to know.
    pub(super) disk_stalls: bool,
    /// The disk has no room for a further segment of the journal.
    pub(super) no_room: bool,
    pub(super) ticks: u64,
    /// When it was told the time last.
    ticked: Option<Instant>,
    /// When it was last counted what the indexes of the logs hold.
    pub(super) indexes_counted: Option<Instant>,
    pub(super) tools: Tools,
}

/// What a turn is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    /// It is time again: every queue that waits for time acts.
    ByTime,
    /// The journal, an answer, inputs.
    Something,
}

impl Shard {
    /// One of `shards`, with its logs and no queues: [`Shard::recover`] opens those that the logs were found for.
    #[must_use]
    pub fn new(
        logs: Logs,
        environment: Arc<Environment>,
        errands: Box<dyn Errands>,
        shards: usize,
    ) -> Shard {
        Shard {
            queues: IndexMap::default(),
            exclusive: HashMap::new(),
            attention: Attention::default(),
            shards,
            store_failed: None,
            unready: Vec::new(),
            disk_stalls: false,
            no_room: false,
            ticks: 0,
            ticked: None,
            indexes_counted: None,
            tools: Tools::new(logs, environment, errands),
        }
    }

    /// One turn, at `now`. First the time, then what the journal has done and what was answered, then what was asked: what came
    /// of the disk and of the coordinator is known to whatever is asked in the same turn.
    pub fn turn(
        &mut self,
        now: Instant,
        woken: Woken,
        answers: impl IntoIterator<Item = Answer>,
        inputs: impl IntoIterator<Item = ShardInput>,
    ) {
        self.tools.begin(now);
        // Noticed whatever woke it, and first: else what has come since would be judged by how long others were silent.
        let paused = self.ticked.is_some_and(|at| now.saturating_duration_since(at) > PAUSE);
        if woken == Woken::ByTime || paused {
            self.ticked = Some(now);
            self.tick(paused);
        }
        self.journal_done();
        for answer in answers {
            self.answered(answer);
        }
        for input in inputs {
            self.take(input);
        }
        self.end_turn();
    }

    /// Whether there was no time for everything: the next turn should come at once.
    #[must_use]
    pub fn goes_on(&self) -> bool {
        self.tools.goes_on
    }

    /// Whether none of its queues wants to hear of the time before so long has passed.
    #[must_use]
    pub fn is_idle(&self, time: Duration) -> bool {
        self.attention.is_idle(self.tools.now + time)
    }

    /// Lets every queue that was touched act on what has changed, and hands everything on.
    pub(super) fn end_turn(&mut self) {
        let touched = self.tools.take_touched();
        for id in &touched {
            if let Some(queue) = self.queues.get_mut(id) {
                queue.finish_turn(&mut self.tools);
            }
        }
        for id in self.tools.take_parted() {
            self.part(id);
        }
        for id in touched {
            match self.queues.get(&id) {
                Some(queue) => self.attention.consider(queue),
                None => self.attention.forget(id),
            }
        }
        self.tools.hand_on();
    }
}
