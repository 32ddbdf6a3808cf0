//! Steps: an ack and the messages that it publishes, which the queue commits as one record.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use crate::Message;

/// An ack that publishes messages. Either the delivery is acked and each message reaches its queues
/// exactly once, or neither happens. Return it from the handler of
/// [`Worker::run_steps`](crate::Worker::run_steps), or pass it to
/// [`Delivery::finish`](crate::Delivery::finish).
///
/// ```
/// use bellwether_client::{Delivery, Step};
///
/// let step = Step::ack()
///     .publish_to_queue("invoices", "12.40 EUR")
///     .publish("audit", "order.priced", "order 17");
///
/// let (order, outcome) = Delivery::mock("42 apples");
/// drop(order.finish(step));
/// assert_eq!(outcome.published()[0].routing_key(), "invoices");
/// ```
///
/// The messages keep their order at each queue. A step has at most 1,024 messages, with 16 MiB in
/// total. An invalid name is reported when the step is sent, like the broker's refusals.
#[derive(Clone, Debug)]
#[must_use = "a step does nothing until it is returned to a worker or passed to `Delivery::finish`"]
pub struct Step {
    /// Each has its exchange and its routing key.
    pub(super) messages: Vec<Message>,
    pub(super) is_mandatory: bool,
    /// The first invalid name.
    pub(super) invalid: Option<Box<ErrorBody>>,
}

impl Step {
    /// A step that acks its delivery, and publishes nothing so far.
    pub fn ack() -> Step {
        Step { messages: Vec::new(), is_mandatory: true, invalid: None }
    }

    /// Adds a message for a queue or a stream. That may be the delivery's own queue.
    pub fn publish_to_queue(self, queue: impl AsRef<str>, message: impl Into<Message>) -> Step {
        self.publish("", queue, message)
    }

    /// Adds a message for an exchange. This replaces the message's own exchange and routing key.
    pub fn publish(
        mut self,
        exchange: impl AsRef<str>,
        routing_key: impl AsRef<str>,
        message: impl Into<Message>,
    ) -> Step {
        match (ExchangeName::new(exchange), RoutingKey::new(routing_key)) {
            (Ok(exchange), Ok(key)) => self.messages.push(addressed(message.into(), exchange, key)),
            (Err(error), _) | (_, Err(error)) => {
                let error = ErrorBody::not_done(ErrorCode::InvalidName, error.to_string());
                self.invalid.get_or_insert(Box::new(error));
            }
        }
        self
    }

    /// Drops the messages that match no binding. By default, such a message fails the step.
    pub fn allow_unroutable(mut self) -> Step {
        self.is_mandatory = false;
        self
    }
}

fn addressed(mut message: Message, exchange: ExchangeName, key: RoutingKey) -> Message {
    #[cfg(feature = "opentelemetry")]
    if let Some(span) = crate::spans::of_send(&exchange, &key, &message) {
        let bytes_max = bellwether_protocol::message::MESSAGE_BYTES_MAX;
        crate::spans::propagate(&span, &mut message, bytes_max);
    }
    message.exchange = Some(exchange);
    message.routing_key = Some(key);
    message
}
