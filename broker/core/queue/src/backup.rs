//! Backups and restores: applies their records to the replicated state.
//!
//! A restore appends each page as an `Import` record followed by ordinary enqueues. The import
//! lists one state per enqueue, such as a requeue count or a dead letter's targets. A queue counts
//! the messages of each restore, so a repeated page stores no message twice (guarantee G7).

use std::collections::BTreeSet;

use bellwether_log::{BackupRecord, Enqueue, MessageState, Record, RemovalReason};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, Seq};

use crate::backup_state::{LastRestored, RestoreProgress};
use crate::state::State;
use crate::transfer_backlog::BacklogRun;
use crate::{DEADLINES_MAX, DELAYS_MAX, GROUPED_MESSAGES_MAX, GROUPS_MAX, Queue, SCHEDULED_MAX};

/// The number of restores whose progress a queue remembers.
const RESTORES_MAX: usize = 16;
/// A queue can exceed its limits by its uncommitted publishes, so a restore may exceed them by
/// `1 / OVERRUN_DIVISOR`.
const OVERRUN_DIVISOR: u64 = 8;

impl Queue {
    /// The holders of the committed pauses.
    #[must_use]
    pub fn pauses(&self) -> &BTreeSet<u64> {
        &self.state.backup.pauses
    }

    /// The number of committed messages of a restore.
    #[must_use]
    pub fn imported(&self, restore: u64) -> u64 {
        let progress = self.state.backup.restores.iter().find(|known| known.id == restore);
        progress.map_or(0, |progress| progress.messages)
    }

    /// The earliest time that a stream's next message may have. Seeks and retention rely on times
    /// that never decrease (guarantee G16).
    #[must_use]
    pub fn earliest_import_ms(&self) -> u64 {
        if self.has_uncommitted_messages() {
            return self.time_ms();
        }
        if !self.has_messages() {
            return 0;
        }
        let last = self.state.backup.last_restored;
        let newest_was_restored = last.enqueued == self.state.enqueued;
        if newest_was_restored { last.time_ms } else { self.time_ms() }
    }

    /// The name of the first limit that keeps the queue from taking restored messages, if any.
    #[must_use]
    pub fn import_overflow(&self) -> Option<&'static str> {
        let State { deadlines, scheduled, index, .. } = &self.state;
        if exceeds_overrun(deadlines.len() as u64, DEADLINES_MAX as u64) {
            Some("expiry times")
        } else if exceeds_overrun(scheduled.len(), SCHEDULED_MAX) {
            Some("scheduled messages")
        } else if exceeds_overrun(index.groups.len() as u64, GROUPS_MAX as u64) {
            Some("groups")
        } else if exceeds_overrun(index.groups.behind().len(), GROUPED_MESSAGES_MAX) {
            Some("messages in groups")
        } else {
            None
        }
    }

    /// Gives the import's next state to the messages of `record`, which was just applied. Returns
    /// their offsets, or `None` if the record is not one of the import's enqueues.
    #[cold]
    pub(crate) fn continue_import(&mut self, base: Offset, record: &Record) -> Option<OffsetRange> {
        if let Record::Backup(BackupRecord::Import(_)) = record {
            return None;
        }
        // Any record other than an enqueue ends the import. A failover that cuts a page short must
        // not leave states for later publishes.
        let mut import = self.state.backup.import.take()?;
        let Record::Enqueue(enqueue) = record else { return None };
        let next_state = import.states.pop_front()?;
        let run = OffsetRange::new(base, self.state.applied);
        self.state.set_message_state(run, next_state, import.first_seq);
        self.state.count_import(import.restore, enqueue);
        if !import.states.is_empty() {
            self.state.backup.import = Some(import);
        }
        Some(run)
    }
}

impl State {
    pub fn apply_backup(
        &mut self,
        base: Offset,
        record: &BackupRecord,
    ) -> Result<(), BrokenInvariant> {
        match record {
            BackupRecord::Pause(holder) => {
                self.backup.pauses.insert(*holder);
            }
            BackupRecord::Resume(holder) => {
                self.backup.pauses.remove(holder);
            }
            BackupRecord::Import(import) => self.backup.import = Some(Box::new(import.clone())),
            BackupRecord::SkipTo(first) => self.skip_to(base, *first)?,
        }
        Ok(())
    }

    /// Gives the next message of an empty stream the stream offset `first`.
    fn skip_to(&mut self, base: Offset, first: Offset) -> Result<(), BrokenInvariant> {
        let next_stream_offset = self.enqueued + self.backup.skipped;
        if !self.unsettled.is_empty() || first.0 < next_stream_offset {
            let what = "a restore renumbers a stream's messages".to_owned();
            return Err(BrokenInvariant { what, at: base });
        }
        self.backup.skipped = first.0 - self.enqueued;
        Ok(())
    }

    fn set_message_state(&mut self, run: OffsetRange, state: MessageState, first: Seq) {
        match state {
            MessageState::Unsettled { returns: 0, .. } => {}
            MessageState::Unsettled { returns, retry_ms } => {
                self.restore_requeued(run, returns, retry_ms);
            }
            MessageState::Redelivered => {
                self.backup.redelivered.insert(run);
            }
            MessageState::Leaving { why, targets, time_ms, is_stored } => {
                let targets = BTreeSet::from_iter(targets);
                let lacking = targets.len() as u32;
                let leaving = BacklogRun { run, first, time_ms, why, lacking, is_stored };
                self.restore_leaving(leaving, &targets);
            }
        }
    }

    fn restore_requeued(&mut self, run: OffsetRange, returns: u32, retry_ms: Option<u64>) {
        self.requeue_counts.set(run, returns);
        let may_wait = self.delays.len() < DELAYS_MAX && self.scheduled.count_in(run) == 0;
        if may_wait && let Some(retry_ms) = retry_ms {
            self.delays.set(run, retry_ms);
        }
    }

    /// Restores dead letters or moved messages, into the backlogs of `targets` if possible.
    fn restore_leaving(&mut self, leaving: BacklogRun, targets: &BTreeSet<QueueId>) {
        let BacklogRun { run, why, .. } = leaving;
        let is_moved = why == RemovalReason::Moved;
        let is_in_backlogs = self.dead_letters.defer(leaving, targets);
        if !is_in_backlogs {
            if is_moved {
                // The messages stay in the queue as requeued ones, as they do after a failed move.
                self.requeue_counts.set(run, 1);
                return;
            }
            self.dead_letters.add(why, run);
        }
        self.remove_messages(&[run], &mut Vec::new());
        // A moved message keeps its place in its group until the move has succeeded.
        if self.is_grouped && !is_moved {
            self.index.groups.remove(&[run]);
        }
    }

    /// Counts the messages of `enqueue` for `restore`, which becomes the most recent restore.
    fn count_import(&mut self, restore: u64, enqueue: &Enqueue) {
        let restores = &mut self.backup.restores;
        let mut messages = u64::from(enqueue.messages.count());
        if let Some(index) = restores.iter().position(|known| known.id == restore) {
            messages = messages.saturating_add(restores[index].messages);
            restores.remove(index);
        }
        restores.push_back(RestoreProgress { id: restore, messages });
        while restores.len() > RESTORES_MAX {
            restores.pop_front();
        }
        self.backup.last_restored =
            LastRestored { enqueued: self.enqueued, time_ms: enqueue.time_ms };
    }
}

/// Whether `used` exceeds `max` by more than a restore may.
fn exceeds_overrun(used: u64, max: u64) -> bool {
    used > max + max / OVERRUN_DIVISOR
}
