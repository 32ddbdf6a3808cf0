//! Whether a queue that counts no messages is empty.
//!
//! RabbitMQ answers a passive declare with 0 messages and 0 consumers if a quorum queue's leader
//! is silent for 250 ms. A `basic.get` is an entry in that queue's log, so its answer has a majority
//! behind it, and it waits or fails without one.

use bellwether_amqp::{Method, ReplyCode};

use super::{AmqpError, Connection, Delivery, Event};

/// What a `basic.get` has found.
#[derive(Debug)]
pub enum Emptiness {
    /// The queue has no ready message.
    Empty,
    /// The queue's first message, which is now unacked on the channel.
    NotEmpty(Delivery),
    /// A quorum queue with a single active consumer refuses the request, and closes the channel.
    Unknown,
}

impl Connection {
    /// Checks a count of 0. The channel must have no consumer, and the queue must not be a stream.
    pub async fn check_empty(&mut self, queue: &str) -> Result<Emptiness, AmqpError> {
        if !self.server.is_rabbitmq() {
            return Ok(Emptiness::Empty);
        }
        self.open_channel().await?;
        self.send(&Method::BasicGet { queue: queue.to_owned(), no_ack: false });
        match self.reply_or_delivery().await {
            Ok(Event::Method(Method::BasicGetEmpty)) => Ok(Emptiness::Empty),
            Ok(Event::Method(other)) => Err(AmqpError::unexpected(&other)),
            Ok(Event::Delivery(delivery)) => Ok(Emptiness::NotEmpty(delivery)),
            Err(error) if error.is_refusal(ReplyCode::ResourceLocked) => Ok(Emptiness::Unknown),
            Err(error) => Err(error),
        }
    }
}
