//! Auto-delete and queue expiry: deletes a queue when its last consumer has left or it has been
//! unused for its expiry time. The leader detects this with a monotonic clock and uses the normal
//! delete path (guarantee G8), conditional on the metadata versions it knows. A new leader restarts
//! the timer.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::Lifetime;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use crate::shard::context::ShardContext;
use crate::shard::log::{DeleteRequest, ReplicatedLog};

/// How long an auto-delete queue waits for consumers that missed a takeover or were
/// redirected, and for a consumer after a declare. This is twice the client's default timeout for
/// finding a leader.
const RECONNECT_GRACE: Duration = Duration::from_mins(1);

/// How long an auto-delete queue waits after a relayed consumer has left, in case only its relay
/// connection broke. If the client itself left, its broker deletes the queue at once.
const RELAY_GRACE: Duration = Duration::from_secs(10);

/// The delay before retrying a delete that failed because the coordinator was unavailable or a
/// state change was pending.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The consumers that a queue has at the moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Users {
    /// Attached consumers, except passive ones.
    pub consumers: u32,
    pub has_held_attaches: bool,
}

/// Tracks how long a queue has been unused, as seen by its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsageTracker {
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

    /// When the queue is due for auto-delete. Pending dead letters prevent that, so that they are
    /// not lost.
    pub fn due_at(&self, log: &ReplicatedLog, users: Users) -> Option<Instant> {
        let (lifetime, used) = (log.definition().lifetime, log.definition().used);
        if lifetime == Lifetime::default() {
            return None;
        }
        let is_unused = log.knows_consumers() && users.consumers == 0 && !users.has_held_attaches;
        let is_kept = log.is_delete_pending() || log.is_paused() || has_messages_in_transit(log);
        (is_unused && !is_kept).then(|| self.delete_at(lifetime, used)).flatten()
    }

    /// Requests the delete once it is due.
    pub fn delete_if_unused(&mut self, log: &ReplicatedLog, ctx: &ShardContext, users: Users) {
        // A draining broker disconnects its consumers, which must not delete the queue.
        if ctx.draining || self.due_at(log, users).is_none_or(|at| ctx.now < at) {
            return;
        }
        if log.definition().lifetime.expires_ms.is_some()
            && let Some(until) = ctx.removals_wait_until()
        {
            self.not_before = until;
            return;
        }
        self.not_before = ctx.now + DELETE_RETRY_DELAY;
        ctx.background_io.delete_unused(log.id());
    }

    /// Checks the conditions of a delete.
    pub fn check_deletable(
        &self,
        log: &ReplicatedLog,
        now: Instant,
        users: Users,
        request: &DeleteRequest,
    ) -> Result<(), ErrorBody> {
        let (name, counts) = (log.name(), log.machine().counts());
        // RabbitMQ has `if-empty` only for classic queues, and there it ignores unacked messages.
        let ignores_held = request.is_amqp && !log.definition().behavior.is_quorum;
        // RabbitMQ would have dropped the kept messages, so its applications do not expect them.
        let dead_letters = match request.is_amqp {
            true => log.machine().pending_dead_letters(),
            false => counts.dead_letters_waiting,
        };
        let unsettled = match log.definition().amqp {
            Some(_) => {
                let held = if ignores_held { 0 } else { counts.delivered };
                let stored = log.machine().waiting() + log.machine().scheduled() + held;
                stored + dead_letters
            }
            None => counts.ready + counts.delivered + dead_letters,
        };
        let text = if request.if_unused && users.consumers > 0 {
            format!(
                "queue {name} has consumers ({}) and is not deleted; close them, or delete it without if_unused",
                users.consumers
            )
        } else if request.if_unused && self.may_still_be_used(log, now, users) {
            format!(
                "queue {name} is not deleted yet: its consumers may be reconnecting, or its dead \
                 letters are waiting; it deletes itself once it is unused"
            )
        } else if request.if_empty && dead_letters > 0 {
            format!(
                "queue {name} holds messages ({unsettled}) and is not deleted; {dead_letters} of them \
                 are dead letters that wait for their target, or kept messages, and \
                 `bellwether queue explain` says why"
            )
        } else if request.if_empty && unsettled > 0 {
            format!(
                "queue {name} holds messages ({unsettled}) and is not deleted; consume and ack them, \
                 or delete it without if_empty"
            )
        } else if request.automatic && !self.is_still_unused(log, now) {
            format!("queue {name} is in use again")
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(ErrorCode::InUse, text))
    }

    /// Updates the tracking for the log's new definition. `was` is the previous one.
    pub fn on_definition(
        &mut self,
        log: &ReplicatedLog,
        now: Instant,
        (was, was_declared): (&QueueDefinition, Version),
    ) {
        let (is, declared) = (log.definition(), log.declared());
        if was_declared != declared && !is_used_flag_update(was, was_declared, is, declared) {
            self.declared(now);
        }
        let (before, after) = (was.lifetime.expires_ms, is.lifetime.expires_ms);
        // A policy added or shortened the expiry. Restart the timer, so that existing queues are
        // not deleted early.
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.restart(now);
        }
    }

    /// Whether an auto-delete queue without consumers must be kept for now. An AMQP connection asks
    /// for the delete when its consumer leaves, which may be right after a failover (G1).
    fn may_still_be_used(&self, log: &ReplicatedLog, now: Instant, users: Users) -> bool {
        let has_had_consumer = log.definition().used && self.expects_consumers(now);
        log.definition().lifetime.auto_delete
            && (has_had_consumer || users.has_held_attaches || log.has_pending_dead_letters())
    }

    /// Whether the queue is still due for its auto-delete, ignoring the retry delay.
    fn is_still_unused(&self, log: &ReplicatedLog, now: Instant) -> bool {
        let unused = UsageTracker { not_before: now, ..*self };
        let at = unused.delete_at(log.definition().lifetime, log.definition().used);
        at.is_some_and(|at| at <= now) && !has_messages_in_transit(log)
    }
}

/// Whether the queue holds messages that are on their way to other queues.
fn has_messages_in_transit(log: &ReplicatedLog) -> bool {
    let machine = log.machine();
    log.has_pending_dead_letters()
        || log.definition().behavior.is_delay_queue
            && (machine.has_messages() || machine.has_uncommitted_messages())
}

/// Whether the only change to a definition was setting its `used` flag, which is not a redeclare.
pub fn is_used_flag_update(
    was: &QueueDefinition,
    version: Version,
    is: &QueueDefinition,
    now: Version,
) -> bool {
    version.successor() == Some(now) && is.used && !was.used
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
        let hour = Duration::from_hours(1);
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
