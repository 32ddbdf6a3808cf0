//! Auto-delete and queue expiry: deletes a queue when its last consumer has left or it has been
//! unused for its expiry time. The leader detects this with a monotonic clock and uses the normal
//! delete path (guarantee G8), conditional on the metadata versions it knows. A new leader restarts
//! the timer.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::Lifetime;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use tokio::sync::oneshot;

use crate::shard::context::ShardContext;
use crate::shard::input::DeletePermit;
use crate::shard::leader::delete::DeleteRequest;
use crate::shard::queue::LocalQueue;

/// How long an auto-delete queue waits for consumers that missed a takeover or were
/// redirected, and for a consumer after a declare. This is twice the client's default timeout for
/// finding a leader.
const RECONNECT_GRACE: Duration = Duration::from_secs(60);

/// How long an auto-delete queue waits after a relayed consumer has left, in case only its relay
/// connection broke. If the client itself left, its broker deletes the queue at once.
const RELAY_GRACE: Duration = Duration::from_secs(10);

/// The delay before retrying a delete that failed because the coordinator was unavailable or a
/// state change was pending.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Tracks how long a queue has been unused, as seen by its leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsageTracker {
    /// The latest of: the last detach, the last declare, and the start of this leader term.
    since: Instant,
    /// Lost or redirected consumers may reconnect until then. Another consumer's detach does not
    /// shorten this.
    reconnect_deadline: Instant,
    /// A relay that lost its connection may attach its consumer again until then.
    relay_deadline: Instant,
    /// A client that declared the queue may attach until then.
    attach_deadline: Instant,
    /// This leader has served a consumer. For earlier leaders, see the definition's `used` flag.
    had_consumer: bool,
    /// The earliest time for the next delete attempt.
    not_before: Instant,
    /// The end of the last record that dead-letters messages.
    deaths_end: Offset,
}

impl UsageTracker {
    /// Starts tracking for a new leader term.
    pub fn new(now: Instant) -> UsageTracker {
        UsageTracker {
            since: now,
            reconnect_deadline: now,
            relay_deadline: now,
            attach_deadline: now,
            had_consumer: false,
            not_before: now,
            deaths_end: Offset(0),
        }
    }

    /// Records a redeclare.
    pub fn declared(&mut self, now: Instant) {
        (self.since, self.attach_deadline) = (now, now + RECONNECT_GRACE);
    }

    /// Records an attach. `stays` is `false` for consumers that only pull or move messages, which
    /// do not arm auto-delete.
    pub fn consumer_attached(&mut self, now: Instant, stays: bool) {
        if stays {
            (self.had_consumer, self.attach_deadline) = (true, now);
        }
    }

    /// Records a detach.
    pub fn consumer_detached(&mut self, now: Instant) {
        self.since = now;
    }

    /// Records that a relayed push consumer detached or was cancelled.
    pub fn relayed_consumer_left(&mut self, now: Instant) {
        self.since = now;
        self.relay_deadline = now + RELAY_GRACE;
    }

    /// Whether consumers that lost their leader may still be on their way here.
    pub fn expects_consumers(&self, now: Instant) -> bool {
        now < self.reconnect_deadline
    }

    /// Records that consumers were redirected and may reconnect.
    pub fn consumers_redirected(&mut self, now: Instant) {
        (self.since, self.reconnect_deadline) = (now, now + RECONNECT_GRACE);
    }

    /// Restarts the idle time after a use of the queue, or a change of its expiry setting.
    pub fn restart(&mut self, now: Instant) {
        self.since = now;
    }

    /// When the queue is deleted if no consumer attaches first. `used` means that it has had a
    /// consumer.
    pub fn delete_at(&self, lifetime: Lifetime, used: bool) -> Option<Instant> {
        let expires = lifetime.expires_ms.map(Duration::from_millis);
        // An overflow means that the queue never expires.
        let expires = expires.and_then(|after| self.since.checked_add(after));
        let has_gone = lifetime.auto_delete && (used || self.had_consumer);
        let left = has_gone.then(|| {
            self.since
                .max(self.reconnect_deadline)
                .max(self.relay_deadline)
                .max(self.attach_deadline)
        });
        expires.into_iter().chain(left).min().map(|at| at.max(self.not_before))
    }

    /// A record that dead-letters messages was appended and ends at `end`.
    pub fn dead_letters_appended(&mut self, end: Offset) {
        self.deaths_end = end;
    }
}

impl LocalQueue {
    /// When the queue is due for auto-delete. Pending dead letters prevent that, so that they are
    /// not lost.
    pub(crate) fn auto_delete_at(&self) -> Option<Instant> {
        let (lifetime, used) = (self.definition.lifetime, self.definition.used);
        if lifetime == Lifetime::default() {
            return None;
        }
        let leader = self.leader.as_ref().filter(|leader| {
            leader.knows_consumers()
                && leader.active.count() == 0
                && leader.held_attaches.is_empty()
        })?;
        let is_kept = self.is_delete_pending() || self.has_pending_dead_letters();
        (!is_kept).then(|| leader.usage.delete_at(lifetime, used)).flatten()
    }

    /// Whether dead letters are waiting, including uncommitted ones that the last consumer rejected
    /// as it left.
    pub(crate) fn has_pending_dead_letters(&self) -> bool {
        let deaths_end = self.leader.as_ref().map(|leader| leader.usage.deaths_end);
        self.machine.has_dead_letters() || Some(self.machine.applied()) < deaths_end
    }

    /// Restarts the reconnect grace period while the leader is isolated, because no consumer can
    /// attach then.
    pub(crate) fn defer_auto_delete_if_isolated(&mut self, ctx: &ShardContext) {
        if self.definition.lifetime != Lifetime::default()
            && self.is_isolated(ctx)
            && let Some(leader) = &mut self.leader
        {
            leader.usage.consumers_redirected(ctx.now);
        }
    }

    /// Requests the delete once it is due.
    pub(crate) fn delete_if_unused(&mut self, ctx: &mut ShardContext) {
        // A draining broker disconnects its consumers, which must not delete the queue.
        if ctx.draining || self.auto_delete_at().is_none_or(|at| ctx.now < at) {
            return;
        }
        let Some(leader) = &mut self.leader else { return };
        leader.usage.not_before = ctx.now + DELETE_RETRY_DELAY;
        ctx.background_io.delete_unused(self.id);
    }

    /// Stops the leader for an auto-delete if the queue is still unused.
    pub fn prepare_auto_delete(
        &mut self,
        ctx: &mut ShardContext,
        reply: oneshot::Sender<Result<DeletePermit, ErrorBody>>,
    ) {
        let asked = DeleteRequest { if_unused: true, if_empty: false, automatic: true, reply };
        self.prepare_delete(ctx, asked);
    }

    /// Checks that the queue is still unused, ignoring the retry delay.
    pub(crate) fn check_still_unused(&self, now: Instant) -> Result<(), ErrorBody> {
        let (lifetime, used) = (self.definition.lifetime, self.definition.used);
        let unused =
            self.leader.as_ref().map(|leader| UsageTracker { not_before: now, ..leader.usage });
        let at = unused.and_then(|unused| unused.delete_at(lifetime, used));
        if at.is_some_and(|at| at <= now) && !self.has_pending_dead_letters() {
            return Ok(());
        }
        let text = format!("queue {} is in use again", self.definition.name);
        Err(ErrorBody::not_done(ErrorCode::InUse, text))
    }

    /// Updates usage tracking for a definition read at `version`. `was` is the previous definition.
    pub(crate) fn on_definition_read(
        &mut self,
        ctx: &ShardContext,
        was: &QueueDefinition,
        version: Version,
    ) {
        let Some(leader) = &mut self.leader else {
            self.declared = version;
            return;
        };
        if self.declared != version
            && !is_used_flag_update(was, self.declared, &self.definition, version)
        {
            leader.usage.declared(ctx.now);
        }
        self.declared = version;
        let expires = |definition: &QueueDefinition| definition.lifetime.expires_ms;
        let (before, after) = (expires(was), expires(&self.definition));
        // A policy added or shortened the expiry. Restart the timer, so that existing queues are
        // not deleted early.
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            leader.usage.restart(ctx.now);
        }
    }
}

/// Whether the only change to a definition was setting its `used` flag, which is not a redeclare.
pub(crate) fn is_used_flag_update(
    was: &QueueDefinition,
    version: Version,
    is: &QueueDefinition,
    now: Version,
) -> bool {
    now == Version(version.0 + 1) && is.used && !was.used
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Lifetime = Lifetime { expires_ms: Some(3_600_000), auto_delete: false };
    const AUTO_DELETE: Lifetime = Lifetime { expires_ms: None, auto_delete: true };
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn expiry_counts_from_the_last_use() {
        let now = Instant::now();
        let hour = Duration::from_secs(3_600);
        let mut unused = UsageTracker::new(now);
        assert_eq!(unused.delete_at(HOUR, false), Some(now + hour));
        unused.declared(now + hour / 2);
        assert_eq!(unused.delete_at(HOUR, false), Some(now + hour + hour / 2));
        unused.consumer_detached(now + hour);
        assert_eq!(unused.delete_at(HOUR, false), Some(now + hour * 2));
    }

    #[test]
    fn auto_delete_is_due_when_the_last_consumer_detaches() {
        let now = Instant::now();
        let mut unused = UsageTracker::new(now);
        assert_eq!(
            unused.delete_at(AUTO_DELETE, false),
            None,
            "a queue that never had a consumer should not be deleted"
        );
        unused.consumer_attached(now + SECOND, true);
        unused.consumer_detached(now + SECOND * 2);
        assert_eq!(unused.delete_at(AUTO_DELETE, false), Some(now + SECOND * 2));
    }

    /// After a failover, the first consumer to find the new leader may detach at once. The queue
    /// must survive, because the others still hold its messages.
    #[test]
    fn detach_does_not_shorten_the_reconnect_grace() {
        let now = Instant::now();
        let mut unused = UsageTracker::new(now);
        unused.consumers_redirected(now);
        assert_eq!(unused.delete_at(AUTO_DELETE, true), Some(now + RECONNECT_GRACE));
        unused.consumer_attached(now + SECOND, true);
        unused.consumer_detached(now + SECOND * 2);
        assert_eq!(unused.delete_at(AUTO_DELETE, true), Some(now + RECONNECT_GRACE));
        unused.consumers_redirected(now + SECOND * 3);
        unused.consumer_detached(now + SECOND * 4);
        assert_eq!(unused.delete_at(AUTO_DELETE, true), Some(now + SECOND * 3 + RECONNECT_GRACE));
    }

    #[test]
    fn declare_delays_auto_delete_by_the_reconnect_grace() {
        let now = Instant::now();
        let mut unused = UsageTracker::new(now);
        unused.consumer_attached(now, true);
        unused.declared(now + SECOND);
        unused.consumer_detached(now + SECOND * 2);
        assert_eq!(unused.delete_at(AUTO_DELETE, true), Some(now + SECOND + RECONNECT_GRACE));
    }

    #[test]
    fn pulling_or_moving_consumer_does_not_arm_auto_delete() {
        let now = Instant::now();
        let mut unused = UsageTracker::new(now);
        unused.consumer_attached(now, false);
        unused.consumer_detached(now);
        assert_eq!(unused.delete_at(AUTO_DELETE, false), None);
    }
}
