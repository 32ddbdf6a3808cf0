//! Checks for queues whose consumers speak AMQP.
//!
//! An AMQP delivery has no offset or epoch, and an ack has no confirmation. An acked message may
//! therefore be delivered again. These checks remain:
//!
//! - every confirmed message is delivered and acked (G1);
//! - every delivery was published to this queue and not refused (G4);
//! - a repeated delivery is marked, and a sole consumer gets each producer's unmarked deliveries in
//!   order, unless a broker that was cut off may still have its previous subscription (G5);
//! - the queue stored exactly as many messages as were delivered, ignoring repeats (G7, G9).

use std::collections::BTreeMap;

use super::bits::Bits;
use super::{Checker, Consumers, MessageId, ProducerIndex, QueueIndex, Violation};

/// What the AMQP consumers of one queue received, by producer.
#[derive(Debug, Default)]
pub(super) struct AmqpDeliveries {
    by_producer: BTreeMap<u32, Received>,
    has_stale_subscription: bool,
}

#[derive(Debug, Default)]
struct Received {
    all: Bits,
    /// Messages that were delivered without the `redelivered` flag.
    unmarked: Bits,
    highest_unmarked: u64,
}

impl AmqpDeliveries {
    /// The number of different messages.
    pub fn distinct(&self) -> u64 {
        self.by_producer.values().map(|received| received.all.count()).sum()
    }

    pub fn contains(&self, message: MessageId) -> bool {
        self.by_producer
            .get(&message.producer)
            .is_some_and(|received| received.all.contains(message.number))
    }

    /// Records a delivery, and returns the kind and description of the rule that it breaks.
    fn record(
        &mut self,
        message: MessageId,
        redelivered: bool,
        consumers: Consumers,
    ) -> Option<(&'static str, String)> {
        let received = self.by_producer.entry(message.producer).or_default();
        let is_first = received.all.insert(message.number);
        if redelivered {
            return None;
        }
        // Several consumers may report their deliveries in another order than they were sent.
        let is_sole = consumers == Consumers::One;
        if !received.unmarked.insert(message.number) || (is_sole && !is_first) {
            let what = format!("{message} was delivered again without the redelivered flag");
            return Some(("not_marked_redelivered", what));
        }
        let highest = received.highest_unmarked;
        received.highest_unmarked = highest.max(message.number);
        (is_sole && !self.has_stale_subscription && highest > message.number).then(|| {
            ("delivered_out_of_order", format!("{message} was first delivered after #{highest}"))
        })
    }
}

impl Checker {
    /// An AMQP consumer received a message. The queue must have no native consumers.
    pub fn amqp_delivered(
        &mut self,
        queue: QueueIndex,
        message: Result<MessageId, String>,
        redelivered: bool,
    ) {
        self.deliveries += 1;
        self.amqp_deliveries += 1;
        self.redeliveries += u64::from(redelivered);
        let broken = match message {
            Err(what) => Some(("invented", what)),
            Ok(message) if !self.was_published_to(queue, message) => {
                Some(("invented", format!("{message} was not published to this queue")))
            }
            Ok(message) => {
                if self.producers[message.producer as usize].refused.contains(message.number) {
                    let queue = self.name(queue);
                    self.broken(Violation::RefusedButDelivered { queue, message });
                }
                let history = &mut self.queues[queue.0];
                history.amqp.record(message, redelivered, history.consumers)
            }
        };
        if let Some((kind, what)) = broken {
            self.broken(Violation::Amqp { kind, queue: self.name(queue), what });
        }
    }

    /// Sets whether a broker may still have the subscription of a closed connection. That is a
    /// second consumer, whose unwritten messages return unmarked behind later ones (G5).
    pub fn set_stale_amqp_subscription(&mut self, queue: QueueIndex, may_exist: bool) {
        self.queues[queue.0].amqp.has_stale_subscription = may_exist;
    }

    /// An AMQP consumer is about to ack a message, which may or may not take effect.
    pub fn amqp_acked(&mut self, queue: QueueIndex, message: MessageId) {
        let streams = &mut self.queues[queue.0].streams;
        if let Some(stream) = streams.get_mut(&ProducerIndex(message.producer)) {
            stream.perhaps_settled.insert(message.number);
        }
    }

    fn was_published_to(&self, queue: QueueIndex, message: MessageId) -> bool {
        self.producers.get(message.producer as usize).is_some_and(|producer| {
            producer.routes.contains(&queue) && (1..=producer.published).contains(&message.number)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{Counts, Outcome};
    use super::*;

    /// Confirms three messages, delivers and acks `(number, redelivered)` pairs, and lets the
    /// leader count `enqueued` messages. Returns the kinds of violation.
    fn judge(consumers: Consumers, deliveries: &[(u64, bool)], enqueued: u64) -> Vec<&'static str> {
        let mut checker = Checker::new(Duration::ZERO);
        let queue = checker.queue("orders", consumers);
        let producer = checker.producer(&[queue]);
        for _ in 0..3 {
            let message = checker.publish(producer);
            checker.published(message, Outcome::Done);
        }
        for &(number, redelivered) in deliveries {
            let message = MessageId { producer: producer.0, number };
            checker.amqp_delivered(queue, Ok(message), redelivered);
            checker.amqp_acked(queue, message);
        }
        let counts = Counts { enqueued, settled: enqueued, ..Counts::default() };
        checker.finish(&[(queue, counts)]).violations.into_keys().collect()
    }

    #[test]
    fn acked_message_may_return_with_the_redelivered_flag() {
        let deliveries = [(1, false), (2, false), (1, true), (3, true)];
        assert!(judge(Consumers::One, &deliveries, 3).is_empty());
    }

    #[test]
    fn confirmed_message_that_never_arrives_is_lost() {
        assert_eq!(judge(Consumers::One, &[(1, false), (3, false)], 2), ["lost"]);
    }

    #[test]
    fn message_stored_twice_shows_in_the_counts_even_if_marked() {
        let deliveries = [(1, false), (2, false), (3, false), (3, true)];
        assert_eq!(judge(Consumers::One, &deliveries, 4), ["counts_differ"]);
    }

    #[test]
    fn repeat_without_the_flag_is_a_violation() {
        let twice = [(1, false), (2, false), (3, false), (3, false)];
        assert_eq!(judge(Consumers::Several, &twice, 3), ["not_marked_redelivered"]);
        let marked_first = [(1, false), (2, false), (3, true), (3, false)];
        assert_eq!(judge(Consumers::One, &marked_first, 3), ["not_marked_redelivered"]);
        assert!(judge(Consumers::Several, &marked_first, 3).is_empty());
    }

    #[test]
    fn order_is_checked_only_for_a_sole_consumer() {
        let deliveries = [(2, false), (1, false), (3, false)];
        assert_eq!(judge(Consumers::One, &deliveries, 3), ["delivered_out_of_order"]);
        assert!(judge(Consumers::Several, &deliveries, 3).is_empty());
    }

    #[test]
    fn stale_subscription_excuses_the_order_but_no_unmarked_repeat() {
        let mut deliveries = AmqpDeliveries::default();
        let mut deliver = |number, has_stale_subscription| {
            deliveries.has_stale_subscription = has_stale_subscription;
            let message = MessageId { producer: 0, number };
            deliveries.record(message, false, Consumers::One).map(|(kind, _)| kind)
        };
        assert_eq!([deliver(3, true), deliver(1, true)], [None, None]);
        assert_eq!(deliver(1, true), Some("not_marked_redelivered"));
        assert_eq!(deliver(2, false), Some("delivered_out_of_order"));
    }

    #[test]
    fn unpublished_message_is_invented() {
        let deliveries = [(1, false), (2, false), (3, false), (4, false)];
        assert_eq!(judge(Consumers::One, &deliveries, 3), ["invented"]);
    }
}
