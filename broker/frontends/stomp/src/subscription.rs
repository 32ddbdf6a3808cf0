//! One subscription: it writes its messages as `MESSAGE` frames, and settles them.

use std::ops::Range;
use std::sync::Arc;

use bellwether_admission::{Admission, Reads};
use bellwether_amqp::{BasicProperties, Exception, message};
use bellwether_cluster::auth::DeliveryGate;
use bellwether_cluster::relay::Taken;
use bellwether_cluster::stats::{ConsumerOutline, IndexedConsumer};
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::message::Properties;
use bellwether_shard::names::QueueKind;
use bellwether_stomp::{AckMode, Buffer, MessageId, Outgoing, Unacked, Version, destination_of};
use bellwether_topics::{Content, Message};
use bytes::{Bytes, BytesMut};

use super::Slot;
use super::consumer::Consumer;
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::upkeep::Unwritten;
use bellwether_frontends_topics::TopicLog;

/// Messages that a queue's subscription is sent before the next one has its turn.
const RUN_MESSAGES_MAX: u32 = 64;

/// What all `MESSAGE` frames of a connection have in common.
#[derive(Clone, Copy)]
pub(super) struct Style {
    pub version: Version,
    pub session: u64,
}

pub(super) enum Source {
    Queue(Consumer),
    /// The messages expire by the log's clock.
    Topic(Buffer<Arc<Message>>, TopicLog),
}

pub(super) struct Subscription {
    id: Option<String>,
    destination: String,
    pub ack: AckMode,
    pub reads: Reads,
    pub source: Source,
    pub unacked: Unacked,
    /// For a topic. A queue's consumer has its own.
    gate: Option<DeliveryGate>,
    /// The entry of its consumer in the registry.
    indexed: Option<IndexedConsumer>,
    /// The ids of the deliveries that the socket may not have accepted.
    unwritten: Unwritten<u64>,
}

/// A message from either source.
struct Delivery<'a> {
    id: u64,
    destination: &'a str,
    redelivered: bool,
    /// AMQP's encoding.
    properties: BytesMut,
    body: &'a [u8],
}

impl Subscription {
    pub fn new(
        id: Option<String>,
        destination: &str,
        ack: AckMode,
        reads: Reads,
        source: Source,
    ) -> Subscription {
        Subscription {
            id,
            destination: destination.to_owned(),
            ack,
            reads,
            source,
            unacked: Unacked::default(),
            gate: None,
            indexed: None,
            unwritten: Unwritten::default(),
        }
    }

    /// Adds its consumer, if it has one, to those that are listed for the queue.
    pub fn listed(mut self, connection: &Connection) -> Subscription {
        if let (Some(consumer), Some(registration)) = (self.consumer(), connection.registration()) {
            let outline = ConsumerOutline {
                tag: self.name().to_owned(),
                prefetch: consumer.prefetch.unwrap_or(0),
                no_ack: self.ack == AckMode::Auto,
                ..ConsumerOutline::default()
            };
            self.indexed = Some(registration.consumers().add(&consumer.name, outline));
        }
        self
    }

    /// Has a login service asked again about all that it reads.
    pub fn gated(mut self, admission: &Admission, wake: &Arc<dyn Fn() + Send + Sync>) -> Self {
        let check = || self.reads.clone().into_check();
        match self.consumer().map(|consumer| consumer.relayed.gate()) {
            Some(Some(gate)) => gate.set_check(check()),
            Some(None) => {}
            None => self.gate = admission.delivery_gate(check, wake),
        }
        self
    }

    /// What the client calls it. Version 1.0 may use the destination.
    pub fn name(&self) -> &str {
        self.id.as_deref().unwrap_or(&self.destination)
    }

    pub fn consumer(&self) -> Option<&Consumer> {
        match &self.source {
            Source::Queue(consumer) => Some(consumer),
            Source::Topic(..) => None,
        }
    }

    pub fn buffer(&mut self) -> Option<&mut Buffer<Arc<Message>>> {
        match &mut self.source {
            Source::Queue(_) => None,
            Source::Topic(buffer, _) => Some(buffer),
        }
    }

    /// Writes the next messages, and returns whether there were any. Fails if the queue is gone.
    pub fn deliver(
        &mut self,
        to: (Style, Slot),
        connection: &mut Connection,
    ) -> Result<bool, Exception> {
        let ids = match &mut self.source {
            Source::Queue(Consumer { relayed, queue, name, .. }) => {
                let Some(taken) = relayed.take(RUN_MESSAGES_MAX) else {
                    let failed = |error| Err(connection.client.queue_exception(name, error));
                    return relayed.ended().map_or(Ok(false), failed);
                };
                let is_stream = QueueKind::of(*queue).is_stream();
                self.write_run(&taken, is_stream, to, connection)?
            }
            Source::Topic(buffer, log) => {
                let expired =
                    buffer.expire(|it| it.expires_ms.is_some_and(|at| at <= log.now_ms()));
                if expired > 0 {
                    connection.client.service.metrics.topic_dropped_expired.add(expired);
                }
                if self.gate.as_ref().is_some_and(|gate| !gate.admits(|| buffer.ready() > 0)) {
                    return Ok(false);
                }
                let Some((id, message, redelivered)) = buffer.take() else { return Ok(false) };
                let message = Arc::clone(message);
                let Content { exchange, headers, properties, body, .. } = &message.content;
                let routing_key = message.content.published_key();
                let destination =
                    &destination_of(exchange.as_str(), routing_key.as_str(), &self.destination);
                let properties = export(headers.as_ref(), *properties, 0);
                self.write(
                    Delivery { id, destination, redelivered, properties, body },
                    to,
                    connection,
                )?;
                id..id + 1
            }
        };
        connection.meters.delivered.add(connection.now, ids.end - ids.start);
        match self.ack {
            AckMode::Auto => self.settle_ranges(&[ids], Settlement::Ack),
            AckMode::Cumulative | AckMode::Individual => self.unacked.insert(ids, connection.now),
        }
        Ok(true)
    }

    pub fn settle(&mut self, id: u64, settlement: Settlement) {
        let ids = self.unacked.remove(id, self.ack == AckMode::Cumulative);
        if !ids.is_empty() {
            self.settle_ranges(&ids, settlement);
        }
    }

    /// Keeps the deliveries beyond `written` from counting toward their delivery limit (G5).
    pub fn forget_unwritten(&self, written: u64) {
        let Some(consumer) = self.consumer() else { return };
        for id in self.unwritten.beyond(written) {
            consumer.relayed.forget(*id..id + 1);
        }
    }

    fn write_run(
        &mut self,
        Taken { first_id, run }: &Taken,
        is_stream: bool,
        to: (Style, Slot),
        connection: &mut Connection,
    ) -> Result<Range<u64>, Exception> {
        self.unwritten.advance(connection.socket.written);
        let destination =
            &destination_of(run.exchange.as_str(), run.routing_key.as_str(), &self.destination);
        for (at, one) in (0..).zip(run.messages.entries()) {
            let mut properties = export(one.headers.as_ref(), one.properties, run.returns);
            if is_stream {
                message::add_stream_offset(&mut properties, 0, run.first.0 + at);
            }
            let (id, redelivered, body) = (first_id + at, run.redelivered, one.body);
            self.write(
                Delivery { id, destination, redelivered, properties, body },
                to,
                connection,
            )?;
            if self.ack != AckMode::Auto {
                self.unwritten.push(connection.output.len(), id);
            }
        }
        Ok(*first_id..first_id + u64::from(run.messages.count()))
    }

    fn write(
        &self,
        delivery: Delivery<'_>,
        (style, slot): (Style, Slot),
        connection: &mut Connection,
    ) -> Result<(), Exception> {
        let message = Outgoing {
            id: MessageId { session: style.session, subscription: slot, delivery: delivery.id },
            subscription: self.id.as_deref(),
            destination: delivery.destination,
            needs_ack: self.ack != AckMode::Auto,
            redelivered: delivery.redelivered,
            properties: &BasicProperties::decode(&delivery.properties.freeze())?,
            body: delivery.body,
        };
        message.encode(style.version, &mut connection.output);
        Ok(())
    }

    /// A `NACK` counts toward the delivery limit as AMQP's `basic.nack` does.
    fn settle_ranges(&mut self, ids: &[Range<u64>], settlement: Settlement) {
        let requeues = settlement == Settlement::Return;
        let cause = if requeues { RequeueCause::Returned } else { RequeueCause::Failed };
        match &mut self.source {
            Source::Queue(consumer) => consumer.relayed.settle_as((settlement, cause), ids),
            Source::Topic(buffer, _) => {
                ids.iter().for_each(|ids| buffer.settle(ids.clone(), requeues))
            }
        }
    }
}

fn export(headers: Option<&Bytes>, properties: Properties, returns: u32) -> BytesMut {
    let mut encoded = BytesMut::new();
    message::export(headers, properties, returns, &mut encoded);
    encoded
}
