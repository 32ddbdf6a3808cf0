//! Log corruption found by a read, the scrub or recovery. If another in-sync replica is known to be
//! available, the log is abandoned and fetched again. Until then its readable parts stay in use.
//! Unreadable records are never delivered, streamed or skipped; they are held and retried.

use std::sync::Arc;

use bellwether_protocol::client::DAMAGED_LOG;
use bellwether_protocol::ids::Offset;
use bellwether_replication::Event;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use bellwether_telemetry::metrics::Metrics;

/// What is known about corruption in the local log, until the log is replaced.
#[derive(Default)]
pub(super) struct Corruption {
    description: Option<String>,
    /// Set while the log stays in use because no other in-sync replica is available.
    retained: Option<RetainedCorruptLog>,
    /// Set for a log that was corrupt at startup, with the end that it is known to have reached.
    found_at_start: Option<Option<Offset>>,
}

impl Corruption {
    pub fn description(&self) -> Option<&str> {
        self.description.as_deref()
    }

    /// The end that the log reached before it was damaged, if that is known. `end` is its end now.
    pub fn former_end(&self, end: Offset) -> Option<Offset> {
        self.found_at_start.unwrap_or(Some(end))
    }

    /// Forgets the corruption of a log that was replaced.
    pub fn clear(&mut self) {
        *self = Corruption::default();
    }
}

/// Marks a corrupt log that is still in use, and counts it in the metrics until dropped.
struct RetainedCorruptLog {
    what: String,
    metrics: Arc<Metrics>,
}

impl Drop for RetainedCorruptLog {
    fn drop(&mut self) {
        self.metrics.damaged_copies_kept.subtract(1);
    }
}

impl ReplicatedLog {
    /// Reports corruption in synced data. If that is news, the caller must step the event and then
    /// call [`ReplicatedLog::retain_or_abandon`].
    #[must_use]
    pub fn report_corruption(&self, ctx: &mut ShardContext) -> Option<Event> {
        if self.is_being_replaced() || self.is_retained_corrupt() {
            ctx.guards.held(Guard::ReplacedLogCorruptionIgnored);
            return None;
        }
        ctx.environment.metrics.damaged_copies.increment();
        Some(Event::LogCorrupt)
    }

    /// Abandons the corrupt log, unless it is the last replica.
    #[must_use]
    pub fn retain_or_abandon(&mut self, ctx: &mut ShardContext, what: &str) -> Option<Event> {
        if self.replica.is_last_replica(ctx.now) {
            self.retain_corrupt_log(ctx, what);
            return None;
        }
        self.abandon_corrupt_log(ctx, what)
    }

    /// Handles corruption found at startup, where the extent of the loss is unknown and none of the
    /// log is usable. The data stays on disk until it is replaced, because it may be the last
    /// replica.
    #[must_use]
    pub fn on_log_unusable(
        &mut self,
        ctx: &mut ShardContext,
        what: &str,
        synced_end: Option<Offset>,
    ) -> Option<Event> {
        self.corruption.found_at_start = Some(synced_end);
        ctx.environment.metrics.damaged_copies.increment();
        self.abandon_corrupt_log(ctx, what)
    }

    fn abandon_corrupt_log(&mut self, ctx: &mut ShardContext, what: &str) -> Option<Event> {
        ctx.guards.held(Guard::CorruptLogAbandoned);
        tracing::error!(
            queue = %self.definition.name, queue.id = %self.id, what,
            "a queue's log on this broker is damaged; it is fetched again from another replica, \
             and if none is whole, `bellwether recover` salvages the intact messages"
        );
        let why = format!(
            "{DAMAGED_LOG}: {what}. Nothing of it is deleted until it is fetched again from \
             another replica. If none is whole, `bellwether recover` salvages the intact messages"
        );
        let lost = self.abandon_log(ctx, what, why.clone())?;
        self.corruption.description = Some(why);
        Some(lost)
    }

    /// Abandons the log after an unclean leader election chose a replica that lacks records
    /// committed here.
    pub(super) fn on_log_superseded(
        &mut self,
        ctx: &mut ShardContext,
        what: &str,
    ) -> Option<Event> {
        ctx.guards.held(Guard::SupersededLogQuarantined);
        let why = format!(
            "its log on this broker has been superseded: {what}. It is fetched again from the \
             leader; nothing of it is deleted until then"
        );
        self.abandon_log(ctx, what, why)
    }

    pub fn is_being_replaced(&self) -> bool {
        self.is_installing() || self.replica.awaits_snapshot()
    }

    fn abandon_log(&mut self, ctx: &mut ShardContext, what: &str, why: String) -> Option<Event> {
        if self.is_being_replaced() {
            return None;
        }
        self.corruption.retained = None;
        self.abandon_snapshot(ctx);
        ctx.logs.quarantine(self.id, what.to_owned());
        self.corruption.description = Some(what.to_owned());
        let store = ctx.environment.clock_and_ids.new_store();
        Some(Event::LogLost { store, why })
    }

    // Abandoning the last replica would lose the whole queue over one corrupt part (guarantees G1,
    // G10).
    fn retain_corrupt_log(&mut self, ctx: &mut ShardContext, what: &str) {
        ctx.guards.held(Guard::LastCopyKept);
        tracing::error!(
            queue = %self.definition.name, queue.id = %self.id, what,
            "a queue's log on this broker is damaged and no other in-sync replica is available; \
             serving the readable messages and holding the rest. Bring the other brokers back, or \
             salvage the intact messages with `bellwether recover`"
        );
        let metrics = ctx.environment.metrics.clone();
        metrics.damaged_copies_kept.add(1);
        self.corruption.retained = Some(RetainedCorruptLog { what: what.to_owned(), metrics });
        self.corruption.description = Some(format!(
            "{DAMAGED_LOG}: {what}. No other in-sync replica is available, so readable messages \
             are served and the rest are held. The log is fetched again when such a replica \
             returns. If there is none, `bellwether recover` salvages the intact messages"
        ));
        ctx.logs.keep_corrupt(self.id);
    }

    /// Whether a corrupt log is still in use.
    pub fn is_retained_corrupt(&self) -> bool {
        self.corruption.retained.is_some()
    }

    /// Whether a corrupt log is in use although another in-sync replica has become available.
    pub fn may_abandon_retained_log(&self, ctx: &ShardContext) -> bool {
        self.is_retained_corrupt() && !self.replica.is_last_replica(ctx.now)
    }

    #[must_use]
    pub fn abandon_retained_log(&mut self, ctx: &mut ShardContext) -> Option<Event> {
        let what = self.corruption.retained.as_ref()?.what.clone();
        ctx.guards.held(Guard::RetainedCorruptLogAbandoned);
        self.abandon_corrupt_log(ctx, &what)
    }

    /// The read size limit. A corrupt log is read one batch at a time, so that intact batches next
    /// to the corruption stay readable.
    pub fn read_bytes_max(&self, usual: usize) -> usize {
        if self.is_retained_corrupt() { 1 } else { usual }
    }
}
