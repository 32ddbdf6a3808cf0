//! An AMQP consumer. It holds deliveries briefly, so that failovers find unacked messages, and then
//! requeues a few and acks the rest with one multiple-ack.

mod v1_0;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bellwether_amqp::{Method, ReplyCode};
use bellwether_amqp10::condition;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::MissedTickBehavior;

use super::Client;
use crate::amqp::{Closed, Connection, Event};
use crate::checker::{Consumers, MessageId, QueueIndex};
use crate::load::ConsumerSpec;
use crate::load::consume::Choice;
use crate::recorder::AmqpFlow;
use crate::stamp;

const SETTLE_INTERVAL: Duration = Duration::from_millis(25);

/// How long a broker tries to detach the subscription of a closed connection.
const STALE_SUBSCRIPTION_MAX: Duration = Duration::from_secs(30);

struct Consumer {
    client: Client,
    name: String,
    queue: QueueIndex,
    among: Consumers,
    flow: AmqpFlow,
    spec: ConsumerSpec,
    random: StdRng,
    /// The address of the current connection's broker, and when the handshake ended.
    opened: Option<(String, Instant)>,
    /// When a broker last closed the connection because it could not reach the others.
    cut_off_at: Option<Instant>,
}

pub(super) async fn run(
    client: Client,
    name: String,
    (queue, among): (QueueIndex, Consumers),
    flow: AmqpFlow,
    spec: ConsumerSpec,
) -> Result<()> {
    let (stop, random) = (client.stop.clone(), StdRng::seed_from_u64(spec.seed));
    let mut consumer =
        Consumer { client, name, queue, among, flow, spec, random, opened: None, cut_off_at: None };
    while let Some(ended) = stop.run_until_cancelled(consumer.consume()).await {
        if let Err(error) = ended {
            if consumer.was_cut_off(&error) {
                consumer.cut_off_at = Some(Instant::now());
            }
            consumer.client.handle_failure(&consumer.name, &error).await;
        }
    }
    Ok(())
}

/// Whether the broker closed the connection with 320 or `amqp:connection:forced`.
fn is_forced_close(error: &anyhow::Error) -> bool {
    if let Some(closed) = error.downcast_ref::<Closed>() {
        return closed.code == ReplyCode::ConnectionForced as u16;
    }
    let error = error.downcast_ref::<bellwether_amqp10::Error>();
    error.is_some_and(|error| error.condition.as_str() == condition::CONNECTION_FORCED)
}

impl Consumer {
    /// Whether `error` is a close after which the broker cannot detach the subscription at once. A
    /// broker that shuts down sends the same code, so a fault must also have impaired the broker.
    fn was_cut_off(&self, error: &anyhow::Error) -> bool {
        // A refused handshake leaves no subscription.
        let Some((address, since)) = &self.opened else { return false };
        is_forced_close(error) && self.client.recorder.impairment(address, *since).is_some()
    }

    fn messages_until_leaving(&mut self) -> u64 {
        match self.spec.leaves_after {
            0 => u64::MAX,
            about => self.random.random_range(about / 2..=about * 2),
        }
    }

    /// The broker must requeue what is held, whether or not the client says goodbye. A sole
    /// consumer always does, or its next connection could overlap with this one and be a second
    /// consumer (G5).
    fn says_goodbye(&mut self) -> bool {
        self.random.random_bool(0.5) || self.among == Consumers::One
    }

    fn record_delivery(&self, body: &[u8], redelivered: bool) -> Option<MessageId> {
        let message = stamp::read(body);
        let is_stale = self.cut_off_at.is_some_and(|at| at.elapsed() < STALE_SUBSCRIPTION_MAX);
        self.client.recorder.set_stale_amqp_subscription(self.queue, is_stale);
        self.client.recorder.amqp_delivered(self.flow, self.queue, message.clone(), redelivered);
        message.ok()
    }

    /// Consumes on one connection until it fails or the consumer leaves.
    async fn consume(&mut self) -> Result<()> {
        self.opened = None;
        let endpoint = self.client.next_endpoint();
        if self.client.is_v1_0 {
            return v1_0::consume(self, &endpoint).await;
        }
        let mut connection = Connection::open(&endpoint).await?;
        self.opened = Some((endpoint.address.clone(), Instant::now()));
        connection.consume(&self.name, u16::try_from(self.spec.prefetch)?).await?;
        self.client.recorder.note(&format!("{} is consumed at {}", self.name, endpoint.address));
        let mut remaining = self.messages_until_leaving();
        let mut held = Vec::new();
        let mut settle = tokio::time::interval(SETTLE_INTERVAL);
        settle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while remaining > 0 {
            tokio::select! {
                event = connection.event() => {
                    self.handle_event(event?, &mut held)?;
                    remaining -= 1;
                }
                _ = settle.tick() => self.settle(&mut connection, &mut held),
            }
        }
        if self.says_goodbye() { connection.close().await } else { Ok(()) }
    }

    fn handle_event(&self, event: Event, held: &mut Vec<(u64, Option<MessageId>)>) -> Result<()> {
        let delivery = match event {
            Event::Message(delivery) => delivery,
            Event::Method(Method::ConnectionBlocked { .. } | Method::ConnectionUnblocked) => {
                return Ok(());
            }
            // This includes `basic.cancel`, which a change of leader must never cause.
            Event::Method(method) => {
                let what = format!("a consumer received {method:?}");
                self.client.report("amqp_error", &self.name, what.clone());
                bail!(what);
            }
        };
        held.push((
            delivery.tag(),
            self.record_delivery(&delivery.body, delivery.is_redelivered()),
        ));
        if held.len() > self.spec.prefetch as usize {
            let what = format!("{} deliveries with prefetch {}", held.len(), self.spec.prefetch);
            self.client.report("prefetch_exceeded", &self.name, what);
        }
        Ok(())
    }

    fn settle(&mut self, connection: &mut Connection, held: &mut Vec<(u64, Option<MessageId>)>) {
        let mut last_acked = None;
        for (delivery_tag, message) in held.drain(..) {
            if self.spec.choose(&mut self.random) == Choice::Return {
                connection.send(&Method::BasicReject { delivery_tag, requeue: true });
                continue;
            }
            if let Some(message) = message {
                self.client.recorder.amqp_acked(self.queue, message);
            }
            last_acked = Some(delivery_tag);
        }
        if let Some(delivery_tag) = last_acked {
            connection.ack_up_to(delivery_tag);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp::Scope;

    #[test]
    fn forced_close_is_recognized_by_its_code_and_not_its_text() {
        let closed =
            |code, text: &str| Closed { scope: Scope::Connection, code, text: text.into() };
        assert!(is_forced_close(&closed(320, "any text").into()));
        assert!(!is_forced_close(&closed(541, "cut off from its cluster").into()));

        let error = |condition| bellwether_amqp10::Error::new(condition, "any text");
        assert!(is_forced_close(&error(condition::CONNECTION_FORCED).into()));
        assert!(!is_forced_close(&error(condition::UNAUTHORIZED_ACCESS).into()));
    }
}
