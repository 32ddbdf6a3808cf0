//! Message expiry (TTL). Deadlines are stored with the messages on append, and the leader removes
//! expired messages by its log clock.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::{
    FEATURE_LEVEL_AMQP, FEATURE_LEVEL_DEAD_LETTERS, FEATURE_LEVEL_LENGTHS, FEATURE_LEVEL_PRIORITIES,
};
use bellwether_log::{MessageAttributes, Record};
use bellwether_protocol::client::QueueLimits;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, Message, MessageBlock, PRIORITY_MAX};
use bellwether_queue::DEADLINES_MAX;

use super::priority::quorum_priority;
use crate::shard::context::ShardContext;
use crate::shard::feature_level::{broker_below_feature_level, broker_without_limits};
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
        self.removed_at = Some(ctx.now);
        // An older broker could not read a dead-letter record. Expired messages are not delivered
        // either way.
        let dies = matches!(record, Record::DeadLetter { .. });
        if !dies || broker_below_feature_level(ctx, FEATURE_LEVEL_DEAD_LETTERS).is_none() {
            log.append(ctx, &record);
        }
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

/// Rejects messages whose properties are invalid, exceed a limit, or need a record format that
/// a live broker cannot read.
pub(super) fn check_message_options(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    messages: &MessageBlock,
) -> Result<(), ErrorBody> {
    messages.check_properties_up_to(u8::MAX)?;
    let limits = log.definition().limits;
    // The record stores each message's size, and a million sizes would not fit.
    if limits.max_bytes.is_some() && messages.count() > ASKING_MESSAGES_MAX {
        let text = format!(
            "queue {} has a byte limit and accepts at most {ASKING_MESSAGES_MAX} messages per frame, not {}; split them over several frames",
            log.name(),
            messages.count()
        );
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    let (feature_level, what) = match (limits.max_priority, limits.max_bytes) {
        (Some(max), _) if max > PRIORITY_MAX => (FEATURE_LEVEL_AMQP, "priorities above 9"),
        (Some(_), _) => (FEATURE_LEVEL_PRIORITIES, "priorities"),
        (None, Some(_)) => (FEATURE_LEVEL_LENGTHS, "a byte limit"),
        (None, None) => (0, ""),
    };
    if let Some(old) = broker_below_feature_level(ctx, feature_level) {
        let text = format!(
            "broker {} runs version {}, which does not support queues with {what}, such as {}; upgrade all brokers first",
            old.incarnation.broker,
            old.version,
            log.name()
        );
        return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
    }
    let none_asks = || messages.properties().all(|asked| asked.ttl_ms.is_none());
    let all_live = log.definition().limits.message_ttl_ms.is_none();
    if all_live && (messages.is_plain() || none_asks()) {
        return Ok(());
    }
    let name = log.name();
    if let Some(old) = broker_without_limits(ctx) {
        let text = format!(
            "broker {} runs version {}, which does not support the message TTL set on this message or on queue {name}; upgrade all brokers first",
            old.incarnation.broker, old.version
        );
        return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
    }
    if log.machine().deadlines() < DEADLINES_MAX {
        return Ok(());
    }
    let text = format!(
        "the waiting messages of queue {name} expire at {DEADLINES_MAX} different times, which is the limit; consume some, or send messages with the same TTL as the ones before them"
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
fn expiry(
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

/// Computes the per-message marks for a record enqueued at `time_ms`. They hold a message's
/// expiry time, its size by `size_of` if the queue has a byte limit, and its priority in a priority
/// queue or a quorum queue.
pub(super) fn marks(
    messages: &MessageBlock,
    (limits, is_quorum): (QueueLimits, bool),
    size_of: fn(&Message) -> usize,
    time_ms: u64,
    waited: Duration,
) -> Vec<MessageAttributes> {
    let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
    let (ttl_ms, sized) = (limits.message_ttl_ms, limits.max_bytes.is_some());
    // A larger block states no priorities, and one mark per message would not fit into its record.
    let is_quorum =
        is_quorum && limits.max_priority.is_none() && messages.count() <= ASKING_MESSAGES_MAX;
    let mark = |count, own_ttl_ms: Option<u64>, bytes, priority| MessageAttributes {
        count,
        expires_ms: expiry(time_ms, ttl_ms, own_ttl_ms, waited_ms),
        bytes,
        priority,
    };
    if messages.is_plain() && !sized && !is_quorum {
        return ttl_ms.map(|_| mark(messages.count(), None, 0, 0)).into_iter().collect();
    }
    let mut marks: Vec<MessageAttributes> = Vec::new();
    let mut contents = (sized || is_quorum).then(|| messages.iter());
    for asked in messages.properties() {
        let message = contents.as_mut().and_then(Iterator::next);
        let size = message.as_ref().filter(|_| sized).map(size_of);
        // An empty message counts as one byte, because 0 means that sizes are not tracked.
        let bytes = size.map_or(0, |size| u32::try_from(size).unwrap_or(u32::MAX).max(1));
        let priority = match &message {
            Some(message) if is_quorum => quorum_priority(message, asked.priority),
            _ => asked.priority.min(limits.max_priority.unwrap_or(0)),
        };
        let next = mark(1, asked.ttl_ms, bytes, priority);
        match marks.last_mut() {
            Some(last) if (MessageAttributes { count: 1, ..*last }) == next => last.count += 1,
            _ => marks.push(next),
        }
    }
    match marks.as_slice() {
        [MessageAttributes { expires_ms: None, bytes: 0, priority: 0, .. }] => Vec::new(),
        _ => marks,
    }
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
    use bellwether_protocol::message::Properties;

    use super::*;

    const NONE: Duration = Duration::ZERO;

    fn marks(
        messages: &MessageBlock,
        limits: QueueLimits,
        time_ms: u64,
        waited: Duration,
    ) -> Vec<MessageAttributes> {
        super::marks(messages, (limits, false), Message::size, time_ms, waited)
    }

    #[test]
    fn a_ttl_of_zero_gives_the_time_of_the_record_unless_the_message_is_overdue() {
        assert_eq!(expiry(100, Some(0), None, 5_000), Some(100));
        assert_eq!(expiry(100, Some(0), Some(50), 20), Some(100));
        assert_eq!(expiry(100, None, Some(1), 20), Some(100));
        assert_eq!(expiry(100, Some(0), Some(50), 50), Some(101));
        assert_eq!(expiry(100, None, Some(1), 5_000), Some(101));
        assert_eq!(expiry(100, Some(1), None, 0), Some(102));
    }

    fn with_ttls(ttls: &[Option<u64>]) -> MessageBlock {
        let mut block = MessageBlock::builder();
        for ttl_ms in ttls {
            block.push_with_properties(
                None,
                b"body",
                Properties { ttl_ms: *ttl_ms, ..Properties::default() },
            );
        }
        block.finish()
    }

    fn mark(count: u32, at: u64) -> MessageAttributes {
        MessageAttributes { count, expires_ms: Some(at), ..MessageAttributes::default() }
    }

    fn queue_ttl(message_ttl_ms: Option<u64>) -> QueueLimits {
        QueueLimits { message_ttl_ms, ..QueueLimits::default() }
    }

    #[test]
    fn message_expires_at_the_shorter_of_its_own_ttl_and_the_queues() {
        let never = MessageAttributes { count: 1, ..MessageAttributes::default() };
        assert_eq!(
            marks(&with_ttls(&[None, None]), queue_ttl(None), 100, NONE),
            [],
            "messages without a TTL should have no attributes"
        );
        assert_eq!(marks(&with_ttls(&[None, None]), queue_ttl(Some(7)), 100, NONE), [mark(2, 108)]);
        let mixed = with_ttls(&[Some(5), Some(5), None, Some(9)]);
        assert_eq!(marks(&mixed, queue_ttl(None), 100, NONE), [mark(2, 106), never, mark(1, 110)]);
        assert_eq!(marks(&mixed, queue_ttl(Some(7)), 100, NONE), [mark(2, 106), mark(2, 108)]);
        assert_eq!(
            marks(&with_ttls(&[Some(u64::MAX)]), queue_ttl(None), 100, NONE),
            [mark(1, u64::MAX)]
        );
    }

    /// A broker may hold a request while its queue has no leader. The request must not be processed
    /// long after its sender has given up.
    #[test]
    fn wait_before_enqueue_counts_toward_the_message_ttl_but_not_the_queue_ttl() {
        let with_ttls = with_ttls(&[Some(50), None]);
        let waited = Duration::from_millis(20);
        assert_eq!(
            marks(&with_ttls, queue_ttl(Some(40)), 100, waited),
            [mark(1, 131), mark(1, 141)]
        );
        let late = marks(&with_ttls, queue_ttl(Some(40)), 100, Duration::from_secs(1));
        assert_eq!(
            late,
            [mark(1, 101), mark(1, 141)],
            "an overdue message should be accepted and expire at once"
        );
    }

    #[test]
    fn byte_limit_records_message_sizes_and_merges_equal_neighbours() {
        let mut block = MessageBlock::builder();
        for body in ["", "ab", "cd", "efg"] {
            block.push(None, body.as_bytes());
        }
        let limits = QueueLimits { max_bytes: Some(9), ..QueueLimits::default() };
        let mark =
            |count, bytes| MessageAttributes { count, bytes, ..MessageAttributes::default() };
        assert_eq!(marks(&block.finish(), limits, 100, NONE), [mark(1, 1), mark(2, 2), mark(1, 3)]);
    }

    #[test]
    fn priority_is_recorded_only_on_priority_queues_and_capped_at_the_maximum() {
        let mut block = MessageBlock::builder();
        for priority in [0, 3, 9, 5] {
            block.push_with_properties(
                None,
                b"body",
                Properties { priority, ..Properties::default() },
            );
        }
        let block = block.finish();
        assert_eq!(marks(&block, queue_ttl(None), 100, NONE), []);
        let limits = QueueLimits { max_priority: Some(5), ..QueueLimits::default() };
        let mark =
            |count, priority| MessageAttributes { count, priority, ..MessageAttributes::default() };
        assert_eq!(marks(&block, limits, 100, NONE), [mark(1, 0), mark(1, 3), mark(2, 5)]);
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
