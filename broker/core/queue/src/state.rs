//! The replicated state of a queue, and how each committed record changes it. Identical on every
//! replica.

use std::collections::BTreeMap;

use bellwether_log::{
    Consumers, Cursor, DelayedRun, DeliveryWindow, Enqueue, KeyRecord, Record, RemovalReason,
    Transfer,
};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};
use bellwether_protocol::names::CursorName;
use bytes::Bytes;

use crate::annotations::Annotations;
use crate::backup_state::BackupState;
use crate::clock_offsets::ClockOffsets;
use crate::dead_letters::{DeadLetters, TransferOutcome};
use crate::expiry_index::ExpiryIndex;
use crate::index::Index;
use crate::keys::{Entry, KeyTable, Publishers};
use crate::link_origins::LinkOrigins;
use crate::offset_set::OffsetSet;
use crate::priorities::Priorities;
use crate::producers::{ProducerState, Producers};
use crate::range_map::RangeMap;
use crate::requeue_counts::RequeueCounts;
use crate::sizes::Sizes;

/// A queue's replicated state.
///
/// *Invariant* (guarantee G9): `enqueued` is the sum of the unsettled messages, `settled`,
/// `purged`, `expired`, `undeliverable`, `dropped`, `dead_lettered` and the messages in
/// `dead_letters`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    /// Every record below this offset has been applied.
    pub applied: Offset,
    /// Messages that are neither settled nor removed.
    pub unsettled: OffsetSet,
    /// How many times each unsettled message was requeued.
    pub requeue_counts: RequeueCounts,
    /// The retry times, past or future, of requeued unsettled messages.
    pub delays: RangeMap<u64>,
    /// The annotations of unsettled messages and of dead letters.
    pub annotations: Annotations,
    pub priorities: Priorities,
    /// Unsettled messages that were enqueued with a due time and are not released yet.
    pub scheduled: OffsetSet,
    /// Unsettled messages that were scheduled until their release.
    pub released: OffsetSet,
    /// Whether any message was enqueued with a group attribute.
    pub is_grouped: bool,
    /// Not part of a checkpoint.
    pub index: Index,
    /// When unsettled messages expire.
    pub deadlines: ExpiryIndex,
    /// Dead letters: no longer unsettled, but kept until their transfer completes.
    pub dead_letters: DeadLetters,
    /// When the waiting dead letters that a leader has kept are dropped.
    pub kept_until: RangeMap<u64>,
    /// Message sizes, if the queue has a byte limit.
    pub sizes: Sizes,
    pub producers: Producers,
    pub links: LinkOrigins,
    /// Set while the queue deduplicates by key.
    pub keys: Option<Box<KeyTable>>,
    pub publishers: Publishers,
    pub enqueued: u64,
    pub settled: u64,
    pub purged: u64,
    /// Messages removed because they expired.
    pub expired: u64,
    /// Poison messages removed at the delivery limit.
    pub undeliverable: u64,
    /// Messages dropped because of the length limit or a dead-letter cycle.
    pub dropped: u64,
    /// Dead letters that their target queues have stored.
    pub dead_lettered: u64,
    /// The latest timestamp in any record.
    pub time_ms: u64,
    pub clock_offsets: ClockOffsets,
    /// The delivery window in force.
    pub window: DeliveryWindow,
    /// The last `Consumers` record. `None`: the log does not say who consumes.
    pub consumers: Option<Consumers>,
    /// The cursors of a stream.
    pub cursors: BTreeMap<CursorName, Cursor>,
    pub backup: BackupState,
}

impl State {
    /// Applies the record at `base`. The runs that it removes or dead-letters are pushed onto
    /// `gone`, which must be empty.
    ///
    /// # Errors
    /// [`BrokenInvariant`] if no correct leader can have written this record here.
    pub fn apply(
        &mut self,
        base: Offset,
        record: &Record,
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        if base != self.applied {
            let what =
                format!("a record is out of order: the next offset to apply is {}", self.applied);
            return Err(BrokenInvariant { what, at: base });
        }
        self.apply_by_kind(base, record, gone)?;
        // A moved message keeps its place in its group until the move has succeeded.
        if self.is_grouped && !gone.is_empty() && !matches!(record, Record::Transfer(_)) {
            self.index.groups.remove(gone);
        }
        self.applied = base.plus(u64::from(record.count()));
        if let Some(keys) = &mut self.keys {
            // A moved message keeps its key too.
            if !matches!(record, Record::Transfer(_)) {
                for run in gone.iter() {
                    keys.on_removed(*run);
                }
            }
            keys.evict(self.time_ms);
        }
        Ok(())
    }

    fn apply_by_kind(
        &mut self,
        base: Offset,
        record: &Record,
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        match record {
            Record::EpochStart { time_ms, .. } => self.advance_time(*time_ms),
            Record::Enqueue(Enqueue { steps: Some(steps), time_ms, .. }) => {
                let offsets = OffsetRange::new(base, base.plus(record.count().into()));
                self.apply_steps(offsets, steps, gone)?;
                self.advance_time(*time_ms);
            }
            Record::Enqueue(enqueue) => self.enqueue(base, enqueue)?,
            Record::Consumers(consumers) => self.consumers = Some(consumers.clone()),
            Record::Settle { ranges, .. } => {
                expect_below(base, ranges)?;
                self.settled += self.remove_messages(ranges, gone);
            }
            Record::Requeue { ranges } => self.requeue(base, ranges)?,
            Record::DelayedRequeue { runs } => self.requeue_with_delays(base, runs)?,
            Record::Release { ranges } => self.release_scheduled(base, ranges)?,
            Record::Trim { below } => {
                let trimmed = [OffsetRange::new(Offset(0), *below)];
                expect_below(base, &trimmed)?;
                self.expired += self.remove_messages(&trimmed, gone);
                self.publishers.on_trimmed(*below);
            }
            Record::Backup(step) => self.apply_backup(base, step)?,
            Record::ForgetProducers(which) => self.producers.forget(which, self.time_ms),
            Record::Annotate(entries) => self.annotate(entries),
            Record::Keys(record) => self.apply_key_record(base, record)?,
            Record::Clock(offset) => {
                self.clock_offsets.apply(*offset);
                self.advance_time(offset.from_ms);
            }
            Record::Cursors(changes) => {
                for (name, cursor) in changes {
                    self.set_cursor(name, cursor.as_ref());
                }
            }
            Record::Purge { below, held } => {
                expect_below(base, held)?;
                let below = (*below).min(base);
                self.purged += self.remove_messages(&gaps(held, below), gone);
            }
            Record::Remove { why, ranges } => {
                expect_below(base, ranges)?;
                let removed = self.remove_messages(ranges, gone);
                self.count_removed(*why, removed);
            }
            Record::DeadLetter { why, ranges } => self.dead_letter(base, *why, ranges, gone)?,
            Record::Keep { runs } => self.keep(runs),
            Record::Transfer(transfer) => self.start_transfer(base, transfer, gone)?,
            Record::CompleteTransfer { reroute } => {
                expect_below(base, reroute)?;
                let outcome = self.dead_letters.complete_transfer(base, reroute, gone)?;
                self.count_transferred(outcome);
            }
            Record::TransferProgress { completes, targets } => {
                let outcome = self.dead_letters.advance(base, *completes, targets, gone)?;
                self.count_transferred(outcome);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, base: Offset, enqueue: &Enqueue) -> Result<(), BrokenInvariant> {
        let count = u64::from(enqueue.messages.count());
        if let Some(mark) = &enqueue.producer
            && !self.links.record(enqueue)
        {
            let last_seq = Seq(mark.first.0 + enqueue.sequence_count() - 1);
            // After evicting a producer, a leader accepts its sequence numbers from 1 again. This
            // replica may still track it if it ran an earlier version, which evicts different
            // producers. That is not a fault of the leader.
            let begins_anew = mark.first == Seq(1) && self.producers.has_forgotten();
            let is_known = |known| known >= mark.first && !begins_anew;
            if self.producers.last_seq(&mark.name).is_some_and(is_known) {
                let what = format!("message {} of {:?} is in the log twice", mark.first, mark.name);
                return Err(BrokenInvariant { what, at: base });
            }
            let known = ProducerState {
                last_seq,
                last_offset: base,
                time_ms: self.time_ms.max(enqueue.time_ms),
            };
            self.producers.record(mark.name.clone(), known);
        }
        self.advance_time(enqueue.time_ms);
        self.unsettled.insert(OffsetRange::new(base, base.plus(count)));
        self.enqueued += count;
        let mut scheduled: Vec<OffsetRange> = Vec::new();
        for (range, mark) in enqueue.attribute_runs(base) {
            if let Some(at) = mark.expires_ms {
                self.deadlines.push(range, at);
            }
            self.priorities.push(range, mark.priority);
            if mark.bytes > 0 {
                self.sizes.push(range, mark.bytes);
            }
            match scheduled.last_mut() {
                _ if mark.due_ms.is_none() => {}
                Some(last) if last.end == range.first => last.end = range.end,
                _ => scheduled.push(range),
            }
            self.is_grouped |= mark.group.is_some();
        }
        if self.is_grouped || !scheduled.is_empty() {
            self.scheduled.extend(scheduled);
            self.index.on_enqueued(base, enqueue);
        }
        self.remember_keys(base, enqueue);
        Ok(())
    }

    fn remember_keys(&mut self, base: Offset, enqueue: &Enqueue) {
        let Some(screening) = &enqueue.screening else { return };
        if let Some(keys) = &mut self.keys {
            keys.on_enqueued(base, enqueue.time_ms, screening);
        }
        if let Some((name, id)) = screening.last_id {
            self.publishers.apply(name, id, base.plus(enqueue.messages.count().into()));
        }
    }

    fn apply_key_record(
        &mut self,
        base: Offset,
        record: &KeyRecord,
    ) -> Result<(), BrokenInvariant> {
        match record {
            KeyRecord::Dropped(enqueue) => self.enqueue(base, enqueue)?,
            KeyRecord::Window { window, .. } if window.keys_max == 0 => self.keys = None,
            KeyRecord::Window { window, time_ms } => {
                self.keys.get_or_insert_default().set_window(*window, *time_ms);
            }
            KeyRecord::RestoredKeys(restored) => {
                let Some(keys) = &mut self.keys else { return Ok(()) };
                for (key, time_ms) in restored {
                    keys.push(Entry::new(*key, base, *time_ms, false), true);
                }
            }
            KeyRecord::RestoredIds(ids) => {
                for (name, id) in ids {
                    self.publishers.apply(*name, *id, base);
                }
            }
        }
        Ok(())
    }

    fn requeue(&mut self, base: Offset, ranges: &[OffsetRange]) -> Result<(), BrokenInvariant> {
        expect_below(base, ranges)?;
        self.count_requeues(ranges);
        for range in ranges {
            self.delays.remove(*range);
        }
        Ok(())
    }

    fn requeue_with_delays(
        &mut self,
        base: Offset,
        runs: &[DelayedRun],
    ) -> Result<(), BrokenInvariant> {
        let ranges: Vec<_> = runs.iter().map(|delayed| delayed.run).collect();
        expect_below(base, &ranges)?;
        self.count_requeues(&ranges);
        for delayed in runs {
            for run in self.unsettled.runs(delayed.run) {
                self.delays.set(run, delayed.until_ms);
            }
        }
        Ok(())
    }

    fn annotate(&mut self, entries: &[(Offset, Bytes)]) {
        for (offset, headers) in entries {
            if *offset < self.applied && self.unsettled.has(*offset) {
                // A slice would keep its whole batch in memory.
                self.annotations.set(*offset, Bytes::copy_from_slice(headers));
            }
        }
    }

    fn release_scheduled(
        &mut self,
        base: Offset,
        ranges: &[OffsetRange],
    ) -> Result<(), BrokenInvariant> {
        expect_below(base, ranges)?;
        for range in ranges {
            self.released.extend(self.scheduled.runs(*range));
            self.unschedule(*range);
            self.delays.remove(*range);
        }
        Ok(())
    }

    /// Stores a cursor, or deletes it if `cursor` is `None`.
    fn set_cursor(&mut self, name: &CursorName, cursor: Option<&Cursor>) {
        match cursor {
            Some(cursor) => self.cursors.insert(name.clone(), cursor.clone()),
            None => self.cursors.remove(name),
        };
    }

    fn count_removed(&mut self, why: RemovalReason, messages: u64) {
        match why {
            RemovalReason::Expired => self.expired += messages,
            RemovalReason::Undeliverable => self.undeliverable += messages,
            RemovalReason::Dropped => self.dropped += messages,
            RemovalReason::Rejected | RemovalReason::Moved | RemovalReason::Step => {
                self.settled += messages
            }
        }
    }

    fn dead_letter(
        &mut self,
        base: Offset,
        why: RemovalReason,
        ranges: &[OffsetRange],
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        expect_below(base, ranges)?;
        self.remove_messages(ranges, gone);
        for run in gone.iter() {
            self.dead_letters.add(why, *run);
        }
        Ok(())
    }

    fn keep(&mut self, runs: &[DelayedRun]) {
        for DelayedRun { run, until_ms } in runs {
            for waiting in self.dead_letters.waiting_by_reason() {
                for part in waiting.runs(*run) {
                    self.kept_until.set(part, *until_ms);
                }
            }
        }
    }

    fn start_transfer(
        &mut self,
        base: Offset,
        transfer: &Transfer,
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        let runs: Vec<_> = transfer.runs.iter().map(|part| part.run).collect();
        expect_below(base, &runs)?;
        self.remove_moved(base, transfer, gone)?;
        self.dead_letters.transfer(base, transfer)?;
        for run in runs {
            self.kept_until.remove(run);
        }
        self.advance_time(transfer.time_ms);
        Ok(())
    }

    pub fn count_transferred(&mut self, outcome: TransferOutcome) {
        self.dead_lettered += outcome.dead_lettered;
        self.dropped += outcome.cyclic;
        self.settled += outcome.moved;
        for run in outcome.failed_moves {
            self.unsettled.insert(run);
            self.sizes.reinsert(run);
            // A consumer held this message, so the next delivery must be marked as
            // redelivered (guarantee G5).
            self.requeue_counts.increment(run);
        }
    }

    fn unschedule(&mut self, range: OffsetRange) {
        self.scheduled.runs(range).for_each(|run| self.index.due_times.remove(run));
        self.scheduled.remove(range);
    }

    pub fn evict_producers(&mut self, max: usize) {
        self.producers.evict_beyond(max, self.time_ms);
    }

    fn advance_time(&mut self, time_ms: u64) {
        let before_ms = self.time_ms;
        self.time_ms = before_ms.max(time_ms);
        self.producers.evict(before_ms, self.time_ms);
    }

    /// Removes the unsettled messages in `ranges` and returns their number.
    pub fn remove_messages(&mut self, ranges: &[OffsetRange], gone: &mut Vec<OffsetRange>) -> u64 {
        let mut removed = 0;
        for range in ranges {
            for run in self.unsettled.runs(*range) {
                self.sizes.remove(run);
                gone.push(run);
            }
            removed += self.unsettled.remove(*range);
            self.sizes.drop_settled_chunks(*range, &self.unsettled);
            self.requeue_counts.remove(*range);
            self.delays.remove(*range);
            self.priorities.remove(*range);
            self.deadlines.remove(*range);
            if !self.backup.redelivered.is_empty() {
                self.backup.redelivered.remove(*range);
            }
            if !self.scheduled.is_empty() || !self.released.is_empty() {
                self.unschedule(*range);
                self.released.remove(*range);
            }
        }
        removed
    }

    /// Removes a transfer's moved messages, which stay unsettled until the transfer starts. Kept
    /// messages are moved from among the waiting dead letters.
    fn remove_moved(
        &mut self,
        base: Offset,
        transfer: &Transfer,
        gone: &mut Vec<OffsetRange>,
    ) -> Result<(), BrokenInvariant> {
        let moved = transfer.runs.iter().filter(|part| part.why == RemovalReason::Moved);
        let (kept, moved): (Vec<_>, Vec<_>) =
            moved.map(|part| part.run).partition(|run| self.dead_letters.is_all_waiting(*run));
        if moved.iter().any(|run| !self.unsettled.contains(*run)) {
            let what = "a moved message is not in the queue".to_owned();
            return Err(BrokenInvariant { what, at: base });
        }
        self.remove_messages(&moved, gone);
        for run in kept {
            self.dead_letters.discard_waiting(run);
        }
        Ok(())
    }

    fn count_requeues(&mut self, ranges: &[OffsetRange]) {
        for range in ranges {
            for run in self.unsettled.runs(*range) {
                self.requeue_counts.increment(run);
            }
        }
    }
}

/// A record may refer only to earlier offsets. One that referred to later offsets would be applied
/// differently by a replica restored from a checkpoint.
pub(crate) fn expect_below(base: Offset, ranges: &[OffsetRange]) -> Result<(), BrokenInvariant> {
    match ranges.last() {
        Some(range) if range.end > base => Err(BrokenInvariant {
            what: format!("a record refers to later offsets, up to {}", range.end),
            at: base,
        }),
        _ => Ok(()),
    }
}

/// The ranges below `below` that the ascending `ranges` do not cover.
pub(crate) fn gaps(ranges: &[OffsetRange], below: Offset) -> Vec<OffsetRange> {
    let mut gaps = Vec::with_capacity(ranges.len() + 1);
    let mut from = Offset(0);
    for range in ranges {
        gaps.push(OffsetRange::new(from, range.first.min(below)));
        from = range.end;
    }
    gaps.push(OffsetRange::new(from, below));
    gaps.retain(|gap| gap.count() > 0);
    gaps
}
