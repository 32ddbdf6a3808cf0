//! A link on which the client receives from a queue or a stream. Its credit is passed on to the
//! queue's leader, so a link without credit keeps no messages from other consumers.

use std::ops::Range;
use std::pin::Pin;
use std::task;
use std::time::{Duration, Instant};

use bellwether_amqp10::condition::{NOT_IMPLEMENTED, RESOURCE_DELETED, RESOURCE_LIMIT_EXCEEDED};
use bellwether_amqp10::message::{self, Delivery, Stored};
use bellwether_amqp10::{DeliveryState, Error, Flow, Map};
use bellwether_cluster::relay::Taken;
use bellwether_cluster::stats::{ConsumerOutline, IndexedConsumer};
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::message::Entry;
use bellwether_protocol::sent_key;
use bellwether_shard::names::QueueKind;
use bellwether_telemetry::memory::Pool;
use bytes::BytesMut;
use tokio::time::{Sleep, sleep};

use super::drain_limit::DrainLimit;
use super::nodes::Source;
use super::outflow::Outflow;
use crate::channel::Channel;
use crate::context::{Context, Slot};
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::errors::exception;
use bellwether_frontends_common::socket::Socket;

/// Messages that a link is sent before the next one has its turn.
const RUN_MESSAGES_MAX: u32 = 128;
/// A link takes one message for this many frames of the session's window, so that few are parked.
const FRAMES_PER_MESSAGE: u32 = 16;
/// How long a closed window may keep parked messages while others wait for the memory.
const PARKED_TIMEOUT_LOW_MEMORY: Duration = Duration::from_secs(5);
/// How long a link that has met an oversized message waits for the outcomes of earlier ones.
const OVERSIZED_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Consumer {
    pub source: Source,
    pub outflow: Outflow,
    slot: Slot,
    /// On a settled link, the taken messages that the broker has not acked for the client yet.
    unacked: Range<u64>,
    /// When a check first found the link unable to write, if it has taken nothing since.
    stalled_since: Option<Instant>,
    /// The leader's credit is withdrawn until the session's window opens.
    is_suspended: bool,
    drain_limit: DrainLimit,
    /// The leader gets the credit of a drain when this timer expires.
    drain_delay: Option<Pin<Box<Sleep>>>,
    _indexed: Option<IndexedConsumer>,
}

impl Consumer {
    pub fn new(
        slot: Slot,
        name: &str,
        source: Source,
        outflow: Outflow,
        connection: &Connection,
    ) -> Consumer {
        let listed = connection.registration().filter(|_| !QueueKind::of(source.queue).is_reply());
        let outline = ConsumerOutline {
            tag: format!("{name:.255}"),
            channel: slot.channel,
            no_ack: outflow.is_settled(),
            ..ConsumerOutline::default()
        };
        Consumer {
            _indexed: listed
                .map(|registration| registration.consumers().add(&source.name, outline)),
            source,
            outflow,
            slot,
            unacked: 0..0,
            stalled_since: None,
            is_suspended: false,
            drain_limit: DrainLimit::default(),
            drain_delay: None,
        }
    }

    pub fn handle_flow(&mut self, flow: &Flow, channel: &mut Channel, cx: &mut Context) {
        self.outflow.handle_flow(flow, channel, cx);
        // A stream would not send them again, and a reply queue has no other consumer.
        let is_shared = !self.source.is_stream() && !QueueKind::of(self.source.queue).is_reply();
        if is_shared && let Some(unsent) = self.outflow.unpark() {
            self.requeue_unsent(unsent);
        }
        // Credit that the leader still has must be replaced at once.
        let is_poll = flow.drain && self.source.relayed.credit() == 0;
        if is_poll && let Some(delay) = self.drain_limit.count_drain(cx.connection.now) {
            self.drain_delay.get_or_insert_with(|| Box::pin(sleep(delay)));
        } else {
            self.pass_on_credit();
        }
    }

    /// Writes the next messages, and returns whether there were any. Fails if the queue is gone.
    pub fn deliver(&mut self, channel: &mut Channel, cx: &mut Context) -> Result<bool, Error> {
        self.ack_written();
        if self.outflow.is_at_oversized() && !channel.unsettled.has_link(self.slot.handle) {
            self.outflow.check_size()?;
        }
        if let Some(delay) = &mut self.drain_delay
            && delay.as_mut().poll(&mut task::Context::from_waker(&cx.waker(self.slot))).is_ready()
        {
            self.pass_on_credit();
        }
        if self.can_write(channel) {
            self.stalled_since = None;
            if self.is_suspended {
                self.pass_on_credit();
            }
            let messages_max = (channel.window() / FRAMES_PER_MESSAGE).clamp(1, RUN_MESSAGES_MAX);
            if let Some(taken) = self.source.relayed.take(messages_max) {
                self.write_run(&taken, channel, cx);
                return Ok(true);
            }
        }
        let Source { relayed, name, .. } = &self.source;
        match relayed.ended() {
            Some(error) if error.code == ErrorCode::NoSuchQueue => {
                Err(Error::new(RESOURCE_DELETED, format!("queue '{name}' was deleted")))
            }
            Some(error) => Err(exception(error).into()),
            None => {
                let is_passed_on = !self.is_suspended && self.drain_delay.is_none();
                self.outflow.finish_drain(is_passed_on && relayed.credit() == 0, channel, cx);
                Ok(false)
            }
        }
    }

    pub fn settle(
        &mut self,
        messages: Range<u64>,
        outcome: &DeliveryState,
        cx: &mut Context,
    ) -> Result<(), Error> {
        let kind = match outcome {
            DeliveryState::Accepted => (Settlement::Ack, RequeueCause::default()),
            DeliveryState::Rejected(_) => (Settlement::Reject, RequeueCause::default()),
            DeliveryState::Modified(it) if it.undeliverable_here => {
                (Settlement::Reject, RequeueCause::default())
            }
            DeliveryState::Modified(it) if it.delivery_failed => {
                (Settlement::Return, RequeueCause::Failed)
            }
            DeliveryState::Modified(_) | DeliveryState::Released | DeliveryState::Received(_) => {
                (Settlement::Return, RequeueCause::Released)
            }
            DeliveryState::Transactional(_) => {
                return Err(Error::new(
                    NOT_IMPLEMENTED,
                    "transactions are not supported over AMQP 1.0",
                ));
            }
        };
        if kind.0 == Settlement::Return {
            self.drain_limit.note_release();
        } else {
            self.drain_limit.note_progress();
        }
        if self.outflow.is_at_oversized() {
            cx.touch(self.slot);
        }
        if let DeliveryState::Modified(modified) = outcome
            && !modified.message_annotations.is_empty()
            && !self.source.is_stream()
        {
            self.modify(kind, messages, &modified.message_annotations, &cx.connection);
        } else {
            self.source.relayed.settle_as(kind, &[messages]);
        }
        Ok(())
    }

    /// The periodic check. `held_since` is when the oldest unsettled delivery was sent.
    pub fn check(
        &mut self,
        held_since: Option<Instant>,
        channel: &Channel,
        connection: &Connection,
    ) -> Result<(), Error> {
        let Connection { client, now, socket, .. } = connection;
        self.outflow.shrink(socket);
        let is_parked = self.outflow.first_parked().is_some();
        if let Some(since) = held_since.or(self.stalled_since.filter(|_| is_parked)) {
            client.check_consumer_timeout(
                (self.source.queue, &self.source.name),
                None,
                *now - since,
            )?;
        }
        if self.can_write(channel) {
            return Ok(());
        }
        let stalled = *now - *self.stalled_since.get_or_insert(*now);
        if !stalled.is_zero() && !self.is_suspended {
            self.is_suspended = true;
            self.source.relayed.set_credit(0, false);
        }
        if stalled > OVERSIZED_TIMEOUT && self.outflow.is_at_oversized() {
            // The earlier messages are not at fault, so their deliveries do not count.
            let earlier = 0..self.outflow.first_parked().unwrap_or(0);
            self.source.relayed.settle_as((Settlement::Return, RequeueCause::Released), &[earlier]);
            return self.outflow.check_size();
        }
        let is_memory_low = client.service.metrics.memory.is_full(Pool::Outboxes);
        if is_parked && is_memory_low && stalled > PARKED_TIMEOUT_LOW_MEMORY {
            let text =
                "the client takes no messages, and others wait for the memory (memory-limit)";
            return Err(Error::new(RESOURCE_LIMIT_EXCEEDED, text));
        }
        Ok(())
    }

    /// Ends the deliveries. Those that never left do not count toward their delivery limit (G5).
    pub fn into_source(mut self, socket: &Socket) -> Source {
        self.ack_written();
        for id in self.outflow.undelivered(socket) {
            self.source.relayed.forget(id..id + 1);
        }
        self.source
    }

    /// No annotation ends the link, which would count against every message that it holds.
    fn modify(
        &self,
        kind: (Settlement, RequeueCause),
        messages: Range<u64>,
        annotations: &Map,
        connection: &Connection,
    ) {
        let Source { relayed, name, .. } = &self.source;
        let service = &connection.client.service;
        let count = messages.end - messages.start;
        let ids = [messages];
        let (headers, is_whole) = message::annotation_headers(annotations);
        let modified = headers.map(|headers| relayed.modify(kind, &ids, headers));
        if !matches!(modified, Some(Ok(()))) {
            relayed.settle_as(kind, &ids);
        }
        if let Some(Err(error)) = modified {
            service.annotations_dropped(name.as_str(), count, &error.message);
        } else if !is_whole {
            let reason = "one is too large, or has a reserved name";
            service.annotations_dropped(name.as_str(), count, reason);
        }
    }

    fn can_write(&self, channel: &Channel) -> bool {
        channel.window() > 0 && self.outflow.first_parked().is_none()
    }

    /// Also requeues the messages behind them, which would overtake them otherwise (G5).
    fn requeue_unsent(&mut self, mut unsent: Range<u64>) {
        self.unacked.end = self.unacked.end.min(unsent.start);
        while let Some(Taken { first_id, run }) = self.source.relayed.take_to_requeue() {
            unsent.end = first_id + u64::from(run.messages.count());
        }
        self.source.relayed.settle_as((Settlement::Return, RequeueCause::Unsent), &[unsent]);
    }

    fn pass_on_credit(&mut self) {
        self.is_suspended = false;
        self.drain_delay = None;
        self.source.relayed.set_credit(self.outflow.free_credit(), self.outflow.is_draining());
    }

    fn write_run(
        &mut self,
        Taken { first_id, run }: &Taken,
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        let is_stream = self.source.is_stream();
        let mut payload = BytesMut::new();
        for (at, Entry { headers, body, properties, .. }) in (0..).zip(run.messages.entries()) {
            let stored = Stored { headers: headers.as_ref(), properties, body };
            let sent = sent_key::find(&run.routing_key, headers.as_ref());
            let delivery = Delivery {
                exchange: run.exchange.as_str(),
                routing_key: sent.as_ref().unwrap_or(&run.routing_key).as_str(),
                redelivered: run.redelivered,
                delivery_count: run.returns,
                stream_offset: is_stream.then_some(run.first.0 + at),
            };
            payload.clear();
            message::export(&stored, &delivery, &mut payload);
            self.outflow.send(Some(first_id + at), &payload, channel, cx);
        }
        let count = u64::from(run.messages.count());
        cx.connection.meters.delivered.add(cx.connection.now, count);
        if !run.redelivered || self.outflow.is_settled() {
            self.drain_limit.note_progress();
        }
        if self.outflow.is_settled() {
            self.unacked = *first_id..first_id + count;
            self.ack_written();
        }
    }

    fn ack_written(&mut self) {
        let end = self.outflow.first_parked().unwrap_or(u64::MAX).min(self.unacked.end);
        let written = self.unacked.start..end;
        if !written.is_empty() {
            self.source.relayed.settle(Settlement::Ack, &[written]);
            self.unacked.start = end;
        }
    }
}
