//! A subscription's consumer of a queue or stream. The relay keeps it attached across failovers.

use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{
    Exception, check_not_reading, consumer_priority, consumer_timeout_ms, read_terms,
};
use bellwether_cluster::relay::{self, SubscribeOptions};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;
use bellwether_stomp::{AckMode, ConsumerOptions};

use super::Operation;
use bellwether_frontends_common::consuming::Uses;
use bellwether_frontends_common::errors::precondition;
use bellwether_frontends_common::topology::Client;

/// The prefetch that the leader applies with `ack:auto`, where the broker acks for the client.
const AUTO_ACK_PREFETCH: u32 = 4_096;

pub(super) struct Consumer {
    pub relayed: relay::Subscription,
    pub queue: QueueId,
    pub name: QueueName,
    pub prefetch: Option<u32>,
    pub priority: i16,
    /// Its `x-consumer-timeout`, which replaces the queue's.
    own_timeout_ms: Option<u64>,
}

impl Consumer {
    pub async fn attach(
        client: &Client,
        (queue, name): (QueueId, QueueName),
        ConsumerOptions { ack, prefetch, arguments }: &ConsumerOptions,
        waker: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Consumer, Exception> {
        let (priority, own_timeout_ms) =
            (consumer_priority(arguments)?, consumer_timeout_ms(arguments)?);
        let options = SubscribeOptions {
            prefetch: prefetch.unwrap_or(if *ack == AckMode::Auto {
                AUTO_ACK_PREFETCH
            } else {
                u32::MAX
            }),
            priority,
            exclusive: false,
            pulls: false,
            uses_credit: false,
            link: None,
        };
        let stream = read_terms(arguments, rand::random()).map(Box::new);
        let uses = Uses {
            stream,
            queue: check_not_reading(arguments),
            holds_messages: *ack != AckMode::Auto,
        };
        let relayed = client.attach((queue, &name), (options, uses), waker).await?;
        Ok(Consumer { relayed, queue, name, prefetch: *prefetch, priority, own_timeout_ms })
    }

    /// Fails if the client has held a message for longer than the consumer timeout.
    pub fn check_timeout(&self, held: Duration, client: &Client) -> Result<(), Exception> {
        client.check_consumer_timeout((self.queue, &self.name), self.own_timeout_ms, held)
    }

    /// Completes when the settles that follow this call are committed.
    pub fn next_commit(&self) -> Operation {
        let (relayed, losses) = (self.relayed.clone(), self.relayed.settle_losses());
        Box::pin(async move {
            relayed.flush().await;
            check_settles(&relayed, losses)
        })
    }

    /// Commits the settles, requeues what the client holds, and deletes a queue that ends with it.
    pub fn close(self, client: Client) -> Operation {
        let losses = self.relayed.settle_losses();
        Box::pin(async move {
            self.relayed.close().await;
            client.delete_with_consumer(self.queue).await;
            if self.relayed.has_pending_settles() {
                return Err(settles_in_doubt());
            }
            check_settles(&self.relayed, losses)
        })
    }
}

/// Fails if a message that was acked or rejected may be delivered again (G3, G11).
fn check_settles(relayed: &relay::Subscription, losses_before: u64) -> Result<(), Exception> {
    let is_deleted = relayed.ended().is_some_and(|why| why.code == ErrorCode::NoSuchQueue);
    match relayed.settle_losses() > losses_before && !is_deleted {
        true => Err(settles_in_doubt()),
        false => Ok(()),
    }
}

fn settles_in_doubt() -> Exception {
    precondition("a failover interrupted an ack, so its message may be delivered again")
}
