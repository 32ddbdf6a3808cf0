//! Attaching a client's consumer to a queue, and deleting the queues that end with their consumer.

use std::sync::Arc;
use std::time::Duration;

use bellwether_admission::Reads;
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::relay::{SubscribeOptions, Subscription};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;
use bellwether_protocol::partitions::{GroupMember, next_rank};
use bellwether_protocol::stream::ReadTerms;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::ShardInput;

use super::errors::{exception, precondition, refused};
use super::topology::Client;

/// How a consumer would use a stream, and whether it can use another queue.
pub struct Uses {
    pub stream: Result<Box<ReadTerms>, Exception>,
    pub queue: Result<(), Exception>,
    /// Whether messages are pushed to it and wait for its acks, so that `prefetch-max` applies.
    pub holds_messages: bool,
}

impl Uses {
    pub fn prefetch_max(&self, client: &Client) -> u32 {
        if self.holds_messages { client.admission.prefetch_max() } else { u32::MAX }
    }
}

impl Client {
    /// Opens a reply queue on this broker. The caller must attach to it.
    pub async fn open_reply_queue(&self) -> Result<QueueId, Exception> {
        self.replies_since.get_or_init(|| self.service.catalog.incarnation());
        let queue = self.service.topology.new_reply_queue_id(&self.host).await;
        let shards = &self.service.shards;
        shards.send(shards.shard_of(queue), ShardInput::OpenReplyQueue { queue }).await;
        Ok(queue)
    }

    /// Admits a consumer and attaches it. No other function lets a client receive messages.
    pub async fn attach(
        &self,
        (queue, name): (QueueId, &QueueName),
        (mut options, uses): (SubscribeOptions, Uses),
        waker: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Subscription, Exception> {
        if !QueueKind::of(queue).is_reply() {
            self.admission.consume_queue(name).map_err(refused)?;
            self.admission.use_queue(queue, name).map_err(refused)?;
        }
        options.prefetch = options.prefetch.min(uses.prefetch_max(self));
        let mut read = match QueueKind::of(queue) {
            QueueKind::Stream => Some(uses.stream?),
            QueueKind::Durable | QueueKind::Ephemeral => uses.queue.map(|()| None)?,
            QueueKind::Reply => None,
        };
        // A link ends when it is refused, so it keeps its partition.
        if let Some(terms) = &mut read
            && terms.cursor.is_some()
            && options.link.is_none()
        {
            let rank = (self.rank, next_rank());
            terms.member.get_or_insert(GroupMember { rank, chooses_offset: false });
        }
        let gate = self.admission.delivery_gate(|| Reads::of_queue(name).into_check(), &waker);
        // Each pull is admitted by itself, and a reply queue needs no permission.
        let gate = gate.filter(|_| !options.pulls && !QueueKind::of(queue).is_reply());
        let relay = &self.service.relay;
        let budget = Arc::clone(&self.inbox_budget);
        match relay.subscribe_or_read(&self.host, queue, (options, read), budget, waker).await {
            Ok(subscription) => {
                if let Some(gate) = gate {
                    subscription.set_gate(gate);
                }
                Ok(subscription)
            }
            Err(error) if QueueKind::of(queue).is_reply() => {
                self.delete_with_consumer(queue).await;
                Err(exception(error))
            }
            Err(error) if error.code == ErrorCode::InUse => {
                let text = format!("queue '{name}' in vhost '{}' in exclusive use", self.host);
                Err(Exception::new(ReplyCode::AccessRefused, text))
            }
            Err(error) => Err(self.queue_exception(name, error)),
        }
    }

    /// Fails if a message was `held` for longer than the consumer's own timeout, or else the queue's.
    pub fn check_consumer_timeout(
        &self,
        (queue, name): (QueueId, &QueueName),
        own_timeout_ms: Option<u64>,
        held: Duration,
    ) -> Result<(), Exception> {
        let of_queue = || self.service.catalog.effective_queue(queue)?.behavior.consumer_timeout_ms;
        match own_timeout_ms.or_else(of_queue) {
            Some(ms @ 1..) if held > Duration::from_millis(ms) => Err(precondition(format!(
                "a message of queue '{name}' was not acknowledged within {ms} ms (consumer-timeout)"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Deletes a reply queue, or an auto-delete queue that has no other consumer. A broker that is
    /// stopping leaves the latter to its leader, because the client will reconnect.
    pub async fn delete_with_consumer(&self, queue: QueueId) {
        let service = &self.service;
        if QueueKind::of(queue).is_reply() {
            let end = ShardInput::EndReplyQueues { queues: vec![queue] };
            service.shards.send(service.shards.shard_of(queue), end).await;
        } else if !service.is_closing_connections() {
            self.auto_delete(queue).await;
        }
    }
}
