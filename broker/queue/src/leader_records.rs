//! Updates the leader's state for each log record: once when the record is appended, and again when
//! it is committed.

use bellwether_log::{DelayedRun, Record, RemovalReason};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};

use crate::Guards;
use crate::leader::LeaderState;
use crate::state::State;

impl LeaderState {
    /// Handles a record that is appended but not yet committed.
    pub fn appended(&mut self, base: Offset, record: &Record, state: &State) {
        self.log_end = base.plus(u64::from(record.count()));
        match record {
            Record::Enqueue(enqueue) => {
                self.time_ms = self.time_ms.max(enqueue.time_ms);
                self.length.on_appended(enqueue);
                if let Some(mark) = &enqueue.producer {
                    let last = Seq(mark.first.0 + u64::from(enqueue.messages.count()) - 1);
                    self.appended.insert(mark.name.clone(), last);
                }
            }
            Record::EpochStart { time_ms, .. } => self.time_ms = self.time_ms.max(*time_ms),
            Record::Clock(offset) => self.time_ms = self.time_ms.max(offset.from_ms),
            // Stop delivering the ready messages below `below`. Otherwise a consumer could receive
            // a message whose removal was confirmed to another client.
            Record::Purge { below, .. } => {
                let passed = OffsetRange::new(self.cursor, *below);
                let all = OffsetRange::new(Offset(0), *below);
                if !state.sizes.is_empty() {
                    let purged = self.waiting_runs(all).chain(state.unsettled.runs(passed));
                    for run in purged.collect::<Vec<_>>() {
                        self.length.mark_not_ready(run, state);
                    }
                }
                self.purging += self.remove_waiting(all) + self.schedule.remove(all);
                self.purging += state.unsettled.count_in(passed);
                self.purging += self.purge_expired(*below);
                self.cursor = self.cursor.max(*below);
            }
            Record::Remove { why, ranges } | Record::DeadLetter { why, ranges } => match why {
                RemovalReason::Expired => self.purging += self.on_expiry_appended(ranges),
                RemovalReason::Dropped => self.on_drop_appended(ranges, state),
                // These became pending when the consumer gave them up.
                RemovalReason::Undeliverable | RemovalReason::Rejected | RemovalReason::Moved => {}
            },
            Record::Transfer(_) | Record::CompleteTransfer { .. } => {
                self.uncommitted_transfers += 1
            }
            Record::Requeue { ranges } => {
                ranges.iter().for_each(|range| self.returning.insert(*range, &state.priorities));
            }
            Record::Release { ranges } => self.schedule.on_release_appended(ranges),
            Record::Consumers(consumers) => self.consumer_log.on_appended(consumers),
            // These became pending when the request arrived.
            Record::Settle { .. } | Record::DelayedRequeue { .. } => {}
            // The leader's state holds nothing about a stream's messages.
            Record::Trim { .. } | Record::Cursors(_) => {}
        }
    }

    /// The record that removes `ranges`, or dead-letters them if dead-lettering is enabled.
    pub fn removal_record(&self, why: RemovalReason, ranges: Vec<OffsetRange>) -> Record {
        match self.dead_letters {
            true => Record::DeadLetter { why, ranges },
            false => Record::Remove { why, ranges },
        }
    }

    /// Handles a record that was committed and applied to `state`. `gone` holds the messages that
    /// it removed.
    pub fn on_committed(
        &mut self,
        base: Offset,
        record: &Record,
        gone: &[OffsetRange],
        state: &State,
        guards: &mut Guards,
    ) -> Result<(), BrokenInvariant> {
        self.cancel_expiry(gone, state);
        self.window.on_removed(gone);
        match record {
            Record::EpochStart { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Clock(_) => {}
            Record::Release { ranges } => self.commit_release(ranges, state),
            Record::Consumers(consumers) => self.consumer_log.on_committed(consumers),
            Record::Enqueue(enqueue) => {
                if let Some(mark) = &enqueue.producer
                    && self.appended.get(&mark.name).copied()
                        <= state.producers.last_seq(&mark.name)
                {
                    self.appended.remove(&mark.name);
                }
                self.length.on_committed(enqueue);
                self.schedule_expiry(base, enqueue, state, guards);
                if self.delivers_out_of_order(state) {
                    self.advance_cursor(state.applied, state);
                }
            }
            Record::Transfer(_) => {
                self.uncommitted_transfers = self.uncommitted_transfers.saturating_sub(1);
                // `gone` holds only moved messages here. Dead letters had already left the
                // unsettled set.
                self.commit_settles(base, gone)?;
            }
            Record::CompleteTransfer { reroute } => {
                self.uncommitted_transfers = self.uncommitted_transfers.saturating_sub(1);
                self.requeue_failed_moves(reroute, state);
            }
            Record::Settle { .. }
            | Record::Remove {
                why: RemovalReason::Undeliverable | RemovalReason::Rejected | RemovalReason::Moved,
                ..
            }
            | Record::DeadLetter {
                why: RemovalReason::Undeliverable | RemovalReason::Rejected | RemovalReason::Moved,
                ..
            } => {
                self.commit_settles(base, gone)?;
            }
            Record::Requeue { ranges } => {
                for range in ranges {
                    self.returning.remove(*range);
                    self.commit_requeue(base, *range, None, state)?;
                }
            }
            Record::DelayedRequeue { runs } => {
                for DelayedRun { run, until_ms } in runs {
                    self.commit_requeue(base, *run, Some(*until_ms), state)?;
                }
            }
            Record::Purge { .. }
            | Record::Remove { why: RemovalReason::Expired | RemovalReason::Dropped, .. }
            | Record::DeadLetter { why: RemovalReason::Expired | RemovalReason::Dropped, .. } => {
                let count: u64 = gone.iter().map(|run| run.count()).sum();
                let Some(left) = self.purging.checked_sub(count) else {
                    let all = OffsetRange::new(Offset(0), base);
                    return Err(broken(
                        base,
                        "more messages were removed than were marked for removal",
                        all,
                    ));
                };
                self.purging = left;
            }
        }
        Ok(())
    }

    /// Clears the pending state of messages that a committed record removed.
    fn commit_settles(
        &mut self,
        base: Offset,
        gone: &[OffsetRange],
    ) -> Result<(), BrokenInvariant> {
        for run in gone {
            self.handing_over.remove(*run);
            if self.pending.remove(*run) != run.count() {
                return Err(broken(base, "a settle removed messages that were not pending", *run));
            }
        }
        Ok(())
    }

    /// Makes the moved messages in `back` ready again, because their target queue no longer exists.
    fn requeue_failed_moves(&mut self, back: &[OffsetRange], state: &State) {
        for run in back.iter().flat_map(|range| state.unsettled.runs(*range)) {
            let below = OffsetRange::new(run.first, run.end.min(self.cursor.max(run.first)));
            self.make_ready(below, state);
        }
    }

    /// Makes requeued messages ready, or delays them until `until_ms`.
    fn commit_requeue(
        &mut self,
        base: Offset,
        range: OffsetRange,
        until_ms: Option<u64>,
        state: &State,
    ) -> Result<(), BrokenInvariant> {
        for run in state.unsettled.runs(range) {
            if self.pending.remove(run) != run.count() {
                return Err(broken(base, "a requeue named messages that were not pending", run));
            }
            match until_ms {
                None => self.make_ready(run, state),
                Some(until_ms) => self.delayed.add(run, until_ms),
            }
            self.length.mark_ready(run, state);
            self.expire_requeued(run, state);
        }
        self.handing_over.remove(range);
        Ok(())
    }
}

fn broken(at: Offset, what: &str, run: OffsetRange) -> BrokenInvariant {
    BrokenInvariant { what: format!("{what}, offsets {} up to {}", run.first, run.end), at }
}
