//! The leader's waiting messages: unsettled ones that no consumer holds and no record is removing.
//! They are spread over several sets, and this module treats those as one.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::delivery_window::Window;
use crate::groups::Rounds;
use crate::guard::{Guard, Guards};
use crate::offset_set::{ALL_OFFSETS, OffsetSet};
use crate::options::LeaderOptions;
use crate::requeued::Requeued;
use crate::retry_delays::Delayed;
use crate::state::State;

/// The ready, delayed and blocked messages, in the order of their dispatch.
///
/// *Invariant:* while any message has a priority, a due time or a group, all committed messages lie
/// below `cursor`.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// The dispatch cursor: every unsettled message at or after it is ready.
    cursor: Offset,
    /// Ready messages below `cursor`: they were requeued, or must be delivered by priority.
    requeued: Requeued,
    /// The pending messages that become ready when their requeue is committed. No message behind
    /// them is dispatched until then (guarantee G5).
    returning: Requeued,
    delayed: Delayed,
    /// Set in a grouped queue, where `requeued` holds the current round.
    rounds: Option<Box<Rounds>>,
}

impl Waiting {
    pub fn new(options: LeaderOptions, state: &State) -> Waiting {
        Waiting {
            cursor: Offset(0),
            requeued: Requeued::new(options.low_priorities),
            returning: Requeued::new(options.low_priorities),
            delayed: Delayed::new(&state.delays),
            rounds: options.is_grouped.then(Box::default),
        }
    }

    /// Moves the cursor of a new leader to the end. It works on whole sets, because the messages
    /// may be millions of separate runs.
    pub fn sort_inherited(&mut self, state: &State) {
        let waiting = state.unsettled.without(&state.scheduled).without(self.delayed.messages());
        match &mut self.rounds {
            Some(rounds) => **rounds = Rounds::new(&waiting, state),
            None => waiting.iter().for_each(|run| self.requeued.insert(run, &state.priorities)),
        }
        self.cursor = state.applied;
    }

    pub fn set_options(&mut self, options: LeaderOptions) {
        self.requeued.set_low_priorities(options.low_priorities);
        self.returning.set_low_priorities(options.low_priorities);
    }

    /// See [`Requeued::outranked`].
    pub fn outranked(&self) -> u64 {
        self.requeued.outranked()
    }

    pub fn cursor(&self) -> Offset {
        self.cursor
    }

    /// Moves the cursor forward to `to`. The caller accounts for the messages that it passes.
    pub fn skip_to(&mut self, to: Offset) {
        self.cursor = self.cursor.max(to);
    }

    pub fn delayed(&self) -> &Delayed {
        &self.delayed
    }

    /// The number of messages behind an older one of their group.
    pub fn blocked(&self) -> u64 {
        self.rounds.as_ref().map_or(0, |rounds| rounds.blocked())
    }

    pub fn blocked_in(&self, within: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.rounds.iter().flat_map(move |rounds| rounds.blocked_in(within))
    }

    pub fn has_returning(&self) -> bool {
        !self.returning.is_empty()
    }

    pub fn on_requeue_appended(&mut self, ranges: &[OffsetRange], state: &State) {
        ranges.iter().for_each(|range| self.returning.insert(*range, &state.priorities));
    }

    pub fn on_requeue_committed(&mut self, range: OffsetRange) {
        self.returning.remove(range);
    }

    /// Makes messages below the cursor wait for their retry.
    pub fn delay(&mut self, run: OffsetRange, until_ms: u64) {
        self.delayed.add(run, until_ms);
    }

    /// Makes the messages ready whose retry delay has passed.
    pub fn retry_due(&mut self, now_ms: u64, state: &State, guards: &mut Guards) {
        for run in self.delayed.take_due(now_ms) {
            self.make_ready(run, state);
            guards.held(Guard::RedeliveryWaitsForRetryDelay);
        }
    }

    /// Makes the messages in `range` ready that wait for a retry.
    pub fn end_delays(&mut self, range: OffsetRange, state: &State) {
        for run in self.delayed.messages().runs(range).collect::<Vec<_>>() {
            self.delayed.remove(run);
            self.make_ready(run, state);
        }
    }

    /// Whether messages are delivered in another order than their offsets, so that the cursor must
    /// stay at the end.
    pub fn delivers_out_of_order(&self, state: &State) -> bool {
        !state.priorities.is_empty() || !state.scheduled.is_empty() || self.rounds.is_some()
    }

    /// Makes messages below the cursor ready, or blocked if their group has older ones.
    pub fn make_ready(&mut self, run: OffsetRange, state: &State) {
        match &mut self.rounds {
            Some(rounds) => rounds.insert(run, state),
            None => self.requeued.insert(run, &state.priorities),
        }
    }

    /// The sets of ready, delayed and blocked messages below the cursor.
    pub fn sets(&self) -> impl Iterator<Item = &OffsetSet> {
        let grouped = self.rounds.iter().flat_map(|rounds| rounds.sets());
        self.requeued.sets().chain([self.delayed.messages()]).chain(grouped)
    }

    /// Their runs within `range`, set by set.
    pub fn runs(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.sets().flat_map(move |set| set.runs(range))
    }

    /// Removes `range` from those sets, and returns the number of messages removed.
    pub fn remove(&mut self, range: OffsetRange) -> u64 {
        let grouped = self.rounds.as_mut().map_or(0, |rounds| rounds.remove(range));
        self.requeued.remove(range) + self.delayed.remove(range) + grouped
    }

    /// Whether the next ready message lies behind one whose requeue is uncommitted.
    ///
    /// A steady stream of requeues cannot stall the queue. A requeued message that has to wait is
    /// dispatched together with the one it waited for, so they return together the next time.
    pub fn would_overtake(&self) -> bool {
        // A requeue holds back its own group only.
        if self.returning.is_empty() || self.rounds.is_some() {
            return false;
        }
        // Messages from the cursor on lie behind all that were dispatched.
        self.requeued.head().is_none_or(|next| Some(next) > self.returning.head())
    }

    /// See [`Rounds::unblock`].
    pub fn unblock(&mut self, range: OffsetRange, state: &State) {
        if let Some(rounds) = &mut self.rounds {
            rounds.unblock(range, state);
        }
    }

    /// Takes the next run of at most `max` ready messages with the same redelivered flag and
    /// requeue count.
    pub fn take_next_run(
        &mut self,
        state: &State,
        window: &Window,
        max: u64,
    ) -> Option<(OffsetRange, bool, u32)> {
        if let Some(rounds) = self.rounds.as_mut().filter(|_| self.requeued.is_empty()) {
            self.requeued.replace(rounds.begin_round());
        }
        let behind = OffsetRange::new(self.cursor, state.applied);
        let (mut run, came_back) = match self.requeued.first(max) {
            Some(run) => (run, true),
            None => (state.unsettled.next_run(behind, max)?, false),
        };
        let (returns, same_until) = state.requeue_counts.at(run.first);
        run.end = run.end.min(same_until);
        let maybe_delivered;
        (maybe_delivered, run.end) = window.is_redelivered(run);
        if came_back {
            self.requeued.remove(run);
        } else {
            self.cursor = run.end;
        }
        Some((run, maybe_delivered || returns > 0, returns))
    }

    /// All waiting messages, in the order in which a length limit drops them.
    pub fn to_drop<'a>(&'a self, state: &'a State) -> Box<dyn Iterator<Item = OffsetRange> + 'a> {
        match self.rounds {
            Some(_) => Box::new(self.oldest_first()),
            None => Box::new(self.in_drop_order(state)),
        }
    }

    /// Waiting messages in drop order: those waiting for a retry, then by ascending priority,
    /// oldest first.
    fn in_drop_order<'a>(&'a self, state: &'a State) -> impl Iterator<Item = OffsetRange> + 'a {
        let behind = state.unsettled.runs(OffsetRange::new(self.cursor, state.applied));
        let delayed = self.delayed.messages().iter();
        delayed
            .chain(self.requeued.up_to_default())
            .chain(behind)
            .chain(self.requeued.above_default())
    }

    /// The waiting messages of a grouped queue, in offset order.
    fn oldest_first(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut rest = ALL_OFFSETS;
        std::iter::from_fn(move || {
            let run = self.sets().filter_map(|set| set.next_run(rest, u64::MAX)).min()?;
            rest.first = run.end;
            Some(run)
        })
    }
}
