//! Checkpoints, and when one is worth writing. A checkpoint holds a queue's whole state, which
//! grows with the backlog. The queue's own traffic must therefore pay for it, and until then
//! compaction keeps what the previous checkpoint needs.
//!
//! *Invariant* (G10): compaction keeps every message that the journal's checkpoint retains.

use bellwether_journal::{LiveMessages, Logs, QueueExtent};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::{OffsetSet, Queue};

use super::ReplicatedLog;
use crate::names::QueueKind;

/// A checkpoint must save this many bytes, of replay or of dead data, for each byte that it takes.
const PAYBACK_FACTOR: u64 = 2;

/// Deduplication keys count this many more times. A full window is as large in every checkpoint,
/// and confirms wait while it is written, so a longer replay is the smaller cost.
const KEYS_SURCHARGE: u64 = 8;

/// A state up to this size costs about as much as the one record that has changed it.
const FREE_BYTES_MAX: u64 = 256;

/// The indexes and the producer table take about this many times their stored size in memory.
const MEMORY_FACTOR: u64 = 4;

/// More than the memory that one offset can take in a dense index.
const DENSE_INDEX_BYTES: u64 = 128;

/// What a replica remembers of the last checkpoint of its state machine.
#[derive(Default)]
pub(super) struct LastCheckpoint {
    at: Offset,
    /// A queue's retained messages at `at`.
    retained: OffsetSet,
    /// A stream's oldest message at `at`.
    oldest: Offset,
    /// The stored size and the memory of the state, when it was last serialized.
    stored_bytes: u64,
    memory_bytes: u64,
}

impl ReplicatedLog {
    /// Writes the applied state to the journal.
    pub fn write_checkpoint(&mut self, logs: &mut Logs) {
        if QueueKind::of(self.id).is_stream() {
            self.machine.compress_offsets();
        }
        let at = self.machine.applied();
        let high_watermark = self.replica.log().high_watermark.max(at);
        let state = self.machine.checkpoint();
        let stored_bytes = state.len();
        logs.checkpoint(self.id, at, high_watermark, state.into());
        self.note_checkpoint(logs, stored_bytes);
    }

    /// Records that the applied state was just written to the journal, or restored from it.
    pub fn note_checkpoint(&mut self, logs: &Logs, stored_bytes: usize) {
        let at = self.checkpoint_offset(logs);
        let last = &mut self.last_checkpoint;
        last.stored_bytes = stored_bytes as u64;
        last.memory_bytes = memory_bytes(&self.machine);
        // The journal keeps the previous checkpoint if the new one is too large.
        if at == self.machine.applied() {
            last.at = at;
            match QueueKind::of(self.id).is_stream() {
                true => last.oldest = self.machine.retained_extent().first,
                false => last.retained = self.machine.retained_set(),
            }
        }
    }

    /// Whether the log has grown enough to pay for writing the old state again.
    pub fn has_outgrown_checkpoint(&self, logs: &Logs) -> bool {
        let cost = self.checkpoint_cost().min(self.last_checkpoint.stored_bytes);
        let cost = cost + self.machine.key_bytes().min(cost) * KEYS_SURCHARGE;
        logs.contains(self.id) && is_paid(cost, logs.growth_since_checkpoint(self.id))
    }

    /// Whether a stream's checkpoint may free a notable part of its index, or is paid for anyway.
    pub fn is_worth_folding(&self, logs: &Logs) -> bool {
        let offsets = self.machine.applied().0.saturating_sub(self.last_checkpoint.at.0);
        offsets.saturating_mul(DENSE_INDEX_BYTES) >= logs.index_bytes(self.id)
            || self.has_outgrown_checkpoint(logs)
    }

    /// What compaction must keep of `extent` under the existing checkpoint. `None` if that one is
    /// current or unknown, or if a new one is worth writing.
    pub fn live_under_old_checkpoint(
        &self,
        logs: &Logs,
        extent: &QueueExtent,
    ) -> Option<LiveMessages> {
        let last = &self.last_checkpoint;
        let applied = self.machine.applied();
        let is_usable = self.replica.stop_reason().is_none()
            && !self.is_being_replaced()
            && last.at == self.checkpoint_offset(logs)
            && last.at < applied;
        if !is_usable || is_paid(self.checkpoint_cost(), logs.waste_since_checkpoint(self.id)) {
            return None;
        }
        let is_long_lived = QueueKind::of(self.id).is_stream();
        let unsettled = match is_long_lived {
            true => vec![OffsetRange::new(last.oldest, last.at)],
            false => last.retained.runs(extent.offsets).collect(),
        };
        let mut now = match is_long_lived {
            true => vec![self.machine.retained_extent()],
            false => self.machine.unsettled_in(extent.offsets),
        };
        if applied < extent.offsets.end {
            now.push(OffsetRange::new(applied, extent.offsets.end));
        }
        let mut live =
            LiveMessages { queue: self.id, unsettled, unsettled_now: Some(now), is_long_lived };
        self.keep_pinned(extent, &mut live);
        Some(live)
    }

    fn checkpoint_offset(&self, logs: &Logs) -> Offset {
        logs.checkpointed(self.id).map_or(Offset(0), |(at, _)| at)
    }

    /// Estimates the size of a new checkpoint in constant time. A state that has shrunk is
    /// underestimated, because its checkpoint also frees the larger one.
    fn checkpoint_cost(&self) -> u64 {
        let last = &self.last_checkpoint;
        let memory = memory_bytes(&self.machine);
        match memory.checked_sub(last.memory_bytes) {
            Some(grown) => last.stored_bytes + grown / MEMORY_FACTOR,
            None => last.stored_bytes.saturating_sub(last.memory_bytes - memory),
        }
    }
}

fn memory_bytes(machine: &Queue) -> u64 {
    machine.index_bytes() + machine.producer_bytes() + machine.key_bytes()
}

fn is_paid(cost: u64, saved: u64) -> bool {
    cost <= FREE_BYTES_MAX || saved >= PAYBACK_FACTOR * cost
}
