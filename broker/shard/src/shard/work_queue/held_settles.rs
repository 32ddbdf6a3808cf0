//! Settles and detaches that wait while a leadership move or a delete is undecided.
//!
//! Beyond `HELD_SETTLES_MAX`, the consumer is closed and claims its messages again. Refusing one
//! settle would not work, because settle confirms are cumulative.

use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::QueueName;

use super::auto_delete::UsageTracker;
use super::consumers::Consumers;
use crate::shard::input::{ConsumerKey, ConsumerSettle};

const HELD_SETTLES_MAX: usize = 4096;

/// A consumer request held during a leadership move or delete.
pub(super) enum HeldSettle {
    Settle(ConsumerSettle),
    Detach(ConsumerKey),
}

/// The error for a settle that was not applied because the leadership moved. The consumer can claim
/// and settle the messages at the new leader.
pub(super) fn handover_error(queue: &QueueName) -> ErrorBody {
    let text = format!("queue {queue} is being handed over or deleted");
    ErrorBody::not_done(ErrorCode::NotLeader, text)
}

/// The held requests, in order of arrival.
#[derive(Default)]
pub(super) struct HeldSettles(Vec<HeldSettle>);

impl HeldSettles {
    /// Holds a settle until the leadership is decided. If too many are held, closes the consumer.
    pub fn hold(
        &mut self,
        consumers: &mut Consumers,
        usage: &mut UsageTracker,
        now: Instant,
        settle: ConsumerSettle,
        queue: &QueueName,
    ) {
        if !consumers.is_staying(settle.consumer) {
            return;
        }
        if self.0.len() < HELD_SETTLES_MAX {
            return self.0.push(HeldSettle::Settle(settle));
        }
        consumers.close(settle.consumer, handover_error(queue));
        usage.consumers_redirected(now);
        self.hold_detach(consumers, settle.consumer);
    }

    /// Holds a detach behind the consumer's held settles, at most once per consumer.
    pub fn hold_detach(&mut self, consumers: &mut Consumers, key: ConsumerKey) {
        if consumers.mark_detaching(key) {
            self.0.push(HeldSettle::Detach(key));
        }
    }

    pub fn has_settles(&self) -> bool {
        self.0.iter().any(|held| matches!(held, HeldSettle::Settle(_)))
    }

    pub fn take(&mut self) -> Vec<HeldSettle> {
        std::mem::take(&mut self.0)
    }

    /// Fails the settles. Keeps the detaches: if the leadership stays here, the messages of those
    /// consumers must still be requeued.
    pub fn refuse(&mut self, consumers: &Consumers, queue: &QueueName) {
        self.0.retain(|held| {
            let HeldSettle::Settle(settle) = held else { return true };
            consumers.fail_settle((settle.consumer, settle.number), handover_error(queue));
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use bellwether_protocol::client::{ConsumerAttached, DeliveredRun, Settlement};
    use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};

    use super::*;
    use crate::shard::input::{ConsumerSink, Lease};

    /// Counts how often it was closed.
    #[derive(Default)]
    struct Sink {
        closed: AtomicU32,
    }

    impl ConsumerSink for Sink {
        fn attached(&self, _attached: ConsumerAttached) {}
        fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
            true
        }
        fn settled(&self, up_to: u64) {
            panic!("held settles up to {up_to} should not be confirmed");
        }
        fn settle_failed(&self, number: u64, _error: ErrorBody) {
            panic!("settle {number} failed alone; the consumer should be closed instead");
        }
        fn closed(&self, error: ErrorBody) {
            assert_eq!(error.code, ErrorCode::NotLeader);
            self.closed.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn settle(key: u64, number: u64) -> ConsumerSettle {
        ConsumerSettle {
            queue: QueueId(uuid::Uuid::from_u128(1)),
            consumer: ConsumerKey(key),
            number,
            epoch: Epoch(1),
            settlement: Settlement::Ack,
            ranges: vec![OffsetRange::new(Offset(number), Offset(number + 1))],
            to: None,
            revocations_seen: None,
            step: None,
            annotations: None,
            retry_after_ms: None,
            cause: Default::default(),
        }
    }

    /// More settles arrive during a pending handover than the leader can hold. Confirmations are
    /// cumulative, so if the handover were abandoned, confirming a later settle would also confirm
    /// one that was merely rejected (guarantee G3).
    #[test]
    fn consumer_is_closed_when_its_settles_exceed_the_hold_limit() {
        let queue = QueueName::new("orders").unwrap();
        let now = Instant::now();
        let (mut held, mut consumers) = (HeldSettles::default(), Consumers::default());
        let mut usage = UsageTracker::new(now);
        let sinks: [Arc<Sink>; 2] = Default::default();
        for (key, sink) in (0..).zip(&sinks) {
            let sink = Arc::clone(sink) as Arc<dyn ConsumerSink>;
            consumers.insert_for_test(ConsumerKey(key), sink);
        }
        for number in 0..HELD_SETTLES_MAX as u64 {
            held.hold(&mut consumers, &mut usage, now, settle(0, number), &queue);
        }
        held.hold_detach(&mut consumers, ConsumerKey(0));
        for number in 0..3 {
            held.hold(&mut consumers, &mut usage, now, settle(1, number), &queue);
        }
        held.hold_detach(&mut consumers, ConsumerKey(1));
        let closed = sinks.each_ref().map(|sink| sink.closed.load(Ordering::Relaxed));
        assert_eq!(closed, [0, 1]);
        let detached = |held: &HeldSettle| match held {
            HeldSettle::Detach(key) => Some(key.0),
            HeldSettle::Settle(settle) => {
                assert_eq!(settle.consumer.0, 0);
                None
            }
        };
        let detached: Vec<u64> = held.0.iter().filter_map(detached).collect();
        assert_eq!((held.0.len(), detached), (HELD_SETTLES_MAX + 2, vec![0, 1]));
    }
}
