//! Deliveries to a channel's consumers, and the acks, nacks and rejects that settle them.

use std::ops::{Bound, Range};

use bellwether_amqp::{Exception, Method, encode_content, encode_deliver, message};
use bellwether_cluster::relay::Taken;
use bellwether_protocol::client::{DeliveredRun, RequeueCause, Settlement};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::sent_key;
use bellwether_shard::names::QueueKind;
use bytes::BytesMut;

use super::consumers::{Consumer, Outcome, Role};
use super::unacked::{Run, Slot};
use super::{Channel, Completion};
use crate::connection::Context;
use bellwether_frontends_common::errors::refused;
use bellwether_frontends_common::outbound::ChannelId;

/// Messages that one consumer is sent before the next one has its turn.
const RUN_MESSAGES_MAX: u32 = 256;

impl Channel {
    /// Writes waiting messages, round-robin among the consumers, while the output has capacity.
    pub(super) fn deliver(&mut self, cx: &mut Context) {
        let mut idle = 0;
        while cx.delivers && !self.close_requested && idle < self.consumers.by_slot.len() {
            if cx.is_output_full() {
                return cx.wake_when_drained(self.id);
            }
            let all = &self.consumers.by_slot;
            let after = all.range((Bound::Excluded(self.consumers.cursor), Bound::Unbounded));
            let Some((&slot, _)) = after.chain(all).next() else { return };
            self.consumers.cursor = slot;
            idle = if self.deliver_run(slot, RUN_MESSAGES_MAX, cx) { 0 } else { idle + 1 };
            // The reply to a `queue.delete` precedes the cancel that it causes, as in RabbitMQ.
            if idle > 0 && self.wait.is_none() {
                self.notify_if_ended(slot, cx);
            }
        }
    }

    /// Writes one run of a consumer's messages. Returns whether there was one.
    pub(super) fn deliver_run(&mut self, slot: Slot, max: u32, cx: &mut Context) -> bool {
        let Some(consumer @ Consumer { subscription, role: Role::Active(tag), no_ack, .. }) =
            self.consumers.by_slot.get(&slot)
        else {
            return false;
        };
        let max = max.min(self.consumers.shared.room_for(slot, consumer));
        let taken = match &mut self.link {
            _ if max == 0 => None,
            Some(link) => link.take(self.id, consumer, max, cx),
            None => subscription.take(max),
        };
        let Some(taken) = taken else { return false };
        let consumer_tag = tag.clone();
        let no_ack = *no_ack;
        let channel = self.id.number;
        let is_stream = QueueKind::of(consumer.queue).is_stream();
        let first_tag = self.record_delivery(slot, &taken, no_ack, cx);
        let DeliveredRun { redelivered, exchange, .. } = &taken.run;
        let exchange = exchange.as_str();
        write_run(
            (self.id, (!no_ack).then_some(first_tag)),
            (&taken.run, Additions { stream_offset: is_stream, sections: self.link.is_some() }),
            cx,
            |out, at, key| {
                encode_deliver(
                    out,
                    channel,
                    &consumer_tag,
                    first_tag + at,
                    *redelivered,
                    exchange,
                    key,
                );
            },
        );
        true
    }

    /// Returns the delivery tag of the first message.
    fn record_delivery(
        &mut self,
        slot: Slot,
        taken: &Taken,
        no_ack: bool,
        cx: &mut Context,
    ) -> u64 {
        let count = taken.run.messages.count().into();
        self.meters.delivered.add(cx.now, count);
        cx.meters.delivered.add(cx.now, count);
        self.consumers.delivered(slot, ids(taken), no_ack, cx.now)
    }

    /// Tells the client that a consumer's queue was deleted or has stopped. A change of leader ends
    /// no consumer.
    fn notify_if_ended(&mut self, slot: Slot, cx: &mut Context) {
        let Some(consumer) = self.consumers.by_slot.get_mut(&slot) else { return };
        let Role::Active(tag) = &consumer.role else { return };
        let Some(error) = consumer.subscription.ended() else { return };
        tracing::debug!(queue = %consumer.queue_name, reason = %error.message, "cancelled an AMQP consumer");
        if cx.capabilities.cancel_notify {
            cx.send(self.id, &Method::BasicCancel { consumer_tag: tag.clone(), nowait: true });
        }
        consumer.role = Role::Cancelled;
        consumer.indexed = None;
        consumer.reply_address = None;
    }

    /// Removes the consumers from the registry, which reports their end.
    pub fn unlist_consumers(&mut self) {
        for consumer in self.consumers.by_slot.values_mut() {
            consumer.indexed = None;
        }
    }

    /// The queues that push messages to this channel.
    pub fn consumed_queues(&self) -> impl Iterator<Item = QueueId> {
        let consumers = self.consumers.by_slot.values();
        consumers.filter(|one| matches!(one.role, Role::Active(_))).map(|one| one.queue)
    }

    /// Fails if the user may no longer read from a queue that this channel consumes.
    pub fn check_permissions(&self, cx: &Context) -> Result<(), Exception> {
        for consumer in self.consumers.by_slot.values() {
            let is_active = matches!(consumer.role, Role::Active(_));
            if is_active && consumer.reply_address.is_none() {
                cx.client.admission.consume_queue(&consumer.queue_name).map_err(refused)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish_get(
        &mut self,
        mut puller: Consumer,
        message: Option<(Taken, u64)>,
        no_ack: bool,
        cx: &mut Context,
    ) {
        puller.refresh_timeout(&cx.client.service.catalog);
        let known =
            self.consumers.find(|one| one.role == Role::Puller && one.queue == puller.queue);
        let slot = known.map(|(slot, _)| slot).unwrap_or_else(|| self.consumers.add(puller));
        let Some((taken, left)) = message else { return cx.send(self.id, &Method::BasicGetEmpty) };
        let no_ack = no_ack && cx.delivers;
        let delivery_tag = self.record_delivery(slot, &taken, no_ack, cx);
        let reply = |key: &str| Method::BasicGetOk {
            delivery_tag,
            redelivered: taken.run.redelivered,
            exchange: taken.run.exchange.to_string(),
            routing_key: key.to_owned(),
            message_count: u32::try_from(left).unwrap_or(u32::MAX),
        };
        let channel = self.id.number;
        write_run(
            (self.id, (!no_ack).then_some(delivery_tag)),
            (&taken.run, Additions::default()),
            cx,
            |out, _, key| reply(key).encode(channel, out),
        );
    }

    /// Handles an ack, nack or reject.
    pub(super) fn settle(
        &mut self,
        tag: u64,
        multiple: bool,
        outcome: Outcome,
    ) -> Result<(), Exception> {
        let mut unacked = std::mem::take(&mut self.consumers.unacked);
        let removed = unacked.remove(tag, multiple, |run: Run| match &mut self.transaction {
            Some(transaction) => transaction.settles.push((run, outcome)),
            None => self.consumers.settle(run, outcome),
        });
        self.consumers.unacked = unacked;
        removed
    }

    /// Requeues all unacknowledged deliveries.
    pub(super) fn recover(
        &mut self,
        reply: Option<Method>,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let mut unacked = std::mem::take(&mut self.consumers.unacked);
        let returned = (Settlement::Return, RequeueCause::Returned);
        unacked.remove(0, true, |run| self.consumers.settle(run, returned))?;
        // The reply precedes the redeliveries. A method that looks at the queue waits for them.
        self.consumers.send_settles();
        self.start(cx, std::future::ready(Ok(Completion::Reply(reply))));
        Ok(())
    }
}

pub(super) fn ids(taken: &Taken) -> Range<u64> {
    taken.first_id..taken.first_id + u64::from(taken.run.messages.count())
}

/// The headers that a delivery adds to its message.
#[derive(Default)]
struct Additions {
    stream_offset: bool,
    /// The original of an AMQP 1.0 message, which only a link gets.
    sections: bool,
}

/// Writes each message of a run: the method frame from `method`, which gets its position and its
/// routing key, then its content. `first_tag` is set if the messages need an ack.
fn write_run(
    (channel, first_tag): (ChannelId, Option<u64>),
    (run, additions): (&DeliveredRun, Additions),
    cx: &mut Context,
    method: impl Fn(&mut BytesMut, u64, &str),
) {
    let may_differ = sent_key::may_differ(&run.routing_key);
    for (at, one) in (0..).zip(run.messages.entries()) {
        let sent = sent_key::find(&run.routing_key, one.headers.as_ref().filter(|_| may_differ));
        method(&mut cx.output, at, sent.as_ref().unwrap_or(&run.routing_key).as_str());
        encode_content(&mut cx.output, channel.number, cx.frame_max, one.body, |out| {
            let start = out.len();
            message::export(one.headers.as_ref(), one.properties, run.returns, out);
            if additions.sections {
                message::add_sections(out, start, one.headers.as_ref());
            }
            if additions.stream_offset {
                message::add_stream_offset(out, start, run.first.0 + at);
            }
        });
        if let Some(first_tag) = first_tag {
            cx.unwritten.push(cx.output.len(), (channel, first_tag + at));
        }
    }
    cx.delivery_bytes = cx.output.len();
}
