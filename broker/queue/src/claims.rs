//! Consumers that come with messages in hand, from an older epoch or another connection, and what of these is theirs.

use bellwether_protocol::client::CLAIM_MESSAGES_MAX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offsets::OffsetSet;
use crate::serving::{IN_FLIGHT_MAX, Serving, expect_ascending};
use crate::state::State;
use crate::{Guard, Queue, merged};

/// Runs in the answer to a claim, of what is held and of what is settled: 10,000, as many as a settle takes. What lies behind comes again.
pub const CLAIM_RUNS_MAX: usize = 10_000;

/// What became of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claimed {
    /// Held by the consumer from now on.
    pub held: Vec<OffsetRange>,
    /// Settled or purged, for good. What is in neither is held or being settled by another, or a dead letter.
    pub settled: Vec<OffsetRange>,
}

impl Queue {
    /// A consumer that has just come keeps what it was delivered in an older epoch: as much of `ranges`, which ascend, as
    /// nobody else has. It holds this from now on without a delivery.
    ///
    /// The caller vouches that the offsets still stand for the messages that were delivered: none of these records is of an
    /// epoch behind the one it was delivered in.
    ///
    /// # Errors
    /// Nothing was claimed: ranges that overlap or do not ascend, or that name more messages than a leader ever has out.
    pub fn claim(&mut self, key: u64, ranges: &[OffsetRange]) -> Result<Claimed, ErrorBody> {
        let named = self.check_named(ranges)?;
        let Some(serving) = &mut self.serving else { return Ok(Claimed::default()) };
        let held = serving.claim(key, ranges, &self.state);
        let mut settled = Vec::new();
        for range in ranges {
            let within =
                OffsetRange::new(range.first, range.end.min(self.state.applied).max(range.first));
            let more = CLAIM_RUNS_MAX - settled.len();
            match self.state.dead.is_empty() && self.buried.is_empty() {
                true => settled.extend(self.gone_in(within).take(more)),
                false => settled.extend(self.settled_in(within).into_iter().take(more)),
            }
        }
        let count = |runs: &[OffsetRange]| runs.iter().map(|run| run.count()).sum::<u64>();
        if !settled.is_empty() {
            self.guards.held(Guard::ClaimOfSettledTold);
        }
        if count(&held) + count(&settled) < named {
            self.guards.held(Guard::ClaimOfOthersRefused);
        }
        Ok(Claimed { held: merged(held), settled })
    }

    /// Those of the `settled` of a claim that are not on their way to another queue, from where they may come back: what a consumer that moves nothing is told (promise G3).
    #[must_use]
    pub fn without_moved(&self, settled: Vec<OffsetRange>) -> Vec<OffsetRange> {
        let mut gone = OffsetSet::default();
        for run in settled {
            gone.insert(run);
        }
        for run in self.state.dead.moved() {
            gone.remove(run);
        }
        gone.iter().take(CLAIM_RUNS_MAX).collect()
    }

    /// Refuses ranges that do not ascend, or name more messages than are ever looked for; says how many they name.
    fn check_named(&mut self, ranges: &[OffsetRange]) -> Result<u64, ErrorBody> {
        expect_ascending(ranges)?;
        let named = ranges.iter().fold(0_u64, |sum, range| sum.saturating_add(range.count()));
        if named > CLAIM_MESSAGES_MAX {
            self.guards.held(Guard::UnsoundClaimRefused);
            let message = format!(
                "the claim names {named} messages; a queue has {CLAIM_MESSAGES_MAX} out at most: claim what was delivered and is not settled"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
        }
        Ok(named)
    }

    /// A consumer takes messages that it has seen without a delivery: as much of `ranges`, which ascend, as is ready. It holds this from now on.
    ///
    /// # Errors
    /// Nothing was taken, as for [`Queue::claim`].
    pub fn take(
        &mut self,
        key: u64,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        self.pass(ranges);
        Ok(self.claim(key, ranges)?.held)
    }

    /// The first runs that [`Queue::take`] would give of these, [`CLAIM_RUNS_MAX`] at most: it looks at no others.
    ///
    /// # Errors
    /// As for [`Queue::claim`].
    pub fn ready_in(&mut self, ranges: &[OffsetRange]) -> Result<Vec<OffsetRange>, ErrorBody> {
        self.check_named(ranges)?;
        self.pass(ranges);
        let Some(serving) = &self.serving else { return Ok(Vec::new()) };
        let mut ready = Vec::new();
        for range in ranges {
            let more = CLAIM_RUNS_MAX - ready.len();
            let sets = serving.back.sets().chain([serving.delayed.messages()]);
            // All of them may be of one set.
            let runs = merged(sets.flat_map(|set| set.runs(*range).take(more)).collect());
            ready.extend(runs.into_iter().take(more));
        }
        Ok(ready)
    }

    /// Whoever claims was handed something in its order; who takes may choose from the end.
    fn pass(&mut self, ranges: &[OffsetRange]) {
        if let (Some(serving), Some(last)) = (&mut self.serving, ranges.last()) {
            serving.pass(last.end.min(self.state.applied), &self.state);
        }
    }

    /// The runs of `within` that are settled or purged, and no dead letters.
    fn settled_in(&self, within: OffsetRange) -> Vec<OffsetRange> {
        let mut settled = OffsetSet::default();
        for gap in self.gone_in(within) {
            settled.insert(gap);
        }
        let dead = &self.state.dead;
        let waiting = dead.waiting.iter().flat_map(|waiting| waiting.runs(within));
        for run in waiting.chain(dead.posted()).chain(self.buried.iter().copied()) {
            settled.remove(run);
        }
        settled.iter().collect()
    }

    /// The runs of `within` that are not here any more.
    fn gone_in(&self, within: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut from = within.first;
        let unsettled = self.state.unsettled.runs(within);
        let end = OffsetRange::new(within.end, within.end);
        let gaps = unsettled.chain(std::iter::once(end)).map(move |run| {
            let gap = OffsetRange::new(from, run.first);
            from = run.end;
            gap
        });
        gaps.filter(|gap| gap.count() > 0)
    }
}

impl Serving {
    /// Gives a consumer what it held in an older epoch, as if it had been dispatched to it now: as much of `ranges` as is
    /// ready, in [`CLAIM_RUNS_MAX`] runs at most. Its prefetch does not bound this, for it is what the consumer has already; it gets nothing more
    /// until it has room.
    pub fn claim(&mut self, key: u64, ranges: &[OffsetRange], state: &State) -> Vec<OffsetRange> {
        let mut kept = Vec::new();
        for range in ranges {
            let range =
                OffsetRange::new(range.first.min(state.applied), range.end.min(state.applied));
            let more = CLAIM_RUNS_MAX - kept.len();
            // Also what waits for another try: whoever had it is trying.
            let delayed = self.delayed.messages().runs(range);
            let came_back: Vec<_> = self.back.runs(range).chain(delayed).take(more).collect();
            let never_out = self.out_before(range, state, more - came_back.len());
            if let Some(last) = never_out.last() {
                self.pass(last.end, state);
            }
            for run in came_back.into_iter().chain(never_out) {
                let room = IN_FLIGHT_MAX - self.in_flight();
                let run = OffsetRange::new(run.first, run.end.min(run.first.plus(room)));
                let Some(consumer) = self.consumers.get_mut(&key).filter(|_| run.count() > 0)
                else {
                    continue;
                };
                self.back.remove(run);
                self.delayed.remove(run);
                self.held += consumer.held.insert(run);
                self.length.taken(run, state);
                kept.push(run);
            }
        }
        self.queue_up(key);
        self.activate_holder(key);
        kept
    }

    /// The first `most` runs of `range` behind `next` that a leader before this one can have handed out. Messages are handed out in the order of
    /// their offsets, and no leader has more than [`IN_FLIGHT_MAX`] out: whoever names one further behind was never delivered it.
    fn out_before(&self, range: OffsetRange, state: &State, most: usize) -> Vec<OffsetRange> {
        let first = range.first.max(self.next).min(range.end);
        let before = state.unsettled.count_in(OffsetRange::new(Offset(0), first));
        let mut left = IN_FLIGHT_MAX.saturating_sub(before);
        let mut runs = Vec::new();
        for run in state.unsettled.runs(OffsetRange::new(first, range.end)).take(most) {
            if left == 0 {
                break;
            }
            let run = OffsetRange::new(run.first, run.end.min(run.first.plus(left)));
            left -= run.count();
            runs.push(run);
        }
        runs
    }
}
