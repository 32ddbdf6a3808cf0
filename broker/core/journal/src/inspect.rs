//! Access to the recovered logs before the journal starts. Only a queue's state says which of its
//! messages are still needed, so the broker completes recovery's checks with these calls. They block.

use std::collections::VecDeque;

use bellwether_log::{Batch, RecordKind};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use crate::bit_flip::correct_batch;
use crate::index::IndexEntry;
use crate::log::Log;
use crate::read::{ReadError, prefix, read, read_batches, read_error};
use crate::segment::Segment;
use crate::span::{Span, all_entries};
use crate::{Checkpoint, Journal, LogCondition, RecoveredLog};

/// The bytes that a replay reads at once.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// A part of a log after its checkpoint.
#[derive(Debug)]
pub enum Replayed {
    Intact(Batch),
    /// A corrupt batch as it was written. One bit has flipped, and the checksum has located it.
    Corrected(Batch),
    /// Offsets whose batches are corrupt or missing. `kind` is known if a directory survives.
    Lost {
        offsets: OffsetRange,
        kind: Option<RecordKind>,
    },
}

/// Reads a log from its checkpoint on, past any corruption.
pub struct Replay<'a> {
    queue: QueueId,
    log: &'a Log,
    /// The log's corrupt batches that are not in its index.
    corrupt: Vec<CorruptBatch<'a>>,
    next: Offset,
    end: Offset,
    ready: VecDeque<Replayed>,
}

/// A batch of which only the directory entry is known to be intact.
struct CorruptBatch<'a> {
    segment: &'a Segment,
    entry: IndexEntry,
    kind: Option<RecordKind>,
}

impl Journal {
    /// Whether recovery has found corrupt or missing data, needed or not.
    #[must_use]
    pub fn has_found_damage(&self) -> bool {
        self.recovered.damage_found > 0
    }

    /// The first of the `retained` messages below `below` that the log lacks. `retained` returns the
    /// ascending offsets of those within a range.
    ///
    /// # Errors
    /// If a stream's batches cannot be listed.
    ///
    /// # Panics
    /// If the queue has no recovered log. The same applies to the methods below.
    pub fn missing_messages(
        &self,
        queue: QueueId,
        below: Offset,
        retained: impl Fn(OffsetRange) -> Vec<OffsetRange>,
    ) -> Result<Option<OffsetRange>, ReadError> {
        let log = &self.recovered.built.logs[&queue];
        let retained = |first: Offset, end: Offset| {
            let end = end.min(below);
            if first < end { retained(OffsetRange::new(first, end)) } else { Vec::new() }
        };
        // The first offset that no batch so far accounts for.
        let mut next = Offset(0);
        while next < below
            && let Some(entry) = log.find_from(next)
        {
            let listed = match log.span(entry.base).filter(|span| span.batches > 1) {
                Some(span) => {
                    let runs = retained(span.base, span.end());
                    self.list_if_in_doubt(queue, span, runs.iter().map(|run| run.count()).sum())?
                }
                None => None,
            };
            for batch in listed.as_deref().unwrap_or(&[entry]) {
                if let Some(missing) = retained(next, batch.base).first() {
                    return Ok(Some(*missing));
                }
                next = next.max(batch.end());
            }
            if let Some(missing) = retained(next, entry.end()).first() {
                return Ok(Some(*missing));
            }
            next = entry.end();
        }
        Ok(retained(next, below).first().copied())
    }

    /// Reads the log from its checkpoint to the end that it is known to have had. `None` if it may
    /// lack more than that shows: its layout, or an end that nothing recorded.
    #[must_use]
    pub fn replay(&self, queue: QueueId) -> Option<Replay<'_>> {
        let log = &self.recovered.built.logs[&queue];
        let end = match log.condition {
            LogCondition::Ok => log.end,
            LogCondition::Corrupt(_) => *self.recovered.built.ends_after_gaps.get(&queue)?,
        };
        let mut corrupt = Vec::new();
        for (segment, found) in &self.recovered.built.corrupt_batches {
            let header = &found.header;
            let is_part = header.queue == queue
                && log.lineage.includes(header.generation, header.base, header.end());
            if is_part {
                let entry = found.located_in(segment.seq);
                let kind = RecordKind::from_number(header.record_kind);
                corrupt.push(CorruptBatch { segment, entry, kind });
            }
        }
        let next = log.checkpointed.map_or(Offset(0), |(at, _)| at);
        Some(Replay { queue, log, corrupt, next, end, ready: VecDeque::new() })
    }

    /// Declares a log corrupt. Its segments are then kept.
    pub fn mark_corrupt(&mut self, report: &mut RecoveredLog, what: String) {
        tracing::warn!(queue = %report.queue, what, "log found corrupt");
        report.condition = LogCondition::Corrupt(what);
        self.log_mut(report.queue).condition = report.condition.clone();
    }

    /// Makes a log valid that has lost only what its queue does not need. `checkpoint` is the state
    /// after a whole [`Journal::replay`]. It is the first thing that the started journal writes.
    pub fn skip_losses(&mut self, report: &mut RecoveredLog, checkpoint: Checkpoint) {
        let at = checkpoint.at;
        let log = self.log_mut(report.queue);
        assert!(log.end <= at, "the checkpoint of queue {} is below its end", report.queue);
        log.start = at;
        log.end = at;
        log.durable = at;
        log.condition = LogCondition::Ok;
        report.start = at;
        report.end = at;
        report.condition = LogCondition::Ok;
        report.checkpoint = Some(checkpoint.clone());
        self.first_checkpoints.push((report.queue, checkpoint));
    }

    /// The intact batches of a span in which `retained` messages should be. A span may reach over a
    /// gap, but matching counts rule that out if nothing was found damaged.
    fn list_if_in_doubt(
        &self,
        queue: QueueId,
        span: &Span,
        retained: u64,
    ) -> Result<Option<Vec<IndexEntry>>, ReadError> {
        if retained == 0 || (retained == u64::from(span.messages) && !self.has_found_damage()) {
            return Ok(None);
        }
        let mut batches =
            span.list(&self.recovered.built.logs[&queue].segment(span.segment), queue)?;
        let corrupt = self.recovered.built.corrupt_batches.iter();
        let corrupt = corrupt.filter(|(segment, _)| segment.seq == span.segment);
        let corrupt: Vec<u32> = corrupt.map(|(_, found)| found.position).collect();
        batches.retain(|batch| !corrupt.contains(&batch.location.position));
        Ok(Some(batches))
    }

    fn log_mut(&mut self, queue: QueueId) -> &mut Log {
        self.recovered.built.logs.get_mut(&queue).expect("the log was recovered")
    }
}

impl Iterator for Replay<'_> {
    type Item = Result<Replayed, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ready.is_empty()
            && self.next < self.end
            && let Err(error) = self.read_more()
        {
            self.next = self.end;
            return Some(Err(error));
        }
        self.ready.pop_front().map(Ok)
    }
}

impl Replay<'_> {
    fn read_more(&mut self) -> Result<(), ReadError> {
        let rest = [OffsetRange::new(self.next, self.end)];
        let wanted = prefix(&rest, READ_BYTES_MAX, |offset| self.log.find_batch(offset));
        let Some(last) = wanted.last() else {
            self.read_gap();
            return Ok(());
        };
        self.next = last.end();
        for together in wanted.chunk_by(|one, next| one.location.segment == next.location.segment) {
            let segment = self.log.segment(together[0].location.segment);
            match read_batches(&segment, self.queue, together) {
                Ok(batches) => self.ready.extend(batches.into_iter().map(Replayed::Intact)),
                Err(ReadError::Damaged { .. }) => self.read_one_by_one(&segment, together)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn read_one_by_one(&mut self, segment: &Segment, all: &[IndexEntry]) -> Result<(), ReadError> {
        let entries = all_entries(segment).map_err(|error| read_error(segment, 0, error))?;
        for located in all {
            match read_batches(segment, self.queue, &[*located]) {
                Ok(batches) => self.ready.extend(batches.into_iter().map(Replayed::Intact)),
                Err(ReadError::Damaged { .. }) => {
                    let position = located.location.position;
                    let listed = entries.iter().find(|entry| entry.position == position);
                    let kind = listed.and_then(|it| RecordKind::from_number(it.header.record_kind));
                    self.ready.push_back(self.read_corrupt(segment, located, kind));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reports the offsets from `next` on that the index lacks.
    fn read_gap(&mut self) {
        let known = self.corrupt.iter().find(|batch| batch.entry.base == self.next);
        if let Some(batch) = known {
            let replayed = self.read_corrupt(batch.segment, &batch.entry, batch.kind);
            self.ready.push_back(replayed);
            self.next = batch.entry.end();
            return;
        }
        // The gap ends at the next batch, whether that is corrupt or in the index.
        let corrupt_bases = self.corrupt.iter().map(|batch| batch.entry.base);
        let indexed_base = self.log.find_from(self.next).map(|entry| entry.base);
        let later_bases = corrupt_bases.chain(indexed_base).filter(|base| *base > self.next);
        let end = later_bases.min().unwrap_or(self.end);
        let offsets = OffsetRange::new(self.next, end);
        self.next = end;
        self.ready.push_back(Replayed::Lost { offsets, kind: None });
    }

    fn read_corrupt(
        &self,
        segment: &Segment,
        at: &IndexEntry,
        kind: Option<RecordKind>,
    ) -> Replayed {
        let offsets = OffsetRange::new(at.base, at.end());
        let bytes = read(segment, at.location.position.into(), at.location.length.into());
        let corrected = bytes.ok().and_then(|bytes| correct_batch(&bytes));
        match corrected.filter(|batch| batch.queue() == self.queue && batch.offsets() == offsets) {
            Some(batch) => Replayed::Corrected(batch),
            None => Replayed::Lost { offsets, kind },
        }
    }
}
