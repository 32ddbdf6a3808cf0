//! Updates the leader's state for each log record: once when the record is appended, and again when
//! it is committed.

use bellwether_log::{DelayedRun, Enqueue, KeyRecord, Record, RemovalReason};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::guard::Guards;
use crate::key_tail::KeyTail;
use crate::leader::LeaderState;
use crate::offset_set::OffsetSet;
use crate::state::State;

impl LeaderState {
    /// Handles a record that is appended but not yet committed.
    pub fn appended(&mut self, base: Offset, record: &Record, state: &State) {
        if self.keys.is_some() || KeyTail::is_needed_for(record) {
            self.keys.get_or_insert_default().on_appended(base, record, state);
        }
        self.tail.extend_to(base.plus(u64::from(record.count())));
        match record {
            // The acked messages became pending when their steps were accepted.
            Record::Enqueue(enqueue) if enqueue.steps.is_some() => {
                self.tail.advance_time(enqueue.time_ms);
                self.transfers.steps.on_appended(enqueue);
            }
            Record::Enqueue(enqueue) => {
                self.tail.on_appended(enqueue);
                self.length.on_appended(enqueue);
            }
            Record::EpochStart { time_ms, .. } => self.tail.advance_time(*time_ms),
            Record::Clock(offset) => self.tail.advance_time(offset.from_ms),
            // Stop delivering the ready messages below `below`. Otherwise a consumer could receive
            // a message whose removal was confirmed to another client.
            Record::Purge { below, .. } => {
                let passed = OffsetRange::new(self.waiting.cursor(), *below);
                let all = OffsetRange::new(Offset(0), *below);
                if self.length.has_sizes(state) {
                    let purged = self.waiting.runs(all).chain(state.unsettled.runs(passed));
                    for run in purged.collect::<Vec<_>>() {
                        self.length.mark_not_ready(run, state);
                    }
                }
                self.purging += self.waiting.remove(all) + self.schedule.remove(all);
                self.purging += state.unsettled.count_in(passed);
                self.purging += self.purge_expired(*below);
                self.waiting.skip_to(*below);
            }
            Record::Remove { why, ranges } | Record::DeadLetter { why, ranges } => match why {
                RemovalReason::Expired => self.purging += self.on_expiry_appended(ranges),
                RemovalReason::Dropped => self.on_drop_appended(ranges, state),
                // These became pending when the consumer gave them up.
                RemovalReason::Undeliverable
                | RemovalReason::Rejected
                | RemovalReason::Moved
                | RemovalReason::Step => {}
            },
            Record::Transfer(transfer) => self.transfers.on_start_appended(transfer),
            Record::CompleteTransfer { .. } | Record::TransferProgress { completes: true, .. } => {
                self.transfers.on_appended()
            }
            Record::TransferProgress { completes: false, .. } => {}
            Record::Requeue { ranges } => self.waiting.on_requeue_appended(ranges, state),
            Record::Release { ranges } => self.schedule.on_release_appended(ranges),
            Record::Consumers(consumers) => self.consumer_log.on_appended(consumers),
            Record::Annotate(entries) => self.tail.on_annotate_appended(base, entries),
            // These became pending when the request arrived.
            Record::Settle { .. } | Record::DelayedRequeue { .. } => {}
            // The leader's state holds nothing about a stream's messages.
            Record::Trim { .. } | Record::Cursors(_) => {}
            Record::Keys(KeyRecord::Dropped(enqueue)) => self.tail.on_appended(enqueue),
            Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Keys(_)
            | Record::Keep { .. } => {}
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
        if let Some(keys) = &mut self.keys {
            keys.on_committed(record, gone, state.applied);
        }
        if let Record::DeadLetter { .. } = record {
            self.transfers.on_dead_lettered(gone);
        }
        match record {
            Record::Keys(KeyRecord::Dropped(enqueue)) => self.tail.on_committed(enqueue, state),
            Record::EpochStart { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Keys(_)
            | Record::Keep { .. }
            | Record::Clock(_) => {}
            Record::Release { ranges } => self.commit_release(ranges, state),
            Record::Consumers(consumers) => self.consumer_log.on_committed(consumers),
            Record::Annotate(entries) => self.tail.on_annotate_committed(base, entries),
            Record::Enqueue(enqueue) if enqueue.steps.is_some() => {
                self.transfers.steps.on_committed(enqueue);
                self.commit_settles(base, gone)?;
            }
            Record::Enqueue(enqueue) => self.commit_enqueue(base, enqueue, state, guards),
            Record::Transfer(transfer) => {
                self.transfers.on_started(transfer);
                // `gone` holds only moved messages here. Dead letters had already left the
                // unsettled set.
                self.commit_settles(base, gone)?;
            }
            Record::CompleteTransfer { .. } | Record::TransferProgress { completes: true, .. } => {
                self.transfers.on_committed()
            }
            Record::TransferProgress { completes: false, .. } => {}
            Record::Settle { .. }
            | Record::Remove {
                why:
                    RemovalReason::Undeliverable
                    | RemovalReason::Rejected
                    | RemovalReason::Moved
                    | RemovalReason::Step,
                ..
            }
            | Record::DeadLetter {
                why:
                    RemovalReason::Undeliverable
                    | RemovalReason::Rejected
                    | RemovalReason::Moved
                    | RemovalReason::Step,
                ..
            } => {
                self.commit_settles(base, gone)?;
            }
            Record::Requeue { ranges } => {
                for range in ranges {
                    self.waiting.on_requeue_committed(*range);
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
                self.commit_purging(base, gone)?;
            }
        }
        Ok(())
    }

    fn commit_enqueue(
        &mut self,
        base: Offset,
        enqueue: &Enqueue,
        state: &State,
        guards: &mut Guards,
    ) {
        self.tail.on_committed(enqueue, state);
        self.length.on_committed(enqueue);
        self.schedule_expiry(base, enqueue, state, guards);
        if self.waiting.delivers_out_of_order(state) {
            self.advance_cursor(state.applied, state);
        }
    }

    /// Clears the purging state of messages that a committed record removed.
    fn commit_purging(
        &mut self,
        base: Offset,
        gone: &[OffsetRange],
    ) -> Result<(), BrokenInvariant> {
        let count: u64 = gone.iter().map(|run| run.count()).sum();
        let Some(left) = self.purging.checked_sub(count) else {
            let what = "more messages were removed than were marked for removal";
            return Err(broken(base, what, OffsetRange::new(Offset(0), base)));
        };
        self.purging = left;
        Ok(())
    }

    /// Clears the pending state of messages that a committed record removed.
    fn commit_settles(
        &mut self,
        base: Offset,
        gone: &[OffsetRange],
    ) -> Result<(), BrokenInvariant> {
        for run in gone {
            if self.dispatcher.end_flight(*run) != run.count() {
                return Err(broken(base, "a settle removed messages that were not pending", *run));
            }
        }
        Ok(())
    }

    /// Makes those of `moved` ready that are back, because their target queue no longer exists.
    pub fn requeue_failed_moves(&mut self, moved: &OffsetSet, state: &State) {
        for run in moved.iter().flat_map(|range| state.unsettled.runs(range)) {
            let below =
                OffsetRange::new(run.first, run.end.min(self.waiting.cursor().max(run.first)));
            self.waiting.make_ready(below, state);
            self.length.mark_measured_ready(run);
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
            if self.dispatcher.end_flight(run) != run.count() {
                return Err(broken(base, "a requeue named messages that were not pending", run));
            }
            match until_ms {
                None => self.waiting.make_ready(run, state),
                Some(until_ms) => self.waiting.delay(run, until_ms),
            }
            self.length.mark_ready(run, state);
            self.expire_requeued(run, state);
        }
        Ok(())
    }
}

fn broken(at: Offset, what: &str, run: OffsetRange) -> BrokenInvariant {
    BrokenInvariant { what: format!("{what}, offsets {} up to {}", run.first, run.end), at }
}
