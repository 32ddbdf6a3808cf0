//! A replica's share of the memory pool for queue indexes. The leader charges a publish when it
//! admits it, so that the next admission on any shard sees it.
//!
//! *Invariant:* a queue within its reserve accepts publishes, however full the pool is.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::Enqueue;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_queue::Queue;

use crate::names::QueueKind;
use bellwether_telemetry::memory::{CURSOR_BYTES, MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;

/// Small queues may together exceed the pool's limit by `1 / MARGIN_DIVISOR`.
const MARGIN_DIVISOR: u64 = 4;

/// One queue may use `1 / SHARE_DIVISOR` of the margin that is left.
const SHARE_DIVISOR: u64 = 4;

/// A queue may always hold this many messages. What else its index holds belongs to settled
/// messages, so its consumers could not free it.
const RESERVED_MESSAGES: u64 = 100;

/// What one replica has charged to the pool.
pub(super) struct IndexMemory {
    charge: MemoryCharge,
    /// Producers and keys have their own pool, because consumers cannot free them.
    producers: MemoryCharge,
    /// The part of `producers` that the key table takes.
    key_table_bytes: u64,
    /// Its part of the metric of cursors.
    cursors: u64,
    /// The end and the estimate of each admitted record that is not applied yet. Publish credit
    /// bounds their number.
    admitted: VecDeque<(Offset, u64)>,
    admitted_bytes: u64,
    /// Whether it is counted in the metric of overruns.
    is_overrun: bool,
    metrics: Arc<Metrics>,
}

impl IndexMemory {
    pub fn new(metrics: &Arc<Metrics>) -> IndexMemory {
        metrics.memory.replicas.add(1);
        IndexMemory {
            charge: MemoryCharge::new(metrics, Pool::Queues, 0),
            producers: MemoryCharge::new(metrics, Pool::Producers, 0),
            key_table_bytes: 0,
            cursors: 0,
            admitted: VecDeque::new(),
            admitted_bytes: 0,
            is_overrun: false,
            metrics: Arc::clone(metrics),
        }
    }

    /// Whether the pool is full and this replica holds more than its share.
    pub fn overruns(&self, machine: &Queue, log_end: Offset) -> bool {
        let memory = &self.metrics.memory;
        let Some(limit) = memory.limit_of(Pool::Queues) else { return false };
        let Some(over) = memory.held(Pool::Queues).get().checked_sub(limit) else { return false };
        let margin = limit / MARGIN_DIVISOR;
        let reserve = margin / memory.replicas.get().max(SHARE_DIVISOR);
        let share = reserve.max(margin.saturating_sub(over) / SHARE_DIVISOR);
        self.charge.bytes() >= share && backlog(machine, log_end) >= RESERVED_MESSAGES
    }

    /// Updates the metric of overruns.
    pub fn set_overrun(&mut self, is_overrun: bool) {
        match (self.is_overrun, is_overrun) {
            (false, true) => self.metrics.index_overruns.add(1),
            (true, false) => self.metrics.index_overruns.subtract(1),
            (false, false) | (true, true) => {}
        }
        self.is_overrun = is_overrun;
    }

    /// The error for a publish while the replica overruns its share.
    pub fn refusal(&self, definition: &QueueDefinition) -> ErrorBody {
        let (kind, remedy) = match QueueKind::of(definition.queue).is_stream() {
            true => ("stream", "shorten its retention"),
            false => ("queue", "consume or purge its messages"),
        };
        let name = &definition.name;
        let kib = self.charge.bytes().div_ceil(1024);
        let text = format!(
            "the indexes of {kind} {name} take {kib} KiB, more than its share of its leader's \
             memory (queue_indexes); {remedy} or raise the broker's memory-limit, then send again"
        );
        ErrorBody::not_done(ErrorCode::QueueFull, text)
    }

    /// Charges a record that was just appended and ends at `end`.
    pub fn charge_admitted(&mut self, enqueue: &Enqueue, end: Offset) {
        let bytes = Queue::index_bytes_of(enqueue);
        if bytes > 0 {
            self.admitted.push_back((end, bytes));
            self.admitted_bytes += bytes;
            self.charge.set(self.charge.bytes() + bytes);
        }
    }

    /// Sets the charge to the indexes' current size and the estimates of unapplied records.
    pub fn charge_indexes(&mut self, machine: &Queue, journal_bytes: u64, is_leader: bool) {
        // A former leader's records may never be applied.
        while let Some(&(end, bytes)) = self.admitted.front()
            && (end <= machine.applied() || !is_leader)
        {
            self.admitted.pop_front();
            self.admitted_bytes -= bytes;
        }
        let indexed = journal_bytes + machine.index_bytes();
        self.charge.set(indexed + self.admitted_bytes);
        let cursors = machine.cursors().len() as u64;
        if cursors != self.cursors {
            self.metrics.stream_cursors.add(cursors);
            self.metrics.stream_cursors.subtract(std::mem::replace(&mut self.cursors, cursors));
        }
        let cursor_bytes = cursors * CURSOR_BYTES;
        self.producers.set(machine.producer_bytes() + machine.key_bytes() + cursor_bytes);
        let table_bytes = machine.key_report().bytes;
        let before = std::mem::replace(&mut self.key_table_bytes, table_bytes);
        self.metrics.memory.key_tables.resize(before, table_bytes);
    }
}

impl Drop for IndexMemory {
    fn drop(&mut self) {
        self.metrics.memory.replicas.subtract(1);
        self.metrics.stream_cursors.subtract(self.cursors);
        self.metrics.memory.key_tables.resize(self.key_table_bytes, 0);
        self.metrics.index_overruns.subtract(self.is_overrun.into());
    }
}

/// The stored messages, with each unapplied offset counted as one.
fn backlog(machine: &Queue, log_end: Offset) -> u64 {
    let counts = machine.counts();
    let unapplied = log_end.0.saturating_sub(machine.applied().0);
    counts.enqueued.saturating_sub(counts.gone()) + unapplied
}
