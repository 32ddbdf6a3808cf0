//! Checks each delivery: the message was published to this queue, has kept its offset, and was not
//! already settled.

use super::locations::Observation;
use super::stream::{Place, Swapped};
use super::{
    Checker, Consumers, Delivered, MessageId, ProducerIndex, QueueIndex, Recipient, RemovalPolicy,
    Violation,
};

impl Checker {
    /// Records a delivery to a native consumer.
    pub fn delivered(&mut self, delivered: &Delivered) {
        self.deliveries += 1;
        self.redeliveries += u64::from(delivered.redelivered);
        let queue = delivered.queue;
        self.saw_epoch(queue, delivered.epoch, delivered.at);
        let message = match self.known(delivered) {
            Ok(message) => message,
            Err(violation) => return self.broken(violation),
        };
        let has_timed_out = self.timed_out_in_transit(delivered);
        if let Recipient::Exact(attachment) = delivered.to {
            self.held(attachment, message, delivered, has_timed_out);
            self.check_requeue_order(attachment, message, delivered);
        }
        if self.producers[message.producer as usize].refused.contains(message.number) {
            self.broken(Violation::RefusedButDelivered { queue: self.name(queue), message });
        }
        if has_timed_out {
            return self.check_flags(message, delivered);
        }
        if self.exchanges_messages(queue) {
            return self.delivered_movable(message, delivered);
        }
        self.check_flags(message, delivered);
        let place = self.stream(queue, message).map(|stream| stream.place(message.number));
        match place.unwrap_or(Place::NotDelivered) {
            Place::NotDelivered => self.delivered_first(message, delivered),
            Place::At(before) => self.delivered_again(message, Some(before), delivered),
            Place::Forgotten => {
                // An offset that was never delivered from cannot be the message's earlier one.
                let is_new = !self.queues[queue.0].offsets.contains(delivered.offset);
                let before = if is_new { None } else { Some(delivered.offset) };
                self.delivered_again(message, before, delivered);
            }
        }
    }

    /// Records that this consumer of the bundled client has an ack timeout.
    pub fn has_ack_timeout(&mut self, queue: QueueIndex, client: u32) {
        self.queues[queue.0].timed_clients.push(client);
    }

    /// Whether the delivery's ack timeout passed before its consumer read it, and the message has
    /// reached another consumer since. The requeue counts prove that the leader made it first, so it
    /// neither takes the message from its holder (G6) nor undoes a settle (G3).
    fn timed_out_in_transit(&mut self, delivered: &Delivered) -> bool {
        let history = &mut self.queues[delivered.queue.0];
        history.requeue_counts.is_overtaken(delivered.offset, delivered.epoch, delivered.returns)
            && match delivered.to {
                Recipient::Client(client) => history.timed_clients.contains(&client),
                Recipient::Exact(by) => history.holds.is_next_delivery_overdue(by, delivered.at),
            }
    }

    fn known(&self, delivered: &Delivered) -> Result<MessageId, Violation> {
        let (queue, offset) = (self.name(delivered.queue), delivered.offset);
        let invented = |what| Violation::Invented { queue: queue.clone(), offset, what };
        let message = delivered.message.clone().map_err(invented)?;
        let Some(producer) = self.producers.get(message.producer as usize) else {
            return Err(invented(format!("{message} of a producer that does not exist")));
        };
        let is_earlier_incarnation =
            |route: &QueueIndex| *route < delivered.queue && self.queues[route.0].name == queue;
        if !self.reached(&producer.routes).contains(&delivered.queue) {
            if producer.routes.iter().any(is_earlier_incarnation) {
                let what = format!(
                    "offset {offset} holds {message}, which was published to the deleted queue"
                );
                return Err(Violation::CameBack { queue, what });
            }
            return Err(invented(format!("{message}, which was not published to this queue")));
        }
        if message.number == 0 || message.number > producer.published {
            let what = format!("{message}, but only {} were published", producer.published);
            return Err(invented(what));
        }
        Ok(message)
    }

    pub(super) fn was_delivered(&self, queue: QueueIndex, message: MessageId) -> bool {
        if self.exchanges_messages(queue) {
            return self.is_known(message);
        }
        if self.queues[queue.0].amqp.contains(message) {
            return true;
        }
        let stream = self.stream(queue, message);
        stream.is_some_and(|stream| stream.place(message.number) != Place::NotDelivered)
    }

    /// Checks a delivery from a queue with dead letters or moves, where order is unspecified.
    fn delivered_movable(&mut self, message: MessageId, delivered: &Delivered) {
        let (queue, offset) = (delivered.queue, delivered.offset);
        match self.observe_delivery(message, queue, offset, delivered.at) {
            Observation::New | Observation::First | Observation::Late => {}
            Observation::Again => self.delivered_again(message, Some(offset), delivered),
            Observation::Elsewhere(other) => {
                let queues = [other, queue].map(|queue| self.name(queue));
                self.broken(Violation::InTwoQueues { message, queues });
            }
        }
    }

    fn delivered_first(&mut self, message: MessageId, delivered: &Delivered) {
        let history = &mut self.queues[delivered.queue.0];
        let offset = delivered.offset;
        let taken = !history.offsets.insert(offset);
        let stream = history.streams.get_mut(&ProducerIndex(message.producer));
        let swapped = stream.map(|stream| stream.keep(message.number, offset)).unwrap_or_default();
        let behind = history.last_first_delivery.filter(|&last| last > offset);
        let in_order = history.consumers == Consumers::One && !delivered.redelivered;
        if in_order {
            history.last_first_delivery = history.last_first_delivery.max(Some(offset));
        }
        self.reordered(delivered.queue, message.producer, swapped);
        if taken {
            self.broken(Violation::OffsetTakenTwice {
                queue: self.name(delivered.queue),
                message,
                offset,
            });
        }
        if let (true, Some(after)) = (in_order, behind) {
            let queue = self.name(delivered.queue);
            self.broken(Violation::DeliveredOutOfOrder { queue, message, offset, after });
        }
    }

    /// Checks a redelivery. `before` is the offset of the first delivery, or `None` if that was
    /// another offset which the checker has since forgotten.
    fn delivered_again(&mut self, message: MessageId, before: Option<u64>, delivered: &Delivered) {
        let queue = self.name(delivered.queue);
        let once = self.queues[delivered.queue.0].removal_policy == RemovalPolicy::Exclusive;
        if once || before != Some(delivered.offset) {
            let offsets = (before, delivered.offset);
            return self.broken(Violation::Duplicated { queue, message, offsets });
        }
        if self.queues[delivered.queue.0].consumers == Consumers::One && !delivered.redelivered {
            let offset = delivered.offset;
            self.broken(Violation::NotMarkedRedelivered { queue: queue.clone(), message, offset });
        }
        let settled = self
            .stream(delivered.queue, message)
            .is_some_and(|stream| stream.settled.contains(message.number));
        if !settled {
            return;
        }
        let recent = self.queues[delivered.queue.0]
            .recently_settled
            .iter()
            .rev()
            .find(|recent| recent.message == message);
        let settled_in_epoch = recent.map_or(0, |recent| recent.epoch);
        // A deposed leader may deliver until its lease expires, so this delivery may have been in
        // flight.
        let in_flight = recent.is_some_and(|recent| {
            delivered.epoch < recent.epoch && delivered.at <= recent.at + self.stale_for
        });
        if !in_flight {
            let delivered_in_epoch = delivered.epoch;
            self.broken(Violation::Resurrected {
                queue,
                message,
                settled_in_epoch,
                delivered_in_epoch,
            });
        }
    }

    pub(super) fn reordered(&mut self, queue: QueueIndex, producer: u32, swapped: Vec<Swapped>) {
        let of = |number| MessageId { producer, number };
        for Swapped { earlier, later } in swapped {
            self.broken(Violation::Reordered {
                queue: self.name(queue),
                earlier: of(earlier.0),
                later: of(later.0),
                offsets: (earlier.1, later.1),
            });
        }
    }
}
