//! Sends publish attempts to leaders: in batches to local shards, and individually to other
//! brokers.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};

use super::lane::Dispatch;
use super::ports::PeerPort;
use super::publisher::Publisher;
use crate::shard::input::{PublishOrigin, QueuePublish, ShardInput};
use crate::shard::mailbox::ShardPort;

/// Shards whose mailbox was full. Their publishes wait in the publisher, which withholds credit
/// meanwhile (backpressure).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Stalled {
    pub shards: Vec<usize>,
}

/// Connects one publisher to the queue leaders.
pub struct Dispatcher {
    me: BrokerId,
    shards: Arc<dyn ShardPort>,
    peers: Arc<dyn PeerPort>,
    origin: Arc<dyn PublishOrigin>,
    batches: Vec<Vec<QueuePublish>>,
    /// Connections found down during this call. Later publishes skip them, so that none overtakes
    /// an unsent one.
    down: Vec<BrokerIncarnation>,
}

impl Dispatcher {
    pub fn new(
        me: BrokerId,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        origin: Arc<dyn PublishOrigin>,
    ) -> Dispatcher {
        let batches = (0..shards.shards()).map(|_| Vec::new()).collect();
        Dispatcher { me, shards, peers, origin, batches, down: Vec::new() }
    }

    /// Sends all `dispatches` and reports those that could not be sent to `publisher`.
    /// `prepare` sees each one first.
    pub fn send(
        &mut self,
        now: Instant,
        dispatches: &mut Vec<Dispatch>,
        publisher: &mut Publisher,
        stalled: &mut Stalled,
        prepare: impl Fn(&mut QueuePublish),
    ) {
        self.down.clear();
        for dispatch in dispatches.drain(..) {
            let to = dispatch.to.incarnation;
            let mut publish = dispatch.into_publish(Arc::clone(&self.origin));
            prepare(&mut publish);
            if to.broker == self.me {
                self.batches[self.shards.shard_of(publish.queue)].push(publish);
            } else if self.down.contains(&to) {
                publisher.cancel_attempt(now, publish.token, true);
            } else if let Err(publish) = self.peers.forward(to, publish) {
                self.down.push(to);
                publisher.cancel_attempt(now, publish.token, true);
            }
        }
        self.send_batches(now, publisher, stalled);
    }

    fn send_batches(&mut self, now: Instant, publisher: &mut Publisher, stalled: &mut Stalled) {
        stalled.shards.clear();
        for (shard, batch) in self.batches.iter_mut().enumerate() {
            if batch.is_empty() {
                continue;
            }
            let input = ShardInput::Publish(std::mem::take(batch));
            let Err(input) = self.shards.try_send(shard, input) else { continue };
            stalled.shards.push(shard);
            if let ShardInput::Publish(batch) = *input {
                for publish in batch {
                    publisher.cancel_attempt(now, publish.token, false);
                }
            }
        }
    }
}

impl Dispatch {
    /// The attempt as a shard input, whose outcome is reported to `origin`.
    pub fn into_publish(self, origin: Arc<dyn PublishOrigin>) -> QueuePublish {
        QueuePublish {
            queue: self.queue,
            token: self.token,
            origin,
            producer: self.producer,
            previous: self.previous,
            chained: self.chained,
            first: self.first,
            resent: self.resent,
            age_ms: self.age_ms,
            may_be_rerouted: self.may_be_rerouted,
            exchange: self.exchange,
            routing_key: self.routing_key,
            messages: self.messages,
            created_at: self.created_at,
            sender: self.sender,
            ids: self.ids,
        }
    }
}
