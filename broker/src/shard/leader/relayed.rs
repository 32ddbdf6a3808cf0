//! Relayed consumers, which a broker attaches on behalf of its AMQP clients. Their flow control
//! changes while they are attached, and they may be exclusive or cancelled.
//!
//! A *passive* consumer is a relayed one that pulls or is cancelled. It holds and settles messages,
//! but does not count as a consumer of the queue.

use bellwether_protocol::client::{ConsumerTerms, Flow};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use tokio::sync::oneshot;

use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};

/// The state that only a relayed consumer has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Relayed {
    flow: Flow,
    pulls: bool,
    exclusive: bool,
    /// Bytes of message blocks sent on this attachment.
    bytes_sent: u64,
}

impl Relayed {
    pub fn new(flow: Flow, terms: ConsumerTerms, exclusive: bool) -> Relayed {
        Relayed { flow, pulls: terms.pulls, exclusive, bytes_sent: 0 }
    }

    pub fn is_passive(&self) -> bool {
        self.pulls || self.flow.cancelled
    }

    pub fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    /// The prefetch to enforce, which is 0 once the consumer is cancelled.
    pub fn prefetch(&self) -> u32 {
        if self.flow.cancelled { 0 } else { self.flow.prefetch }
    }

    /// The unused part of the byte window.
    pub fn bytes_left(&self) -> u64 {
        self.flow.bytes_total.saturating_sub(self.bytes_sent)
    }

    pub fn add_sent(&mut self, bytes: u64) {
        self.bytes_sent += bytes;
    }

    /// Applies new limits. A cancellation cannot be undone.
    pub fn regulate(&mut self, flow: Flow) {
        self.flow = Flow { cancelled: flow.cancelled || self.flow.cancelled, ..flow };
    }
}

/// Counts a queue's consumers, except passive ones, and enforces exclusivity among them.
#[derive(Debug, Default)]
pub(crate) struct ActiveConsumers {
    count: u32,
    exclusive: Option<ConsumerKey>,
}

impl ActiveConsumers {
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Refuses a consumer that conflicts with exclusivity. `relayed` is `None` for a native one.
    pub fn admit(&self, relayed: Option<&Relayed>) -> Result<(), ErrorBody> {
        let text = match relayed {
            Some(relayed) if relayed.is_passive() => return Ok(()),
            _ if self.exclusive.is_some() => {
                "the queue has an exclusive consumer; try again after it has left"
            }
            Some(relayed) if relayed.exclusive && self.count > 0 => {
                "the queue has consumers, and an exclusive consumer must be its only one"
            }
            Some(_) | None => return Ok(()),
        };
        Err(ErrorBody::not_done(ErrorCode::InUse, text))
    }

    /// Counts a consumer, unless it is passive.
    pub fn add(&mut self, key: ConsumerKey, relayed: Option<&Relayed>) {
        if relayed.is_some_and(Relayed::is_passive) {
            return;
        }
        self.count += 1;
        if relayed.is_some_and(|relayed| relayed.exclusive) {
            self.exclusive = Some(key);
        }
    }

    /// Stops counting a consumer. Returns whether it was counted.
    pub fn remove(&mut self, key: ConsumerKey, relayed: Option<&Relayed>) -> bool {
        if relayed.is_some_and(Relayed::is_passive) {
            return false;
        }
        self.count -= 1;
        self.exclusive.take_if(|exclusive| *exclusive == key);
        true
    }
}

impl LocalQueue {
    /// Changes a relayed consumer's flow control. This appends nothing, so it need not wait for a
    /// leadership move or a delete to be decided.
    pub(crate) fn regulate(
        &mut self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        flow: Flow,
        reply: oneshot::Sender<Result<(), ErrorBody>>,
    ) {
        let Some(leader) = self.leader.as_deref_mut() else {
            return send_reply(reply, Err(self.not_leader(ctx)));
        };
        let Some(relayed) = leader.consumers.get_mut(&key).and_then(|one| one.relayed.as_mut())
        else {
            let held = leader.held_attaches.iter_mut().find(|(attach, _)| attach.consumer == key);
            let applied = held.and_then(|(_, held)| held.as_mut()).map(|held| held.regulate(flow));
            return send_reply(reply, applied.ok_or_else(not_relayed_error));
        };
        let before = *relayed;
        relayed.regulate(flow);
        let after = *relayed;
        if after.is_passive() && leader.active.remove(key, Some(&before)) {
            leader.usage.relayed_consumer_left(ctx.now);
        }
        if after.prefetch() < before.prefetch() {
            self.recall_unsent(key);
        }
        self.apply_relayed_limits(key, &after);
        send_reply(reply, Ok(()));
        self.send_pending(ctx, key);
    }

    /// Detaches a relayed consumer whose client received only `delivered`. The other messages become
    /// ready in the same step, so they cannot overtake the requeued ones (guarantee G5).
    pub(crate) fn close_relayed(
        &mut self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        delivered: &[OffsetRange],
    ) {
        // Otherwise the detach is held, behind settles that still need their messages.
        let is_decided = self.leader.as_ref().is_some_and(|leader| !leader.deleting)
            && self.replica.leader_epoch().is_some();
        if is_decided {
            self.recall_unsent(key);
            self.machine.recall_except(key.0, delivered);
        }
        self.detach(ctx, key);
    }

    /// Passes a relayed consumer's prefetch and role to the state machine.
    pub(super) fn apply_relayed_limits(&mut self, key: ConsumerKey, relayed: &Relayed) {
        self.machine.set_prefetch(key.0, relayed.prefetch());
        self.machine.deal_singly(key.0);
        if relayed.is_passive() {
            self.machine.make_passive(key.0);
        }
    }

    /// Makes the messages that were assigned to a consumer but not sent ready again. They were
    /// never delivered, so this is no requeue.
    pub(super) fn recall_unsent(&mut self, key: ConsumerKey) {
        let consumer = self.leader.as_mut().and_then(|leader| leader.consumers.get_mut(&key));
        if let Some(consumer) = consumer {
            let unsent = [consumer.sink.take_unwritten(), consumer.take_unsent()].concat();
            match consumer.relayed {
                // AMQP applications discard a failed message that has the mark, so it must be true.
                Some(_) => self.machine.recall(key.0, &unsent),
                None => self.machine.recall_in_order(key.0, &unsent),
            }
        }
    }
}

/// The error for a request that names a consumer that is not attached through a relay.
pub(crate) fn not_relayed_error() -> ErrorBody {
    let text = "the consumer is not attached through a relay; attach it again";
    ErrorBody::not_done(ErrorCode::NoSuchConsumer, text)
}
