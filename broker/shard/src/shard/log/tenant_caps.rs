//! What an operator's caps refuse beyond a queue's length limit: the bytes of the whole virtual
//! host, and the messages that no length limit may drop.
//!
//! *Invariants:* a cap only refuses new messages, so it removes no confirmed one (G1). It refuses
//! no command of a topic log, and no transfer that only other transfers could make room for (G10).

use bellwether_protocol::client::stats::LimitUse;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::ProducerName;
use bellwether_queue::OwnProducer;

use super::{ReplicatedLog, retryable_for_amqp};
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use bellwether_telemetry::metrics::limits::Stored;
use bellwether_telemetry::overshoot::FullHost;

/// A worker may fill a queue with blocked dead letters to this many caps, or to this many bytes.
const WORKER_CAP_FACTOR: u64 = 3;
const WORKER_MARGIN_BYTES: u64 = 1024 * 1024;

/// The same bytes for publishes that would otherwise end with their connection.
const LAST_PUBLISHES_MARGIN_BYTES: u64 = 16 * 1024 * 1024;

impl ReplicatedLog {
    /// Refuses new messages if the virtual host or the queue is full.
    pub(super) fn check_capacity(
        &mut self,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        let is_capped = self.definition.behavior.operator_cap.is_some()
            || ctx.environment.metrics.limits.has_full_host();
        if is_capped {
            self.check_caps(ctx, publish)?;
        }
        self.rules.check_capacity(self, publish)
    }

    /// The operator policy's cap at which the queue refuses some or all publishes.
    pub fn cap_in_effect(&self, ctx: &ShardContext) -> Option<LimitUse> {
        let cap = self.definition.behavior.operator_cap?;
        let (key, max, used) = self.held_back(ctx, true, false)?.reached(cap)?;
        let host = self.definition.virtual_host.to_string();
        let mut row = LimitUse::new(false, host, key.to_owned(), max, used);
        row.queue = Some(self.name().to_string());
        Some(row)
    }

    fn check_caps(&self, ctx: &ShardContext, publish: &QueuePublish) -> Result<(), ErrorBody> {
        if self.rules.is_exempt_from_caps(self, publish) {
            return Ok(());
        }
        let producer = publish.producer.as_ref();
        let is_transfer = producer.is_some_and(ProducerName::is_of_transfers);
        let may_overshoot = publish.sender.as_ref().is_some_and(|sender| sender.may_overshoot);
        let full_host = if is_transfer || may_overshoot { None } else { self.full_host(ctx) };
        let Some(text) = full_host.or_else(|| self.reached_cap(ctx, publish, is_transfer)) else {
            return Ok(());
        };
        Err(refusal(text, publish, is_transfer))
    }

    fn full_host(&self, ctx: &ShardContext) -> Option<String> {
        let host = &self.definition.virtual_host;
        let FullHost { used, max, .. } = ctx.environment.metrics.limits.full_host(host)?;
        Some(format!(
            "vhost '{host}' stores {used} bytes of messages, and max-bytes is {max}; consume or \
             purge some, or have an administrator raise the limit, then send again"
        ))
    }

    fn reached_cap(
        &self,
        ctx: &ShardContext,
        publish: &QueuePublish,
        is_transfer: bool,
    ) -> Option<String> {
        let cap = self.definition.behavior.operator_cap?;
        let stored = self.held_back(ctx, publish.messages.has_schedules(), is_transfer)?;
        let (key, max, used) = stored.reached(cap)?;
        // The worker's acks may be what the blocked dead letters wait for (G10).
        let may_make_room = publish.sender.as_ref().is_some_and(|sender| sender.delays_acks)
            && self.machine.blocked_dead_letters(false) > 0;
        let cannot_wait = publish.sender.as_ref().is_some_and(|sender| sender.cannot_wait);
        let is_within =
            |bytes| used < max.saturating_mul(WORKER_CAP_FACTOR) || stored.bytes < bytes;
        if may_make_room && is_within(WORKER_MARGIN_BYTES)
            || cannot_wait && is_within(LAST_PUBLISHES_MARGIN_BYTES)
        {
            return None;
        }
        Some(format!(
            "queue {} is full: it has {} scheduled messages or blocked dead letters of about {} \
             bytes, and its operator policy's {key} is {max}",
            self.name(),
            stored.messages,
            stored.bytes
        ))
    }

    /// The messages outside the length limit that a publish could add to, if there are any. Their
    /// bytes are an estimate, from the average size.
    fn held_back(
        &self,
        ctx: &ShardContext,
        has_schedules: bool,
        is_transfer: bool,
    ) -> Option<Stored> {
        let messages = self.rules.held_back(self, has_schedules, is_transfer);
        if messages == 0 {
            return None;
        }
        let unapplied = ctx.logs.end(self.id).0.saturating_sub(self.machine.applied().0);
        // Large kept messages must not make the others look large.
        let bytes = ctx.logs.live_bytes(self.id).saturating_sub(self.machine.kept_stats().bytes);
        let stored = self.machine.retained() - self.machine.kept_count();
        let each = bytes / (stored + unapplied).max(1);
        Some(Stored { messages, bytes: messages.saturating_mul(each) })
    }
}

/// Native clients, links and transfers keep a refused message and send it again. So does the broker
/// for a message with a publishing id, which a later id would turn into a duplicate. Other clients
/// are told, with a code that `reject-publish-dlx` does not turn into a dead letter.
fn refusal(text: String, publish: &QueuePublish, is_transfer: bool) -> ErrorBody {
    let producer = publish.producer.as_ref();
    let full = ErrorBody::not_done(ErrorCode::QueueFull, text);
    if is_transfer {
        return retryable_for_amqp(full, producer);
    }
    match producer.and_then(OwnProducer::of) {
        Some(_) if publish.ids.is_none() => ErrorBody { code: ErrorCode::LimitReached, ..full },
        Some(_) | None => full,
    }
}
