//! Message groups on the leader: only the head of each group is ready, and groups take turns.
//!
//! A message becomes a head when the removal of its predecessor is *committed*. If an appended ack
//! were enough, a failover could lose it and deliver the two out of order (guarantee G14).
//!
//! Dispatch goes in *rounds*. A round holds the heads that were ready when it began, in offset
//! order. A head that becomes ready later, also by a requeue, waits for the next round.

use bellwether_protocol::ids::OffsetRange;

use crate::offset_set::{OffsetSet, first_offsets};
use crate::state::State;

/// Maximum groups in a queue: 2 million.
pub const GROUPS_MAX: usize = 2_000_000;

/// Maximum unsettled messages in a grouped queue: 50 million.
pub const GROUPED_MESSAGES_MAX: u64 = 50_000_000;

/// Messages without a group that join each round, so that a backlog of them delays no group.
const UNGROUPED_PER_ROUND: u64 = 256;

/// The waiting messages of a grouped queue that are not in the current round.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// Ready heads.
    next: OffsetSet,
    /// Ready messages without a group.
    ungrouped: OffsetSet,
    /// Messages that are behind an older one of their group, or not indexed yet.
    blocked: OffsetSet,
}

impl Rounds {
    /// Sorts the `waiting` messages that a new leader finds.
    pub fn new(waiting: &OffsetSet, state: &State) -> Rounds {
        let mut ready = waiting.without(state.index.groups.behind());
        ready.remove(state.index.missing());
        let next = ready.without(state.index.groups.ungrouped());
        Rounds { ungrouped: ready.without(&next), next, blocked: waiting.without(&ready) }
    }

    pub fn blocked(&self) -> u64 {
        self.blocked.len()
    }

    pub fn blocked_in(&self, within: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.blocked.runs(within)
    }

    pub fn sets(&self) -> [&OffsetSet; 3] {
        [&self.next, &self.ungrouped, &self.blocked]
    }

    /// Adds messages that have begun to wait.
    pub fn insert(&mut self, run: OffsetRange, state: &State) {
        let groups = &state.index.groups;
        let indexed =
            OffsetRange::new(run.first, state.index.missing().first.clamp(run.first, run.end));
        self.next.insert(indexed);
        self.blocked.insert(OffsetRange::new(indexed.end, run.end));
        let others =
            [(groups.behind(), &mut self.blocked), (groups.ungrouped(), &mut self.ungrouped)];
        for (messages, waiting) in others {
            for part in messages.runs(indexed) {
                self.next.remove(part);
                waiting.insert(part);
            }
        }
    }

    /// Removes the messages in `range` and returns their number.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        self.next.remove(range) + self.ungrouped.remove(range) + self.blocked.remove(range)
    }

    /// Takes the messages of the next round.
    pub fn begin_round(&mut self) -> OffsetSet {
        let mut round = std::mem::take(&mut self.next);
        for run in first_offsets(self.ungrouped.iter(), UNGROUPED_PER_ROUND).collect::<Vec<_>>() {
            self.ungrouped.remove(run);
            round.insert(run);
        }
        round
    }

    /// Sorts the blocked messages in `range` again, after they were indexed or became heads.
    pub fn unblock(&mut self, range: OffsetRange, state: &State) {
        for run in self.blocked.runs(range).collect::<Vec<_>>() {
            self.blocked.remove(run);
            self.insert(run, state);
        }
    }
}
