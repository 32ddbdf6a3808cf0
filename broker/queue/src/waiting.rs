//! The leader's waiting messages: unsettled ones that no consumer holds and no record is removing.
//! They are spread over several sets, and this module treats those as one.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::groups::Rounds;
use crate::leader::LeaderState;
use crate::offset_set::OffsetSet;
use crate::state::State;

impl LeaderState {
    /// The number of messages that `dispatch` may deliver.
    pub fn ready(&self, state: &State) -> u64 {
        let blocked = self.rounds.as_ref().map_or(0, |rounds| rounds.blocked());
        self.waiting(state) - self.delayed.messages().len() - blocked
    }

    /// The number of ready, delayed and blocked messages.
    pub fn waiting(&self, state: &State) -> u64 {
        let leaving = self.in_flight() + self.purging + self.expiry.due();
        state.unsettled.len() - leaving - self.schedule.len()
    }

    /// Whether messages are delivered in another order than their offsets, so that the cursor must
    /// stay at the end.
    pub fn delivers_out_of_order(&self, state: &State) -> bool {
        !state.priorities.is_empty() || !state.scheduled.is_empty() || self.rounds.is_some()
    }

    /// Moves the cursor of a new leader to the end. It works on whole sets, because the messages
    /// may be millions of separate runs.
    pub fn sort_inherited(&mut self, state: &State) {
        let waiting = state.unsettled.without(&state.scheduled).without(self.delayed.messages());
        match &mut self.rounds {
            Some(rounds) => **rounds = Rounds::new(&waiting, state),
            None => waiting.iter().for_each(|run| self.requeued.insert(run, &state.priorities)),
        }
        if !state.sizes.is_empty() {
            state.scheduled.iter().for_each(|run| self.length.mark_not_ready(run, state));
        }
        self.cursor = state.applied;
    }

    /// Advances `cursor` to `to`. The unsettled messages that it passes keep their state.
    pub fn advance_cursor(&mut self, to: Offset, state: &State) {
        if to <= self.cursor {
            return;
        }
        let passed = OffsetRange::new(self.cursor, to);
        for run in state.unsettled.runs(passed) {
            let mut from = run.first;
            for scheduled in state.scheduled.runs(run) {
                self.make_ready(OffsetRange::new(from, scheduled.first), state);
                self.schedule.insert(scheduled);
                self.length.mark_not_ready(scheduled, state);
                from = scheduled.end;
            }
            self.make_ready(OffsetRange::new(from, run.end), state);
        }
        self.cursor = to;
    }

    /// Makes messages below the cursor ready, or blocked if their group has older ones.
    pub fn make_ready(&mut self, run: OffsetRange, state: &State) {
        match &mut self.rounds {
            Some(rounds) => rounds.insert(run, state),
            None => self.requeued.insert(run, &state.priorities),
        }
    }

    /// The sets of ready, delayed and blocked messages below the cursor.
    pub fn waiting_sets(&self) -> impl Iterator<Item = &OffsetSet> {
        let grouped = self.rounds.iter().flat_map(|rounds| rounds.sets());
        self.requeued.sets().chain([self.delayed.messages()]).chain(grouped)
    }

    /// Their runs within `range`, set by set.
    pub fn waiting_runs(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.waiting_sets().flat_map(move |set| set.runs(range))
    }

    /// Removes `range` from those sets, and returns the number of messages removed.
    pub fn remove_waiting(&mut self, range: OffsetRange) -> u64 {
        let grouped = self.rounds.as_mut().map_or(0, |rounds| rounds.remove(range));
        self.requeued.remove(range) + self.delayed.remove(range) + grouped
    }
}
