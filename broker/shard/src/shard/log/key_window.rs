//! The window of deduplication keys. The leader derives it from the queue's settings and its own
//! limits, and logs it. Every replica then forgets the same keys (guarantee G26).

use bellwether_journal::DiskLevel;
use bellwether_log::{KeyRecord, KeyWindow, Record};
use bellwether_protocol::deduplication::Deduplication;
use bellwether_queue::KeyReport;

use super::ReplicatedLog;
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use bellwether_telemetry::memory::Pool;

/// A key takes about 18 bytes in a checkpoint, which must fit into a segment with the other state.
const SEGMENT_BYTES_PER_KEY: u64 = 32;

/// The most memory that a key takes on a leader.
const MEMORY_BYTES_PER_KEY: u64 = 64;

/// Maximum keys with any segment size, so that the state fits into a snapshot.
const KEYS_MAX: u64 = 8_000_000;

/// A full memory pool leaves a queue at least this many keys.
const KEYS_MIN: u64 = 256;

/// One review evicts `1 / EVICTION_DIVISOR` of the keys. The limit rises again once that part of
/// the pool is free.
const EVICTION_DIVISOR: u64 = 4;

impl ReplicatedLog {
    /// Follows the settings and the memory pool, and expires the keys of an idle queue.
    pub fn review_keys(&mut self, ctx: &mut ShardContext) {
        let logged = self.machine.key_window();
        if logged == KeyWindow::default() || !self.is_serving() {
            return;
        }
        self.warn_of_shrunk_window();
        let may_append = self.may_append()
            && self.term().key_window_end <= self.machine.applied()
            && ctx.logs.disk_level() == DiskLevel::Ok;
        if !may_append {
            return;
        }
        let window = self.wanted_key_window(self.reviewed_keys_max(ctx));
        let time_ms = self.next_time(ctx);
        if window != logged || self.machine.has_expired_keys(time_ms) {
            self.append_key_window(ctx, window);
        }
    }

    /// Logs changed settings, so that they apply to the next message.
    pub(super) fn update_key_window(&mut self, ctx: &mut ShardContext) {
        let logged = self.machine.key_window();
        let max = if logged.keys_max > 0 { logged.keys_max } else { keys_max(ctx) };
        let window = self.wanted_key_window(max);
        if window != logged {
            self.append_key_window(ctx, window);
        }
    }

    pub(super) fn key_settings(&self) -> Option<&Deduplication> {
        self.definition.behavior.deduplication.as_ref()
    }

    fn wanted_key_window(&self, keys_max: u64) -> KeyWindow {
        let behavior = &self.definition.behavior;
        let Some(settings) = self.key_settings() else { return KeyWindow::default() };
        let without_ttl = if settings.size.is_some() { KeyWindow::ENDLESS } else { 0 };
        KeyWindow {
            follows_messages: !QueueKind::of(self.id).is_stream() && !behavior.is_delay_queue,
            ttl_ms: settings.ttl_ms.unwrap_or(without_ttl),
            departed_max: settings.size.unwrap_or(u64::MAX),
            keys_max,
        }
    }

    /// While the pool is full, a queue gives up keys unless the larger tables could free enough.
    fn reviewed_keys_max(&self, ctx: &ShardContext) -> u64 {
        let memory = &ctx.environment.metrics.memory;
        let limit = memory.limit_of(Pool::Producers).unwrap_or(u64::MAX);
        let held = memory.held(Pool::Producers).get();
        if held < limit - limit / EVICTION_DIVISOR {
            return keys_max(ctx);
        }
        let KeyReport { keys, bytes, .. } = self.machine.key_report();
        let tables = &memory.key_tables;
        let beside_tables = held.saturating_sub(tables.total_if_capped(u64::MAX));
        let is_too_large =
            beside_tables + tables.total_if_capped(bytes) >= limit - limit / EVICTION_DIVISOR;
        if held >= limit && is_too_large && keys > KEYS_MIN {
            return KEYS_MIN.max(keys - keys / EVICTION_DIVISOR);
        }
        self.machine.key_window().keys_max
    }

    fn append_key_window(&mut self, ctx: &mut ShardContext, window: KeyWindow) {
        let time_ms = self.next_time(ctx);
        let end = self.append(ctx, &Record::Keys(KeyRecord::Window { window, time_ms }));
        if let Some(term) = &mut self.term {
            term.key_window_end = end;
        }
    }

    fn warn_of_shrunk_window(&mut self) {
        let report = self.machine.key_report();
        let Some(term) = &mut self.term else { return };
        if let Some(window_ms) = report.shrunk_window_ms
            && !term.has_warned_of_keys
        {
            tracing::warn!(
                queue = %self.definition.name,
                keys = report.keys,
                window_ms,
                "the oldest deduplication keys are forgotten early; raise x-cache-size, \
                 memory-limit or segment-bytes, or shorten x-cache-ttl"
            );
        }
        term.has_warned_of_keys = report.shrunk_window_ms.is_some();
    }
}

/// The most keys of one queue on this broker.
fn keys_max(ctx: &ShardContext) -> u64 {
    let pool = ctx.environment.metrics.memory.limit_of(Pool::Producers).unwrap_or(u64::MAX);
    let in_segment = ctx.logs.segment_bytes() / SEGMENT_BYTES_PER_KEY;
    in_segment.min(pool / MEMORY_BYTES_PER_KEY).clamp(1, KEYS_MAX)
}
