//! Consistent cuts: the messages that have left a queue since a backup began, and that the backup
//! must still save.
//!
//! A cut begins with the `Pause` record of one of the `CUT_HOLDERS`. A second `Pause` record of that
//! holder fixes its end, and the `Resume` record frees it. Every replica that applies those records
//! has the same cut, so a backup survives a failover. No checkpoint holds a cut: a replica that is
//! restored from a later checkpoint has the pause without it, and says so.

use std::collections::BTreeMap;

use bellwether_log::{BackupRecord, Enqueue, Record};
use bellwether_protocol::client::CUT_HOLDERS;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::Queue;
use crate::annotations::Annotations;
use crate::index_memory::RANGE_BYTES;
use crate::state::{State, gaps};

/// The most memory of a cut without an end. Such a cut grows with all traffic, whereas a cut with
/// an end takes no more than its messages did in the queue.
pub const OPEN_CUT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Why a replica cannot list the messages of a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingCut {
    /// Its pause has ended.
    Ended,
    /// This replica was restored from a checkpoint or a snapshot after the cut began.
    Lost,
    /// See [`Queue::abandon_cuts`].
    Abandoned,
    /// It outgrew [`OPEN_CUT_BYTES_MAX`] before its end was fixed.
    TooLarge,
}

/// The cuts by their holders.
#[derive(Debug, Default)]
pub(crate) struct Cuts(BTreeMap<u64, Cut>);

#[derive(Debug, Default)]
struct Cut {
    /// Later messages are not part of the cut. `None` until the end is fixed.
    end: Option<Offset>,
    /// The messages that have left, as unsettled ones with what an export lists of them.
    departed: State,
    /// Why this replica has freed the messages.
    freed: Option<MissingCut>,
}

impl Queue {
    /// The runs within `range` that have left the queue, and whose bytes a cut still needs. They
    /// may overlap, and are in no order.
    pub fn pinned_in(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        self.cuts.0.values().flat_map(move |cut| cut.departed.unsettled.runs(range))
    }

    /// Gives up the cuts that pin messages, so that their disk space can be freed. Returns whether
    /// there were any.
    pub fn abandon_cuts(&mut self) -> bool {
        let mut has_abandoned = false;
        for cut in self.cuts.0.values_mut().filter(|cut| !cut.departed.unsettled.is_empty()) {
            cut.free(MissingCut::Abandoned);
            has_abandoned = true;
        }
        has_abandoned
    }

    /// The messages that have left since this holder's cut began.
    pub(crate) fn departed_from_cut(&self, holder: u64) -> Result<&State, MissingCut> {
        match self.cuts.0.get(&holder) {
            Some(Cut { freed: Some(why), .. }) => Err(*why),
            Some(cut) => Ok(&cut.departed),
            None if self.pauses().contains(&holder) => Err(MissingCut::Lost),
            None => Err(MissingCut::Ended),
        }
    }
}

impl Cuts {
    /// Handles a committed record that `state` is about to apply.
    pub fn before_apply(&mut self, state: &State, record: &Record) {
        if let Record::Backup(step) = record {
            return self.on_backup_record(state, step);
        }
        if self.0.is_empty() {
            return;
        }
        // Dead letters and moved messages need no pin: the backup's pause keeps them in the queue.
        if let Record::Settle { ranges, .. } | Record::Remove { ranges, .. } = record {
            self.pin(state, ranges);
        } else if let Record::Purge { below, held } = record {
            self.pin(state, &gaps(held, *below));
        } else if let Record::Enqueue(Enqueue { steps: Some(steps), .. }) = record {
            // The messages of these steps may lie beyond the cut's end.
            self.pin(state, &steps.acked);
        }
    }

    pub fn annotations(&self) -> impl Iterator<Item = &Annotations> {
        self.0.values().map(|cut| &cut.departed.annotations)
    }

    fn on_backup_record(&mut self, state: &State, record: &BackupRecord) {
        match record {
            BackupRecord::Pause(holder) if state.backup.pauses.contains(holder) => {
                if let Some(cut) = self.0.get_mut(holder) {
                    cut.end.get_or_insert(state.applied);
                }
            }
            BackupRecord::Pause(holder) if CUT_HOLDERS.contains(holder) => {
                self.0.insert(*holder, Cut::default());
            }
            BackupRecord::Resume(holder) => {
                self.0.remove(holder);
            }
            BackupRecord::Pause(_) | BackupRecord::SkipTo(_) | BackupRecord::Import(_) => {}
        }
    }

    fn pin(&mut self, state: &State, leaving: &[OffsetRange]) {
        for cut in self.0.values_mut().filter(|cut| cut.freed.is_none()) {
            let end = cut.end.unwrap_or(state.applied);
            for range in leaving.iter().filter(|range| range.first < end) {
                for run in state.unsettled.runs(OffsetRange::new(range.first, range.end.min(end))) {
                    cut.keep(state, run);
                }
            }
            if cut.end.is_none() && cut.memory_bytes() > OPEN_CUT_BYTES_MAX {
                cut.free(MissingCut::TooLarge);
            }
        }
    }
}

impl Cut {
    fn free(&mut self, why: MissingCut) {
        *self = Cut { freed: Some(why), ..Cut::default() };
    }

    fn memory_bytes(&self) -> u64 {
        let State { requeue_counts, delays, annotations, .. } = &self.departed;
        let ranges = (requeue_counts.range_count() + delays.len()) as u64;
        ranges * RANGE_BYTES + annotations.bytes() as u64
    }

    fn keep(&mut self, state: &State, run: OffsetRange) {
        let departed = &mut self.departed;
        departed.unsettled.insert(run);
        departed.scheduled.extend(state.scheduled.runs(run));
        for (part, count) in state.requeue_counts.counts_in(&[run]) {
            if count > 0 {
                departed.requeue_counts.set(part, count);
            }
        }
        for part in state.delays.parts(run) {
            if let (Some(retry_ms), _) = state.delays.at(part.first) {
                departed.delays.set(part, retry_ms);
            }
        }
        for (offset, headers) in state.annotations.within(run) {
            departed.annotations.set(offset, headers.clone());
        }
    }
}
