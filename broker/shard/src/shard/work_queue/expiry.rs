//! Message expiry (TTL). Deadlines are stored with the messages on append, and the leader removes
//! expired messages by its log clock.

use std::time::{Duration, Instant};

use bellwether_log::Record;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, MessageBlock};
use bellwether_queue::DEADLINES_MAX;

use crate::shard::context::ShardContext;
use crate::shard::log::ReplicatedLog;

/// Minimum interval between a queue's expiry records, so that steady expiry does not cause a sync
/// per message. Delivery of a message still stops the moment it expires.
const REMOVE_INTERVAL: Duration = Duration::from_millis(100);

/// The same interval for a queue with a dead-letter exchange. Applications use such queues as
/// timers, so their messages must move on promptly.
const DEAD_LETTER_INTERVAL: Duration = Duration::from_millis(10);

/// A per-message TTL of 1 ms stands for 0, which a message cannot carry.
const IMMEDIATE_TTL_MS: u64 = 1;

/// A message with that TTL that took longer than this to reach its queue simply expires. It may be
/// a request whose sender has given up.
const IMMEDIATE_WAIT_MS_MAX: u64 = 1_000;

/// The leader's timers for message expiry.
#[derive(Debug, Default)]
pub(super) struct ExpiryTimers {
    /// When the last expiry record was appended.
    removed_at: Option<Instant>,
    /// When the next message expires, as of the last check.
    next_at: Option<Instant>,
}

impl ExpiryTimers {
    /// Removes expired messages. Runs before delivery in each turn, so that no expired message is
    /// delivered.
    pub fn expire(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if log.machine().next_deadline().is_none() && !log.machine().has_expired() {
            return;
        }
        // Give the previous leader's consumers time to claim their messages.
        if log.is_deleting() || !log.may_dispatch(ctx.now) {
            return;
        }
        let now_ms = log.next_time(ctx);
        log.machine_mut().advance_time(now_ms);
        if log.machine().has_expiry_backlog() {
            ctx.touch(log.id());
            ctx.has_more_work = true;
        }
        let next = log
            .machine()
            .next_deadline()
            .map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
        self.next_at = next.and_then(|next| ctx.now.checked_add(next));
        if !log.may_append() {
            return;
        }
        if self.removed_at.is_some_and(|at| ctx.now < at + remove_interval(log)) {
            return;
        }
        let Some(record) = log.machine().remove_expired() else { return };
        let dies = matches!(record, Record::DeadLetter { .. });
        // Without an exchange, such a record has only kept retries. The others follow at once.
        if !dies || log.definition().dead_letters.exchange.is_some() {
            self.removed_at = Some(ctx.now);
        }
        if !dies && ctx.limits_may_be_outdated() {
            return;
        }
        log.append(ctx, &record);
    }

    /// When the queue must next check for expired messages.
    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        if !log.knows_consumers() || log.is_deleting() {
            return None;
        }
        let (machine, deliver_from) = (log.machine(), log.term().deliver_from());
        if machine.has_immediate() {
            return Some(deliver_from);
        }
        if machine.has_expired() && !machine.has_expiry_backlog() {
            let removes = self.removed_at.map_or(deliver_from, |at| at + remove_interval(log));
            return Some(self.next_at.map_or(removes, |next| next.min(removes)));
        }
        machine.next_deadline()?;
        Some(self.next_at.unwrap_or(deliver_from))
    }
}

fn remove_interval(log: &ReplicatedLog) -> Duration {
    match log.definition().dead_letters.exchange {
        Some(_) => DEAD_LETTER_INTERVAL,
        None => REMOVE_INTERVAL,
    }
}

/// Rejects messages whose properties are invalid or exceed a limit.
pub(super) fn check_message_options(
    log: &ReplicatedLog,
    messages: &MessageBlock,
) -> Result<(), ErrorBody> {
    messages.check_properties_up_to(u8::MAX)?;
    let limits = log.definition().limits;
    // The record stores each message's size, and a million sizes would not fit.
    if limits.max_bytes.is_some() && messages.count() > ASKING_MESSAGES_MAX {
        let text = format!(
            "queue {} has a byte limit and accepts at most {ASKING_MESSAGES_MAX} messages per \
             frame, not {}; split them over several frames",
            log.name(),
            messages.count()
        );
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    let none_asks = || messages.properties().all(|asked| asked.ttl_ms.is_none());
    let all_live = log.definition().limits.message_ttl_ms.is_none();
    if all_live && (messages.is_plain() || none_asks()) {
        return Ok(());
    }
    let name = log.name();
    if log.machine().deadlines() < DEADLINES_MAX {
        return Ok(());
    }
    let text = format!(
        "the waiting messages of queue {name} expire at {DEADLINES_MAX} different times, which is \
         the limit; consume some, or send messages with the same TTL as the ones before them"
    );
    Err(ErrorBody::not_done(ErrorCode::QueueFull, text))
}

/// Deadlines are rounded up to 1/1000 of the TTL, so that neighbouring messages share one.
const STEPS_OF_TTL: u64 = 1000;

/// The expiry time for `ttl_ms` counted from `time_ms`, which is truncated to the millisecond. It
/// is never early, and late by at most one step plus 1 ms.
fn deadline(time_ms: u64, ttl_ms: u64) -> u64 {
    let step = (ttl_ms / STEPS_OF_TTL).max(1);
    time_ms.saturating_add(ttl_ms).saturating_add(1).div_ceil(step).saturating_mul(step)
}

/// When a message enqueued at `time_ms` expires: at the earlier of the queue's TTL and its own, of
/// which `waited_ms` has already elapsed. A TTL of 0 gives `time_ms` itself, which tells the state
/// machine to offer the message once before it expires.
pub(super) fn expiry(
    time_ms: u64,
    queue_ttl_ms: Option<u64>,
    own_ttl_ms: Option<u64>,
    waited_ms: u64,
) -> Option<u64> {
    let left = own_ttl_ms.map(|ttl| ttl.saturating_sub(waited_ms));
    let is_immediate = match own_ttl_ms {
        Some(IMMEDIATE_TTL_MS) => waited_ms <= IMMEDIATE_WAIT_MS_MAX,
        _ => queue_ttl_ms == Some(0) && left != Some(0),
    };
    if is_immediate {
        // The log stores 0 for "never".
        return Some(time_ms.max(1));
    }
    [queue_ttl_ms, left].into_iter().flatten().min().map(|ttl| deadline(time_ms, ttl))
}

/// When a message that is due at `due_ms` expires. Its release takes a commit, so a TTL of 0 becomes
/// long enough for one delivery attempt.
pub(super) fn scheduled_expiry(
    due_ms: u64,
    queue_ttl_ms: Option<u64>,
    own_ttl_ms: Option<u64>,
) -> Option<u64> {
    let ttl_ms = [queue_ttl_ms, own_ttl_ms].into_iter().flatten().min()?;
    Some(deadline(due_ms, if ttl_ms > IMMEDIATE_TTL_MS { ttl_ms } else { IMMEDIATE_WAIT_MS_MAX }))
}

/// Returns `run` minus the ascending ranges `parts`.
pub(super) fn subtract_ranges(run: OffsetRange, parts: &[OffsetRange]) -> Vec<OffsetRange> {
    let mut left = Vec::with_capacity(parts.len() + 1);
    let mut from = run.first;
    for part in parts {
        left.push(OffsetRange::new(from, part.first));
        from = part.end;
    }
    left.push(OffsetRange::new(from, run.end));
    left.retain(|range| range.count() > 0);
    left
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn a_ttl_of_zero_gives_the_time_of_the_record_unless_the_message_is_overdue() {
        assert_eq!(expiry(100, Some(0), None, 5_000), Some(100));
        assert_eq!(expiry(100, Some(0), Some(50), 20), Some(100));
        assert_eq!(expiry(100, None, Some(1), 20), Some(100));
        assert_eq!(expiry(100, Some(0), Some(50), 50), Some(101));
        assert_eq!(expiry(100, None, Some(1), 5_000), Some(101));
        assert_eq!(expiry(100, Some(1), None, 0), Some(102));
    }

    /// Otherwise millions of separate deadlines would be kept in memory and in every checkpoint.
    #[test]
    fn close_deadlines_are_grouped_and_never_rounded_down() {
        const HOUR: u64 = 3_600_000;
        let mut deadlines: Vec<u64> = Vec::new();
        for time_ms in 1_700_000_000_000..1_700_000_010_000 {
            let at = deadline(time_ms, HOUR);
            assert!((time_ms + HOUR + 1..=time_ms + HOUR + HOUR / 1000).contains(&at), "{time_ms}");
            deadlines.push(at);
        }
        deadlines.dedup();
        assert!(deadlines.len() <= 4, "{deadlines:?}");
    }

    #[test]
    fn subtract_ranges_returns_the_uncovered_parts() {
        let range = |first, end| OffsetRange::new(Offset(first), Offset(end));
        let parts = [range(3, 5), range(7, 8)];
        assert_eq!(subtract_ranges(range(3, 10), &parts), [range(5, 7), range(8, 10)]);
        assert_eq!(subtract_ranges(range(3, 5), &parts[..1]), []);
    }
}
