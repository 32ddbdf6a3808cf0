//! The leader's review of its producer table. It forgets the brokers' finished producers, and
//! evicts idle ones of native clients while the tables' memory pool is full.

use bellwether_journal::DiskLevel;
use bellwether_log::{ForgetProducers, Record};

use super::ReplicatedLog;
use crate::retry_floors::KnownFloors;
use crate::shard::context::ShardContext;
use crate::telemetry::memory::Pool;

/// Fewer finished producers are not worth a record, and a queue may always keep this many.
const PRODUCERS_MIN: usize = 16;

/// The producer of an ended process is idle this long after its last message.
const IDLE_MS: u64 = 10_000;

/// The same for an eviction. It is twice the margin that a queue allows for a publish in transit,
/// so that no late attempt is stored twice (G7), and new producers' resends are not refused.
const EVICTION_IDLE_MS: u64 = 20 * 60 * 1_000;

/// One review evicts at most `1 / EVICTION_DIVISOR` of a table, so that the largest tables give up
/// the most, and the evictions stop soon after the pool has space again.
const EVICTION_DIVISOR: usize = 4;

impl ReplicatedLog {
    /// Whether this broker leads, and the table is large enough for a review.
    pub fn has_producers_to_review(&self) -> bool {
        self.is_serving() && self.machine.producers() >= PRODUCERS_MIN
    }

    /// Appends a `ForgetProducers` record if it is worth it. Returns the producers visited.
    pub fn review_producers(&mut self, ctx: &mut ShardContext, known: &KnownFloors) -> usize {
        let evictions = self.wanted_evictions(ctx);
        let is_last_applied =
            self.term.as_ref().is_some_and(|term| term.forget_end <= self.machine.applied());
        let may_append = is_last_applied
            && self.knows_consumers()
            && self.may_append()
            && ctx.logs.disk_level() == DiskLevel::Ok;
        if !may_append || evictions == 0 && self.machine.own_producers() < PRODUCERS_MIN {
            return 0;
        }
        let idle_ms = if evictions > 0 { EVICTION_IDLE_MS } else { IDLE_MS };
        let which = ForgetProducers {
            floors: known.of(self.id),
            others_ended: known.have_others_ended(ctx.now),
            evictions: evictions as u32,
            idle_before_ms: self.next_time(ctx).saturating_sub(idle_ms),
        };
        let worthwhile = if evictions > 0 { 1 } else { PRODUCERS_MIN };
        if self.machine.forgettable_producers(&which) >= worthwhile {
            let end = self.append(ctx, &Record::ForgetProducers(which));
            if let Some(term) = &mut self.term {
                term.forget_end = end;
            }
        }
        self.machine.producers()
    }

    /// How many producers of clients to evict: none within an equal share of the pool.
    fn wanted_evictions(&self, ctx: &ShardContext) -> usize {
        let memory = &ctx.environment.metrics.memory;
        // Tables within their pool must not keep the memory alarm set.
        let limit = match memory.is_above_limit() {
            true => Some(0),
            false => memory.limit_of(Pool::Producers).filter(|_| memory.is_full(Pool::Producers)),
        };
        let Some(limit) = limit else { return 0 };
        let producers = self.machine.producers();
        let Some(bytes_each) = self.machine.producer_bytes().checked_div(producers as u64) else {
            return 0;
        };
        let share = (limit / memory.replicas.get().max(1) / bytes_each) as usize;
        let of_clients = producers - self.machine.own_producers();
        of_clients.saturating_sub(share.max(PRODUCERS_MIN)).min(of_clients / EVICTION_DIVISOR)
    }
}
