//! Salvage: rebuilds a queue's state from a log in which records are missing.
//!
//! The result errs toward repeating a message. A lost settle brings its messages back, and a
//! transfer whose outcome is lost starts again. Only a message whose own bytes are gone is dropped.

mod stream;
mod transfers;

use bellwether_log::{BackupRecord, Batch, DeliveryWindow, Record, RecordKind};
use bellwether_protocol::client::SalvageReport;
use bellwether_protocol::ids::{Offset, OffsetRange};

use self::stream::Numbering;
use crate::{OffsetSet, Queue};

/// How far a salvaged log continues beyond the damaged one. A replica that returns with the old
/// log then ends before the new log starts, so it needs a snapshot and cannot keep its old state.
pub const OFFSET_JUMP: u64 = 1 << 32;

/// The most ranges in one list of a report.
const REPORTED_RANGES_MAX: usize = 100;

/// What the log is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogUse {
    WorkQueue,
    Stream,
    TopicLog,
}

/// Replays what is left of a log. Pass it every offset from [`Salvage::first_needed`] on, in order.
pub struct Salvage {
    queue: Queue,
    usage: LogUse,
    /// The messages whose bytes were found.
    intact: OffsetSet,
    /// The messages below this offset may have been settled by a record that is lost.
    unsure_below: Offset,
    numbering: Numbering,
    gaps: Vec<OffsetRange>,
    report: SalvageReport,
}

/// A salvaged state, and the batches that it needs.
pub struct Salvaged {
    pub queue: Queue,
    /// The intact messages, at their offsets in the damaged log.
    pub messages: OffsetSet,
    /// Those of them from this offset on move up by `shift`.
    pub moved_from: Offset,
    pub shift: u64,
    /// The log offsets at which a stream needs placeholders for lost messages.
    pub placeholders: OffsetSet,
    /// The offsets at which another replica may hold messages that the salvaged log lacks.
    pub gaps: Vec<OffsetRange>,
    pub report: SalvageReport,
}

impl Salvage {
    /// Starts from the newest intact checkpoint, or from an empty queue.
    #[must_use]
    pub fn new(queue: Queue, usage: LogUse) -> Salvage {
        Salvage {
            numbering: Numbering::of(&queue),
            queue,
            usage,
            intact: OffsetSet::default(),
            unsure_below: Offset(0),
            gaps: Vec::new(),
            report: SalvageReport::default(),
        }
    }

    /// The first offset that the checkpoint lists as a message or does not cover.
    #[must_use]
    pub fn first_needed(&self) -> Offset {
        self.queue.retained_set().first().unwrap_or(self.queue.applied())
    }

    /// Adds an intact batch.
    pub fn add(&mut self, batch: &Batch) {
        let Ok(record) = batch.record() else {
            return self.skip(batch.offsets(), Some(batch.kind()));
        };
        if batch.kind().holds_messages() {
            self.intact.insert(batch.offsets());
        }
        self.numbering.note_rate(&record);
        if batch.base() < self.queue.applied() {
            return;
        }
        self.numbering.add(&record);
        if !self.apply(batch.base(), record) {
            self.unsure_below = batch.base();
        }
        self.queue.state.applied = batch.end();
    }

    /// Passes over lost records of this `kind`. `None` means that nothing is known of them.
    pub fn skip(&mut self, offsets: OffsetRange, kind: Option<RecordKind>) {
        let first = offsets.first.max(self.queue.applied());
        if offsets.end <= first {
            return;
        }
        let offsets = OffsetRange::new(first, offsets.end);
        match kind {
            Some(kind) if kind.holds_messages() => {
                self.numbering.add_messages(offsets.count());
                self.add_lost_messages(offsets);
                if kind == RecordKind::Steps {
                    // Its acks are lost too.
                    self.unsure_below = offsets.first;
                }
            }
            Some(
                RecordKind::EpochStart
                | RecordKind::Consumers
                | RecordKind::Clock
                | RecordKind::ForgetProducers
                | RecordKind::ForgetSources
                | RecordKind::Keys
                | RecordKind::Keep
                | RecordKind::Annotate,
            ) => {}
            // It may have set a stream's first offset.
            Some(RecordKind::Backup) => self.numbering.add_gap(&self.queue, offsets),
            Some(_) => self.lose_changes(offsets),
            None => {
                self.numbering.add_gap(&self.queue, offsets);
                self.lose_changes(offsets);
                self.gaps.push(offsets);
                self.report.unreadable += offsets.count();
                list(&mut self.report.unreadable_offsets, [offsets]);
            }
        }
        // The states of a restore would go to the wrong messages.
        self.queue.state.backup.import = None;
        self.queue.state.applied = offsets.end;
    }

    /// The state so far, which still lists the messages that were not found.
    #[must_use]
    pub fn state(&self) -> &Queue {
        &self.queue
    }

    /// Ends the replay. `may_lack_tail` means that the log may have gone on for an unknown length.
    #[must_use]
    pub fn finish(mut self, may_lack_tail: bool) -> Salvaged {
        let lost = self.queue.retained_set().without(&self.intact);
        let messages = self.queue.retained_set().without(&lost);
        if may_lack_tail {
            self.unsure_below = self.queue.applied();
        }
        // Anything may have been delivered.
        self.queue.state.window = DeliveryWindow::UNBOUNDED;
        self.queue.state.consumers = None;
        // No key, publishing id or restore's count may drop the resend of a lost message.
        self.queue.state.keys = None;
        if !lost.is_empty() || !self.gaps.is_empty() {
            self.queue.state.publishers = Default::default();
            self.queue.state.backup.restores.clear();
        }
        let recalled = transfers::recall_if_lost(&mut self.queue.state, &lost);
        let unsure = messages.count_in(OffsetRange::new(Offset(0), self.unsure_below));
        self.report.messages = messages.len();
        self.report.lost = lost.len();
        self.report.may_repeat = (unsure + recalled).min(messages.len());
        self.report.may_lack_tail = may_lack_tail;
        let end = self.queue.applied();
        self.gaps.extend(lost.iter());
        self.gaps.push(OffsetRange::new(end, end.plus(OFFSET_JUMP)));
        let mut salvaged = Salvaged {
            moved_from: self.queue.applied(),
            queue: self.queue,
            messages,
            shift: OFFSET_JUMP,
            placeholders: OffsetSet::default(),
            gaps: self.gaps,
            report: self.report,
        };
        match self.usage {
            LogUse::WorkQueue => drop_lost(&mut salvaged, &lost),
            LogUse::Stream | LogUse::TopicLog => {
                self.numbering.finish(&mut salvaged, &lost, self.usage);
            }
        }
        salvaged.queue.state.applied = salvaged.queue.applied().plus(salvaged.shift);
        salvaged
    }

    /// Applies a record as far as it fits the state. Returns whether it did.
    fn apply(&mut self, base: Offset, mut record: Record) -> bool {
        let state = &mut self.queue.state;
        match &mut record {
            Record::Transfer(transfer) if !transfers::prepare(state, transfer) => return false,
            Record::TransferProgress { completes, .. } => {
                *completes &= state.dead_letters.current().is_some();
            }
            // The stream was empty, even if the record that trimmed it is lost.
            Record::Backup(BackupRecord::SkipTo(_)) => {
                let all = [OffsetRange::new(Offset(0), base)];
                state.expired += state.remove_messages(&all, &mut Vec::new());
            }
            _ => {}
        }
        if self.queue.apply(base, &record, &mut Vec::new()).is_ok() {
            return true;
        }
        // The producer table lacks the evictions that the lost records caused.
        let Record::Enqueue(enqueue) = &mut record else { return false };
        enqueue.producer = None;
        self.queue.apply(base, &record, &mut Vec::new()).is_ok()
    }

    /// Later records can still settle these messages, and then nothing is lost.
    fn add_lost_messages(&mut self, offsets: OffsetRange) {
        let state = &mut self.queue.state;
        state.enqueued += state.unsettled.insert(offsets);
    }

    fn lose_changes(&mut self, offsets: OffsetRange) {
        self.unsure_below = offsets.first;
        // The next completion may be that of another transfer.
        transfers::recall_current(&mut self.queue.state);
    }
}

fn drop_lost(salvaged: &mut Salvaged, lost: &OffsetSet) {
    let state = &mut salvaged.queue.state;
    for run in lost.iter() {
        state.dropped += state.remove_messages(&[run], &mut Vec::new());
        state.dropped += state.dead_letters.discard_waiting(run);
        state.kept_until.remove(run);
        state.annotations.remove_runs(&[run]);
    }
    list(&mut salvaged.report.lost_offsets, lost.iter());
}

fn list(listed: &mut Vec<OffsetRange>, ranges: impl IntoIterator<Item = OffsetRange>) {
    listed.extend(ranges.into_iter().take(REPORTED_RANGES_MAX - listed.len()));
}
