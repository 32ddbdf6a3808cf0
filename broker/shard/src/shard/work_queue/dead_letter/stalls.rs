//! The targets that do not take their messages: since when, why, and when to try again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::QueueId;

use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::BlockedTarget;
use crate::shard::log::ReplicatedLog;

/// A target that has stored nothing for this long is reported. Less is normal during a failover.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);

/// The first and the longest delay before a backlog is offered again. The longest is also how long a
/// target that gains room may stay idle.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
/// A shard's retries share a budget of 1,000 a second and about 64 MB/s, however many targets are
/// blocked.
const RETRY_COST: Duration = Duration::from_millis(1);
const RETRY_BYTES_PER_MICROSECOND: u64 = 64;

#[derive(Debug)]
struct Stall {
    since: Instant,
    why: String,
}

/// The targets whose last attempt stored nothing. Each has a backlog or is in the current transfer.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<QueueId, Stall>);

impl Stalls {
    /// Records an attempt that began at `since` and has stored nothing.
    pub fn record(&mut self, target: QueueId, since: Instant, why: &str) {
        why.clone_into(
            &mut self.0.entry(target).or_insert(Stall { since, why: String::new() }).why,
        );
    }

    pub fn clear(&mut self, target: QueueId) {
        self.0.remove(&target);
    }

    /// When to offer `bytes` to the target again. The delay grows with the length of the stall.
    pub fn retry_at(&self, ctx: &mut ShardContext, target: QueueId, bytes: u64) -> Instant {
        let cost = RETRY_COST + Duration::from_micros(bytes / RETRY_BYTES_PER_MICROSECOND);
        ctx.transfer_retries_until = ctx.transfer_retries_until.max(ctx.now) + cost;
        let lasted = self.0.get(&target).map_or(Duration::ZERO, |stall| ctx.now - stall.since);
        let delay = (lasted / 2).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        ctx.transfer_retries_until.max(ctx.now + delay)
    }

    pub fn warn_if_blocked(&self, log: &ReplicatedLog, ctx: &mut ShardContext, target: QueueId) {
        if let Some(stall) = self.0.get(&target).filter(|it| ctx.now >= it.since + BLOCKED_AFTER)
            && ctx.dead_letter_warning.record(ctx.now).is_some()
        {
            tracing::warn!(
                queue = %log.name(), target.id = %target, error = %stall.why,
                "a target queue rejects dead letters or moved messages; they wait in their source \
                 queue"
            );
        }
    }

    pub fn blocked(&self, log: &ReplicatedLog, now: Instant) -> Vec<BlockedTarget> {
        let blocked = self.0.iter().filter(|(_, stall)| now >= stall.since + BLOCKED_AFTER);
        let describe = |(target, stall): (&QueueId, &Stall)| BlockedTarget {
            source: log.id(),
            target: *target,
            messages: log.machine().messages_for(*target),
            blocked_for: now - stall.since,
            why: stall.why.clone(),
        };
        blocked.map(describe).collect()
    }
}
