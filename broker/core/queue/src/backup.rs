//! Applies the records of backups and restores. A queue counts the messages of each restore, so one
//! that repeats a page stores no message twice (guarantee G7).

use std::collections::BTreeSet;

use bellwether_log::{BackupRecord, Enqueue, MessageState, Record, RemovalReason};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};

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
        let mut restores = self.state.backup.restores.iter();
        restores.find(|(id, _)| *id == restore).map_or(0, |(_, messages)| *messages)
    }

    /// The earliest time that a stream's next message may have. Seeks and retention rely on times
    /// that never decrease (guarantee G16).
    #[must_use]
    pub fn earliest_import_ms(&self) -> u64 {
        match self.state.backup.last_restored {
            _ if self.has_uncommitted_messages() => self.time_ms(),
            _ if !self.has_messages() => 0,
            (enqueued, time_ms) if enqueued == self.state.enqueued => time_ms,
            _ => self.time_ms(),
        }
    }

    /// What the queue has too many of to take restored messages, if anything.
    #[must_use]
    pub fn import_overflow(&self) -> Option<&'static str> {
        let State { deadlines, scheduled, index, .. } = &self.state;
        let limits = [
            ("expiry times", deadlines.len() as u64, DEADLINES_MAX as u64),
            ("scheduled messages", scheduled.len(), SCHEDULED_MAX),
            ("groups", index.groups.len() as u64, GROUPS_MAX as u64),
            ("messages in groups", index.groups.behind().len(), GROUPED_MESSAGES_MAX),
        ];
        let exceeded =
            limits.into_iter().find(|(_, used, max)| *used > max + max / OVERRUN_DIVISOR);
        exceeded.map(|(what, ..)| what)
    }

    /// Gives the messages of a record that was just applied the next state of the import.
    #[cold]
    pub(crate) fn continue_import(&mut self, base: Offset, record: &Record) -> Option<OffsetRange> {
        if let Record::Backup(BackupRecord::Import(_)) = record {
            return None;
        }
        let mut import = self.state.backup.import.take()?;
        let Record::Enqueue(enqueue) = record else { return None };
        let run = OffsetRange::new(base, self.state.applied);
        self.state.set_message_state(run, import.states.pop_front()?, import.first_seq);
        self.state.count_import(import.restore, enqueue);
        self.state.backup.import = (!import.states.is_empty()).then_some(import);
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
            BackupRecord::Pause(holder) => _ = self.backup.pauses.insert(*holder),
            BackupRecord::Resume(holder) => _ = self.backup.pauses.remove(holder),
            BackupRecord::Import(import) => self.backup.import = Some(Box::new(import.clone())),
            BackupRecord::SkipTo(first) => {
                if !self.unsettled.is_empty() || first.0 < self.enqueued + self.backup.skipped {
                    let what = "a restore renumbers a stream's messages".to_owned();
                    return Err(BrokenInvariant { what, at: base });
                }
                self.backup.skipped = first.0 - self.enqueued;
            }
        }
        Ok(())
    }

    fn set_message_state(&mut self, run: OffsetRange, state: MessageState, first: Seq) {
        match state {
            MessageState::Unsettled { returns: 0, .. } => {}
            MessageState::Unsettled { returns, retry_ms } => {
                self.requeue_counts.set(run, returns);
                let may_wait = self.delays.len() < DELAYS_MAX && self.scheduled.count_in(run) == 0;
                if let Some(retry_ms) = retry_ms.filter(|_| may_wait) {
                    self.delays.set(run, retry_ms);
                }
            }
            MessageState::Leaving { why, targets, time_ms, is_stored } => {
                let targets = BTreeSet::from_iter(targets);
                let lacking = targets.len() as u32;
                let routed = BacklogRun { run, first, time_ms, why, lacking, is_stored };
                let is_moved = why == RemovalReason::Moved;
                match self.dead_letters.defer(routed, &targets) {
                    true => {}
                    // Like a failed move, it stays in the queue.
                    false if is_moved => return self.requeue_counts.set(run, 1),
                    false => self.dead_letters.add(why, run),
                }
                self.remove_messages(&[run], &mut Vec::new());
                if self.is_grouped && !is_moved {
                    self.index.groups.remove(&[run]);
                }
            }
        }
    }

    fn count_import(&mut self, restore: u64, enqueue: &Enqueue) {
        let restores = &mut self.backup.restores;
        let known = restores.iter().position(|(id, _)| *id == restore);
        let before = known.and_then(|at| restores.remove(at)).map_or(0, |(_, messages)| messages);
        restores.push_back((restore, before.saturating_add(enqueue.messages.count().into())));
        restores.drain(..restores.len().saturating_sub(RESTORES_MAX));
        self.backup.last_restored = (self.enqueued, enqueue.time_ms);
    }
}
