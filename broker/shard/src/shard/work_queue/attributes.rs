//! The attributes that a leader stores with each message: its expiry time, size, priority, due time
//! and group.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::MessageAttributes;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, Message, MessageBlock, Properties};

use super::expiry::{expiry, scheduled_expiry};
use super::groups::group_of;
use super::length_limit::message_size;
use super::priority::quorum_priority;
use super::schedule::due_time;
use crate::shard::log::Arrival;

/// One entry per run of messages with equal attributes. Empty if no message has any.
pub(super) fn attributes(
    definition: &QueueDefinition,
    messages: &MessageBlock,
    arrival: Arrival<'_>,
) -> Vec<MessageAttributes> {
    let QueueDefinition { limits, behavior, .. } = definition;
    let waited_ms = u64::try_from(arrival.waited.as_millis()).unwrap_or(u64::MAX);
    let ttl_ms = limits.message_ttl_ms;
    let sized = limits.max_bytes.is_some()
        || behavior.has_limited_host && messages.count() <= ASKING_MESSAGES_MAX;
    let expires = |own_ttl_ms| expiry(arrival.time_ms, ttl_ms, own_ttl_ms, waited_ms);
    let has_priorities = behavior.group_by.is_none() && !behavior.is_delay_queue;
    // A larger block states no priorities, and one entry per message would not fit into its record.
    let is_quorum = behavior.is_quorum
        && !behavior.ignores_priorities
        && has_priorities
        && limits.max_priority.is_none()
        && messages.count() <= ASKING_MESSAGES_MAX;
    let needs_contents = sized || is_quorum || !has_priorities;
    if messages.is_plain() && !needs_contents {
        let all = MessageAttributes { count: messages.count(), ..MessageAttributes::default() };
        return Vec::from_iter(
            ttl_ms.map(|_| MessageAttributes { expires_ms: expires(None), ..all }),
        );
    }
    let mut contents = needs_contents.then(|| messages.iter());
    let mut options =
        (!messages.is_plain()).then(|| messages.properties().zip(messages.schedules()));
    let (mut keys, size_of) = (messages.keys(), message_size(definition));
    let mut marks: Vec<MessageAttributes> = Vec::new();
    for _ in 0..messages.count() {
        let message = contents.as_mut().and_then(Iterator::next);
        let (asked, schedule): (Properties, _) =
            options.as_mut().and_then(Iterator::next).unwrap_or_default();
        let headers = message.as_ref().and_then(|message: &Message| message.headers.as_ref());
        let with_delay = headers.filter(|_| !behavior.is_exchange_cache);
        let due_ms = due_time(behavior.is_delay_queue, schedule, with_delay, arrival);
        let size = message.as_ref().filter(|_| sized).map(size_of);
        let next = MessageAttributes {
            count: 1,
            expires_ms: match due_ms {
                None => expires(asked.ttl_ms),
                // The TTL starts in the queue that the message is routed to.
                Some(_) if behavior.is_delay_queue => None,
                Some(due_ms) => scheduled_expiry(due_ms, ttl_ms, asked.ttl_ms),
            },
            // An empty message counts as one byte, because 0 means that sizes are not tracked.
            bytes: size.map_or(0, |size| u32::try_from(size).unwrap_or(u32::MAX).max(1)),
            priority: match &message {
                Some(message) if is_quorum => quorum_priority(message, asked.priority),
                _ => {
                    asked.priority.min(limits.max_priority.filter(|_| has_priorities).unwrap_or(0))
                }
            },
            due_ms,
            group: behavior.group_by.as_ref().map(|group_by| {
                group_of(group_by, keys.next().as_ref().unwrap_or(arrival.routing_key), headers)
            }),
        };
        match marks.last_mut() {
            Some(last) if (MessageAttributes { count: 1, ..*last }) == next => last.count += 1,
            _ => marks.push(next),
        }
    }
    match marks.as_slice() {
        [only] if (MessageAttributes { count: 0, ..*only }) == MessageAttributes::default() => {
            Vec::new()
        }
        _ => marks,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bellwether_log::GroupId;
    use bellwether_protocol::client::QueueLimits;
    use bellwether_protocol::groups::GroupBy;
    use bellwether_protocol::message::Schedule;
    use bellwether_protocol::names::RoutingKey;

    use super::*;

    const NONE: Duration = Duration::ZERO;

    fn queue(limits: QueueLimits) -> QueueDefinition {
        let stored = br#"{"queue":"00000000-0000-4000-8000-000000000001","virtual_host":"/","name":"q","replicas_wanted":1,"min_isr":1}"#;
        QueueDefinition { limits, ..QueueDefinition::parse(stored).unwrap() }
    }

    fn marks(
        messages: &MessageBlock,
        limits: QueueLimits,
        time_ms: u64,
        waited: Duration,
    ) -> Vec<MessageAttributes> {
        let routing_key = &RoutingKey::new("").unwrap();
        attributes(
            &queue(limits),
            messages,
            Arrival { time_ms, wall_ms: time_ms, waited, routing_key },
        )
    }

    /// The due time and expiry time of one message that is enqueued at the log time 10,000.
    fn times(schedule: Schedule, ttl_ms: Option<u64>, wall_ms: u64) -> (Option<u64>, Option<u64>) {
        let mut block = MessageBlock::builder();
        block.push_scheduled(None, b"", Properties { ttl_ms, priority: 0 }, Some(schedule));
        let routing_key = &RoutingKey::new("").unwrap();
        let arrival = Arrival { time_ms: 10_000, wall_ms, waited: NONE, routing_key };
        let marks = attributes(&queue(QueueLimits::default()), &block.finish(), arrival);
        marks.first().map_or((None, None), |mark| (mark.due_ms, mark.expires_ms))
    }

    #[test]
    fn ttl_of_a_scheduled_message_starts_when_it_is_due() {
        assert_eq!(times(Schedule::After(500), Some(20), 10_000), (Some(10_501), Some(10_522)));
        assert_eq!(times(Schedule::At(9_000), Some(20), 10_000), (None, Some(10_021)));
    }

    #[test]
    fn due_time_keeps_its_distance_when_the_log_clock_differs_from_the_wall_clock() {
        // The log clock is ahead.
        assert_eq!(times(Schedule::At(3_600), None, 2_000).0, Some(11_601));
        // The log clock is behind.
        assert_eq!(times(Schedule::After(1_600), None, 50_000).0, Some(11_601));
    }

    #[test]
    fn keyed_messages_are_grouped_by_their_own_routing_keys() {
        let mut definition = queue(QueueLimits::default());
        definition.behavior.group_by = Some(GroupBy::RoutingKey);
        let (routing_key, mut block) = (&RoutingKey::new("a").unwrap(), MessageBlock::builder());
        for key in ["a", "a", "", "b"] {
            block.push_key(routing_key, &RoutingKey::new(key).unwrap());
            block.push(None, b"");
        }
        let arrival = Arrival { time_ms: 1, wall_ms: 1, waited: NONE, routing_key };
        let marks = attributes(&definition, &block.finish(), arrival);
        let groups: Vec<_> = marks.iter().map(|mark| (mark.count, mark.group.unwrap())).collect();
        assert_eq!(groups, [(2, GroupId::of(b"a")), (1, GroupId::NONE), (1, GroupId::of(b"b"))]);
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
    fn quorum_queue_that_ignores_priorities_records_none() {
        let mut block = MessageBlock::builder();
        for priority in [1, 9] {
            block.push_with_properties(None, b"", Properties { priority, ttl_ms: None });
        }
        let block = block.finish();
        let routing_key = &RoutingKey::new("").unwrap();
        let arrival = Arrival { time_ms: 1, wall_ms: 1, waited: NONE, routing_key };
        let mut definition = queue(QueueLimits::default());
        definition.behavior.is_quorum = true;
        assert_eq!(attributes(&definition, &block, arrival).len(), 2);
        definition.behavior.ignores_priorities = true;
        assert_eq!(attributes(&definition, &block, arrival), []);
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
}
