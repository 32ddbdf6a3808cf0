//! The consumer's connection over AMQP 1.0. It renews, withdraws and drains its credit at random,
//! and requeues messages by releasing or annotating them.

use anyhow::{Context, Result, bail};
use bellwether_amqp10::{DeliveryState, Map, Modified, Value};
use rand::RngExt;
use tokio::time::MissedTickBehavior;

use super::{Consumer, SETTLE_INTERVAL};
use crate::amqp::Endpoint;
use crate::amqp10::{Connection, Event};
use crate::checker::MessageId;
use crate::load::consume::Choice;

struct Receiver<'a> {
    consumer: &'a mut Consumer,
    connection: Connection,
    link: u32,
    held: Vec<(u32, Option<MessageId>)>,
    /// The most deliveries that may still arrive, including those that cross a withdrawal.
    allowed: u32,
    /// It grants nothing until the drain is answered, so a lost drain stops the flow.
    is_draining: bool,
    remaining: u64,
}

/// Consumes on one connection until it fails or the consumer leaves.
pub(super) async fn consume(consumer: &mut Consumer, endpoint: &Endpoint) -> Result<()> {
    let mut connection = Connection::open(endpoint).await.context("opening")?;
    consumer.opened = Some((endpoint.address.clone(), std::time::Instant::now()));
    let link = connection.receiver(&format!("/queues/{}", consumer.name), 0).await?;
    consumer
        .client
        .recorder
        .note(&format!("{} is consumed at {}", consumer.name, endpoint.address));
    let remaining = consumer.messages_until_leaving();
    let mut receiver = Receiver {
        consumer,
        connection,
        link,
        held: Vec::new(),
        allowed: 0,
        is_draining: false,
        remaining,
    };
    let mut settle = tokio::time::interval(SETTLE_INTERVAL);
    settle.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while receiver.remaining > 0 {
        tokio::select! {
            event = receiver.connection.event() => receiver.handle_event(event?)?,
            _ = settle.tick() => {
                receiver.settle();
                receiver.grant();
            }
        }
    }
    if receiver.consumer.says_goodbye() { receiver.connection.close().await } else { Ok(()) }
}

impl Receiver<'_> {
    fn handle_event(&mut self, event: Event) -> Result<()> {
        let Consumer { client, name, .. } = &*self.consumer;
        match event {
            Event::Delivery(delivery) => {
                let message =
                    self.consumer.record_delivery(delivery.body(), delivery.is_redelivered());
                self.held.push((delivery.id, message));
                self.remaining -= 1;
                match self.allowed.checked_sub(1) {
                    Some(allowed) => self.allowed = allowed,
                    None => client.report(
                        "prefetch_exceeded",
                        name,
                        "a delivery without credit".to_owned(),
                    ),
                }
            }
            Event::Flow(flow) if flow.drain => {
                self.allowed = 0;
                self.is_draining = false;
            }
            // This includes `detach`, which a change of leader must never cause.
            other => {
                let what = format!("a receiver got {other:?}");
                client.report("amqp_error", name, what.clone());
                bail!(what);
            }
        }
        Ok(())
    }

    fn settle(&mut self) {
        let Consumer { client, queue, spec, random, .. } = &mut *self.consumer;
        for (id, message) in self.held.drain(..) {
            if spec.choose(random) == Choice::Return {
                self.connection.settle(id, requeue(random));
                continue;
            }
            if let Some(message) = message {
                client.recorder.amqp_acked(*queue, message);
            }
            self.connection.settle(id, DeliveryState::Accepted);
        }
    }

    fn grant(&mut self) {
        if self.is_draining {
            return;
        }
        let Consumer { spec, random, .. } = &mut *self.consumer;
        let credit = if random.random_bool(0.1) { 0 } else { spec.prefetch };
        self.is_draining = random.random_bool(0.2);
        // A message that has begun to arrive does not use the new credit.
        self.allowed = self.allowed.max(credit + 1);
        self.connection.flow(self.link, credit, self.is_draining);
    }
}

fn requeue(random: &mut impl RngExt) -> DeliveryState {
    if random.random_bool(0.5) {
        return DeliveryState::Released;
    }
    let modified = Modified {
        delivery_failed: random.random_bool(0.5),
        undeliverable_here: false,
        message_annotations: Map::of_symbols([("x-opt-retry", Value::Bool(true))]),
    };
    DeliveryState::Modified(modified)
}
