//! The state of a browsed message: whether it is ready, and otherwise what it waits for.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::MessageStates;
use bellwether_protocol::client::stats::ConsumerStats;
use bellwether_protocol::ids::{BrokerId, Offset, OffsetRange};

/// What a message was doing when it was browsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// It waits for a consumer.
    Ready,
    /// A consumer holds it.
    Held(Hold),
    /// It waits for its [due time](crate::admin::BrowsedMessage::due_ms).
    Scheduled,
    /// It waits for a retry.
    Retry {
        /// When the retry delay ends, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// It waits behind an older message of its group.
    Blocked {
        /// The offset of the group's head. `None` while the leader rebuilds its index.
        head: Option<u64>,
    },
}

/// A consumer's hold on a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    duration: Duration,
    holder: HolderId,
    consumer: Option<Arc<ConsumerStats>>,
}

/// A relayed consumer's broker and handle, or a native consumer's key.
type HolderId = (Option<BrokerId>, u64);

impl Hold {
    /// For how long the consumer has held the message, to within a second. That includes the time
    /// in its prefetch buffer. A change of the queue's leader restarts the time.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// The consumer, once [`Client::identify_holders`](crate::Client::identify_holders) found it.
    #[must_use]
    pub fn consumer(&self) -> Option<&ConsumerStats> {
        self.consumer.as_deref()
    }
}

impl MessageState {
    pub(crate) fn of(offset: Offset, states: &MessageStates) -> MessageState {
        if let Some(run) = find(&states.held, offset, |run| run.range) {
            let duration = Duration::from_millis(run.held_ms);
            let holder = (run.relayed_by, run.consumer);
            return MessageState::Held(Hold { duration, holder, consumer: None });
        }
        if find(&states.scheduled, offset, |range| *range).is_some() {
            return MessageState::Scheduled;
        }
        if let Some(&(_, at_ms)) = find(&states.retries, offset, |(range, _)| *range) {
            return MessageState::Retry { at_ms };
        }
        match find(&states.blocked, offset, |(range, _)| *range) {
            Some((_, head)) => MessageState::Blocked { head: head.map(|head| head.0) },
            None => MessageState::Ready,
        }
    }
}

/// Gives each hold its row among the `consumers` of its queue.
pub(crate) fn identify(holds: Vec<&mut Hold>, consumers: Vec<ConsumerStats>) {
    let with_id = |row: ConsumerStats| {
        let id: HolderId = match row.key {
            Some(key) => (None, key),
            None => (Some(row.broker), row.handle?.0.into()),
        };
        Some((id, Arc::new(row)))
    };
    let by_id: HashMap<_, _> = consumers.into_iter().filter_map(with_id).collect();
    for hold in holds {
        hold.consumer = by_id.get(&hold.holder).cloned();
    }
}

fn find<T>(ascending: &[T], offset: Offset, range: impl Fn(&T) -> OffsetRange) -> Option<&T> {
    let at = ascending.partition_point(|entry| range(entry).end <= offset);
    ascending.get(at).filter(|entry| range(entry).first <= offset)
}
