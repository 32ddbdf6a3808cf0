//! A replica's share of the memory pool for queue indexes. The leader charges a publish when it
//! admits it, so that the next admission on any shard sees it.
//!
//! *Invariant:* a queue within its reserve accepts publishes, however full the pool is.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_log::Enqueue;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_queue::Queue;

use super::ReplicatedLog;
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::telemetry::memory::{MemoryCharge, Pool};
use crate::telemetry::metrics::Metrics;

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
    /// The producer table has its own pool, because consumers cannot free it.
    producers: MemoryCharge,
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
            admitted: VecDeque::new(),
            admitted_bytes: 0,
            is_overrun: false,
            metrics: Arc::clone(metrics),
        }
    }
}

impl Drop for IndexMemory {
    fn drop(&mut self) {
        self.metrics.memory.replicas.subtract(1);
        self.metrics.index_overruns.subtract(self.is_overrun.into());
    }
}

impl ReplicatedLog {
    /// Whether the pool is full and this replica holds more than its share.
    pub fn overruns_index_memory(&self) -> bool {
        let memory = &self.index_memory.metrics.memory;
        let Some(limit) = memory.limit_of(Pool::Queues) else { return false };
        let Some(over) = memory.held(Pool::Queues).get().checked_sub(limit) else { return false };
        let margin = limit / MARGIN_DIVISOR;
        let reserve = margin / memory.replicas.get().max(SHARE_DIVISOR);
        let share = reserve.max(margin.saturating_sub(over) / SHARE_DIVISOR);
        self.index_memory.charge.bytes() >= share && self.backlog() >= RESERVED_MESSAGES
    }

    /// Charges what compaction and snapshots have changed, and updates the metric. Returns whether
    /// the replica overruns its share.
    pub fn review_index_memory(&mut self, ctx: &ShardContext) -> bool {
        self.charge_indexes(ctx);
        let (is_overrun, gauge) =
            (self.overruns_index_memory(), &ctx.environment.metrics.index_overruns);
        match (std::mem::replace(&mut self.index_memory.is_overrun, is_overrun), is_overrun) {
            (false, true) => gauge.add(1),
            (true, false) => gauge.subtract(1),
            (false, false) | (true, true) => {}
        }
        is_overrun
    }

    pub(super) fn index_memory_error(&self) -> ErrorBody {
        let (kind, remedy) = match QueueKind::of(self.id).is_stream() {
            true => ("stream", "shorten its retention"),
            false => ("queue", "consume or purge its messages"),
        };
        let name = self.name();
        let kib = self.index_memory.charge.bytes().div_ceil(1024);
        let text = format!(
            "the indexes of {kind} {name} take {kib} KiB, more than its share of its leader's memory (queue_indexes); {remedy} or raise the broker's memory-limit, then send again"
        );
        ErrorBody::not_done(ErrorCode::QueueFull, text)
    }

    /// Charges a record that was just appended and ends at `end`.
    pub(super) fn charge_admitted(&mut self, enqueue: &Enqueue, end: Offset) {
        let memory = &mut self.index_memory;
        let bytes = Queue::index_bytes_of(enqueue);
        if bytes > 0 {
            memory.admitted.push_back((end, bytes));
            memory.admitted_bytes += bytes;
            memory.charge.set(memory.charge.bytes() + bytes);
        }
    }

    /// Sets the charge to the indexes' current size and the estimates of unapplied records.
    pub(super) fn charge_indexes(&mut self, ctx: &ShardContext) {
        let memory = &mut self.index_memory;
        // A former leader's records may never be applied.
        while let Some(&(end, bytes)) = memory.admitted.front()
            && (end <= self.machine.applied() || self.term.is_none())
        {
            memory.admitted.pop_front();
            memory.admitted_bytes -= bytes;
        }
        let indexed = ctx.logs.index_bytes(self.id) + self.machine.index_bytes();
        memory.charge.set(indexed + memory.admitted_bytes);
        memory.producers.set(self.machine.producer_bytes());
    }

    /// The stored messages, with each unapplied offset counted as one.
    fn backlog(&self) -> u64 {
        let counts = self.machine.counts();
        let unapplied = self.replica.log().end.0.saturating_sub(self.machine.applied().0);
        counts.enqueued.saturating_sub(counts.gone()) + unapplied
    }
}
