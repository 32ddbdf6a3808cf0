//! Claims: after a failover or a reconnect, a consumer names the unsettled messages that it was
//! delivered, and keeps those that nobody else holds. A consumer can also acquire chosen messages
//! without a delivery.

use bellwether_protocol::client::CLAIM_MESSAGES_MAX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;

use super::{IN_FLIGHT_MAX, LeaderState};
use crate::Queue;
use crate::guard::Guard;
use crate::offset_set::OffsetSet;
use crate::ranges::{expect_ascending, merged};
use crate::state::State;

/// Maximum held runs, and maximum settled runs, in the answer to a claim: 10,000, the same as in a
/// settle. Messages beyond the limit are redelivered.
pub const CLAIM_RUNS_MAX: usize = 10_000;

/// The result of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claimed {
    /// Held by the consumer from now on.
    pub held: Vec<OffsetRange>,
    /// Permanently settled or purged. A claimed message in neither list is held or being settled by
    /// another consumer, or is a dead letter.
    pub settled: Vec<OffsetRange>,
}

impl Queue {
    /// Lets a newly attached consumer keep the messages it was delivered in an older epoch. It gets
    /// the part of the ascending `ranges` that nobody else holds, without a new delivery.
    ///
    /// The caller must ensure that the offsets still denote the delivered messages: none of these
    /// records may be from an epoch later than that of the delivery.
    ///
    /// # Errors
    /// Nothing is claimed if the ranges overlap, do not ascend, or name more messages than a leader
    /// can have in flight.
    pub fn claim(&mut self, key: u64, ranges: &[OffsetRange]) -> Result<Claimed, ErrorBody> {
        let named = self.validate_claim(ranges)?;
        let Some(serving) = &mut self.serving else { return Ok(Claimed::default()) };
        let held = serving.claim(key, ranges, &self.state);
        let transferred: OffsetSet = self.recent_dead_letters.iter().copied().collect();
        let mut settled = Vec::new();
        for range in ranges {
            let within =
                OffsetRange::new(range.first, range.end.min(self.state.applied).max(range.first));
            let more = CLAIM_RUNS_MAX - settled.len();
            match self.state.dead_letters.is_empty() && self.recent_dead_letters.is_empty() {
                true => settled.extend(self.gone_in(within).take(more)),
                false => {
                    settled.extend(self.settled_in(within, &transferred).into_iter().take(more))
                }
            }
        }
        let count = |runs: &[OffsetRange]| runs.iter().map(|run| run.count()).sum::<u64>();
        if !settled.is_empty() {
            self.guards.held(Guard::ClaimReportsSettled);
        }
        if count(&held) + count(&settled) < named {
            self.guards.held(Guard::ConflictingClaimRefused);
        }
        Ok(Claimed { held: merged(held), settled })
    }

    /// Filters the `settled` ranges of a claim for a consumer that is not moving messages. Messages
    /// in transfer to another queue are left out, because they may still come back (guarantee G3).
    #[must_use]
    pub fn without_moved(&self, settled: Vec<OffsetRange>) -> Vec<OffsetRange> {
        let mut gone = OffsetSet::default();
        for run in settled {
            gone.insert(run);
        }
        for run in self.state.dead_letters.moved() {
            gone.remove(run);
        }
        gone.iter().take(CLAIM_RUNS_MAX).collect()
    }

    /// Refuses ranges that do not ascend or that name too many messages. Returns the number of
    /// messages named.
    fn validate_claim(&mut self, ranges: &[OffsetRange]) -> Result<u64, ErrorBody> {
        expect_ascending(ranges)?;
        let named = ranges.iter().fold(0_u64, |sum, range| sum.saturating_add(range.count()));
        if named > CLAIM_MESSAGES_MAX {
            self.guards.held(Guard::OversizedClaimRefused);
            let message = format!(
                "the claim names {named} messages, but a queue has at most {CLAIM_MESSAGES_MAX} in \
                 flight: claim only messages that were delivered and are not settled"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
        }
        Ok(named)
    }

    /// Lets a consumer acquire messages that it has browsed, without a delivery. It gets the ready
    /// part of the ascending `ranges`.
    ///
    /// # Errors
    /// Nothing is acquired, in the same cases as for [`Queue::claim`].
    pub fn acquire(
        &mut self,
        key: u64,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        self.advance_cursor_past(ranges);
        Ok(self.claim(key, ranges)?.held)
    }

    /// The first runs that [`Queue::acquire`] would return for `ranges`. It examines at most
    /// [`CLAIM_RUNS_MAX`] runs.
    ///
    /// # Errors
    /// As for [`Queue::claim`].
    pub fn ready_in(&mut self, ranges: &[OffsetRange]) -> Result<Vec<OffsetRange>, ErrorBody> {
        self.validate_claim(ranges)?;
        self.advance_cursor_past(ranges);
        let Some(serving) = &self.serving else { return Ok(Vec::new()) };
        let mut ready = Vec::new();
        for range in ranges {
            let more = CLAIM_RUNS_MAX - ready.len();
            let sets = serving.waiting.sets();
            // Take up to `more` from each set, because all of the first runs may be in one set.
            let runs = merged(sets.flat_map(|set| set.runs(*range).take(more)).collect());
            ready.extend(runs.into_iter().take(more));
        }
        Ok(ready)
    }

    /// Advances the cursor past `ranges`. A claim names messages that were delivered in order, but
    /// `acquire` may pick from the end of the queue.
    fn advance_cursor_past(&mut self, ranges: &[OffsetRange]) {
        if let (Some(serving), Some(last)) = (&mut self.serving, ranges.last()) {
            serving.advance_cursor(last.end.min(self.state.applied), &self.state);
        }
    }

    /// The runs of `within` that are settled or purged, excluding dead letters.
    fn settled_in(&self, within: OffsetRange, transferred: &OffsetSet) -> Vec<OffsetRange> {
        let mut settled = OffsetSet::default();
        for gap in self.gone_in(within) {
            settled.insert(gap);
        }
        let dead = &self.state.dead_letters;
        for run in dead.unmoved(within).chain(transferred.runs(within)) {
            settled.remove(run);
        }
        settled.iter().collect()
    }

    /// The runs of `within` that are no longer unsettled.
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

impl LeaderState {
    /// Assigns to a consumer the ready part of `ranges`, in at most [`CLAIM_RUNS_MAX`] runs, as if
    /// it had just been dispatched. Prefetch does not limit this, because the consumer already has
    /// the messages. It gets no more until it is below its prefetch again.
    pub fn claim(&mut self, key: u64, ranges: &[OffsetRange], state: &State) -> Vec<OffsetRange> {
        // Messages are delivered in offset order with at most `IN_FLIGHT_MAX` in flight, so a
        // message further back was never delivered.
        let delivered_end = state.unsettled.nth(IN_FLIGHT_MAX).unwrap_or(state.applied);
        let mut kept = Vec::new();
        for range in ranges {
            let range =
                OffsetRange::new(range.first.min(state.applied), range.end.min(state.applied));
            let more = CLAIM_RUNS_MAX - kept.len();
            // Include messages that wait for a retry: the claimant is already processing them.
            // Blocked ones may only seem so, until the index is rebuilt.
            let came_back: Vec<_> = self.waiting.runs(range).take(more).collect();
            let end = range.end.min(delivered_end);
            let ahead = OffsetRange::new(range.first.max(self.waiting.cursor()).min(end), end);
            let never_out: Vec<_> =
                state.unsettled.runs(ahead).take(more - came_back.len()).collect();
            if let Some(last) = never_out.last() {
                self.advance_cursor(last.end, state);
            }
            for run in came_back.into_iter().chain(never_out) {
                let room = IN_FLIGHT_MAX.saturating_sub(self.consumers().in_flight());
                let run = OffsetRange::new(run.first, run.end.min(run.first.plus(room)));
                if run.count() == 0 || !self.dispatcher.claim(key, run) {
                    continue;
                }
                self.waiting.remove(run);
                self.length.mark_not_ready(run, state);
                kept.push(run);
            }
        }
        self.dispatcher.finish_claim(key);
        kept
    }
}
