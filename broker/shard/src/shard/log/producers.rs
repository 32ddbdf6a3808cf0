//! The leader's review of its producer table. It forgets the brokers' finished producers and deleted
//! source queues, and evicts idle ones of native clients while the tables' memory pool is full.

use bellwether_journal::DiskLevel;
use bellwether_log::{ForgetProducers, Record};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::names::ProducerName;

use super::ReplicatedLog;
use crate::retry_floors::KnownFloors;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::SourceStatus;
use bellwether_telemetry::memory::Pool;

/// Fewer finished producers are not worth a record, and a queue may always keep this many.
const PRODUCERS_MIN: usize = 16;

/// The producer of an ended process or a deleted queue is idle this long after its last message.
const IDLE_MS: u64 = 10_000;

/// A producer may be evicted this long after its last message. That is twice the margin that a
/// queue allows for a publish in transit, so that no late attempt is stored twice (G7), and new
/// producers' resends are not refused.
const EVICTION_IDLE_MS: u64 = 20 * 60 * 1_000;

/// One review evicts at most `1 / EVICTION_DIVISOR` of a table, so that the largest tables give up
/// the most, and the evictions stop soon after the pool has space again.
const EVICTION_DIVISOR: usize = 4;

/// The time between two searches for deleted source queues, which look each source up.
const SOURCE_REVIEW_INTERVAL_MS: u64 = 5_000;

/// A source whose deletion this broker did not see counts as deleted if the catalog lacks it this
/// long after its last message. No connected catalog lags that far behind a declaration.
const MISSING_SOURCE_IDLE_MS: u64 = 10 * 60 * 1_000;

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
        if !may_append {
            return 0;
        }
        let sources = self.review_sources(ctx);
        if sources.is_none() && evictions == 0 && self.machine.own_producers() < PRODUCERS_MIN {
            return 0;
        }
        let idle_ms = if evictions > 0 { EVICTION_IDLE_MS } else { IDLE_MS };
        let which = ForgetProducers {
            floors: known.of(self.id),
            others_ended: known.have_others_ended(ctx.now),
            evictions: evictions as u32,
            idle_before_ms: self.next_time(ctx).saturating_sub(idle_ms),
            sources: sources.unwrap_or_default(),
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

    /// Refuses a transfer that may be a late resend from a forgotten source queue (G7). A queue that
    /// is merely too new for this broker's catalog sends it again.
    pub(super) fn check_source(
        &self,
        ctx: &ShardContext,
        producer: Option<&ProducerName>,
    ) -> Result<(), ErrorBody> {
        let source = producer.and_then(|name| self.machine.possibly_forgotten_source(name));
        let Some(source) = source else { return Ok(()) };
        if ctx.environment.dead_letters.source_status(source) == SourceStatus::Exists {
            return Ok(());
        }
        let text = format!("the leader of queue {} does not know the source queue", self.name());
        Err(ErrorBody::not_done(ErrorCode::ProducerForgotten, text))
    }

    /// The last enqueues of the deleted source queues. `None` if no search is due.
    fn review_sources(&mut self, ctx: &mut ShardContext) -> Option<Vec<Offset>> {
        if self.machine.sources() < PRODUCERS_MIN {
            return None;
        }
        let now_ms = self.next_time(ctx);
        let term = self.term.as_mut().filter(|term| term.source_review_ms <= now_ms)?;
        term.source_review_ms = now_ms + SOURCE_REVIEW_INTERVAL_MS;
        let mut deleted = Vec::new();
        for (source, used, time_ms) in self.machine.idle_sources(now_ms.saturating_sub(IDLE_MS)) {
            let is_deleted = match ctx.environment.dead_letters.source_status(source) {
                SourceStatus::Deleted => true,
                SourceStatus::Missing => now_ms - time_ms > MISSING_SOURCE_IDLE_MS,
                SourceStatus::Exists | SourceStatus::Unknown => false,
            };
            if is_deleted {
                deleted.push(used);
            }
        }
        Some(deleted)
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
