//! Counts the leader's waiting messages, and sorts those that the dispatch cursor passes.

use bellwether_protocol::ids::{Offset, OffsetRange};

use super::LeaderState;
use crate::state::State;

impl LeaderState {
    /// The number of messages that `dispatch` may deliver.
    pub fn ready(&self, state: &State) -> u64 {
        self.waiting(state) - self.waiting.delayed().messages().len() - self.waiting.blocked()
    }

    /// The number of ready, delayed and blocked messages.
    pub fn waiting(&self, state: &State) -> u64 {
        let leaving = self.consumers().in_flight() + self.purging + self.expiry.due();
        state.unsettled.len() - leaving - self.schedule.len()
    }

    /// Moves the cursor of a new leader to the end.
    pub fn sort_inherited(&mut self, state: &State) {
        self.waiting.sort_inherited(state);
        if !state.sizes.is_empty() {
            state.scheduled.iter().for_each(|run| self.length.mark_not_ready(run, state));
        }
    }

    /// Marks restored messages as redelivered, or makes them wait for their retry, as they were.
    pub fn on_imported(&mut self, run: OffsetRange, state: &State) {
        if state.backup.redelivered.has(run.first) {
            self.window.mark(run);
        }
        if let (Some(until_ms), _) = state.delays.at(run.first) {
            self.advance_cursor(run.end, state);
            self.waiting.remove(run);
            self.waiting.delay(run, until_ms);
        }
    }

    /// Advances `cursor` to `to`. The unsettled messages that it passes keep their state.
    pub fn advance_cursor(&mut self, to: Offset, state: &State) {
        if to <= self.waiting.cursor() {
            return;
        }
        let passed = OffsetRange::new(self.waiting.cursor(), to);
        for run in state.unsettled.runs(passed) {
            let mut from = run.first;
            for scheduled in state.scheduled.runs(run) {
                self.waiting.make_ready(OffsetRange::new(from, scheduled.first), state);
                self.schedule.insert(scheduled);
                self.length.mark_not_ready(scheduled, state);
                from = scheduled.end;
            }
            self.waiting.make_ready(OffsetRange::new(from, run.end), state);
        }
        self.waiting.skip_to(to);
    }
}
