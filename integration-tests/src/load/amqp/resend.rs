//! AMQP producers that resend on the next broker whatever their last one left unconfirmed.
//!
//! Each stays one producer for the checker, so every message must be stored once and in order (G26).
//! One queue recognizes resends by message id. Another is behind a deduplicating exchange. A third
//! gets the dead letters of a queue whose messages expire at once, which must keep their order
//! (G5).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bellwether_amqp::{BasicProperties, Field};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{
    DeadLetters, Deduplication, ExchangeKind, ExchangeName, QueueLimits, QueueOptions, RoutingKey,
};
use bellwether_protocol::deduplication::{DEDUPLICATING_TYPE, KEY_HEADER};
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::produce::CONFIRM_TIMEOUT;
use super::{Client, consume};
use crate::amqp::{Confirm, Endpoint, PendingConfirm, Publisher, Route};
use crate::checker::{Consumers, MessageId, Outcome, ProducerIndex};
use crate::driver::Driver;
use crate::load::pace::Pace;
use crate::load::{ConsumerSpec, DRAINED_WITHIN, Load, QueueSpec};
use crate::recorder::AmqpFlow;
use crate::stamp;

/// Longer than any wait for a confirm, and short enough for keys to expire during a long run.
const KEY_TTL: Duration = Duration::from_mins(4);
/// For each queue, so that every broker of three starts with one.
const PRODUCERS: u32 = 3;
const UNCONFIRMED_MAX: usize = 100;
/// A producer acts as if this many of the last confirms had been lost with its connection.
const LOST_CONFIRMS: usize = 5;
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Load {
    /// Adds the three queues, which each get `per_second` messages. The exchange has the second
    /// name.
    pub async fn and_resends(
        mut self,
        endpoints: watch::Receiver<Vec<Endpoint>>,
        [by_id, routed, expired]: &[String; 3],
        per_second: u32,
        bytes: usize,
    ) -> Result<Load> {
        let expiring = format!("{expired}-source");
        declare(&self.driver, by_id, routed).await?;
        declare_expiring(&self.driver, &expiring, expired).await?;
        let recorder = Arc::clone(&self.recorder);
        let client = |turn: u32, stop: &CancellationToken| Client {
            recorder: Arc::clone(&recorder),
            endpoints: endpoints.clone(),
            turn: turn as usize,
            stop: stop.clone(),
            is_v1_0: false,
        };
        // Each queue with its messages' address, and the queue that they pass through.
        let paths = [
            (by_id, Route::new("", by_id), None),
            (routed, Route::new(routed, routed), Some(format!("{DELAY_QUEUE_PREFIX}{routed}"))),
            (expired, Route::new("", &expiring), Some(expiring.clone())),
        ];
        for (name, route, source) in paths {
            let queue = recorder.transient_queue(name, Consumers::One);
            self.queues.push((QueueSpec::new(name, Vec::new()), queue));
            let consumer = client(0, &self.stop_consumers);
            let spec = ConsumerSpec { prefetch: 200, ..ConsumerSpec::default() };
            self.consumers.spawn(consume::run(
                consumer,
                name.clone(),
                (queue, Consumers::One),
                recorder.amqp_flow(),
                spec,
            ));
            for turn in 0..PRODUCERS {
                let resender = Resender {
                    client: client(turn, &self.stop_producers),
                    queue: name.clone(),
                    route: route.clone(),
                    producer: recorder.transient_producer(&[queue]),
                    flow: recorder.amqp_flow(),
                    pace: Pace::new(per_second.div_ceil(PRODUCERS)),
                    bytes,
                    confirmed: VecDeque::new(),
                    unconfirmed: VecDeque::new(),
                };
                let driver = Driver::connect(&self.reach, "resender").await?;
                let source = source.clone();
                self.producers.spawn(async move {
                    resender.run().await;
                    let Some(source) = source else { return Ok(()) };
                    passed_on(&driver, &source).await
                });
            }
        }
        Ok(self)
    }
}

async fn declare(driver: &Driver, by_id: &str, routed: &str) -> Result<()> {
    let client = driver.client();
    let resends = Deduplication::by_message_id().cache_ttl(KEY_TTL);
    client.declare_deduplicated(by_id, &resends, QueueOptions::default()).await?;
    let arguments =
        json!({ TYPE_ARGUMENT: DEDUPLICATING_TYPE, "x-cache-ttl": KEY_TTL.as_millis() as u64 });
    let declaration = AmqpDeclaration { durable: true, arguments: arguments.to_string() };
    client.declare_amqp_exchange(routed, ExchangeKind::Fanout.into(), declaration).await?;
    client.declare_with(routed, QueueOptions::default()).await?;
    driver.bind(routed, routed, "").await?;
    Ok(())
}

async fn declare_expiring(driver: &Driver, source: &str, target: &str) -> Result<()> {
    let client = driver.client();
    client.declare_with(target, QueueOptions::default()).await?;
    let options = QueueOptions {
        limits: QueueLimits { message_ttl_ms: Some(1), ..QueueLimits::default() },
        dead_letters: DeadLetters {
            exchange: Some(ExchangeName::default()),
            routing_key: Some(RoutingKey::new(target)?),
        },
        ..QueueOptions::default()
    };
    let resends = Deduplication::by_message_id().cache_ttl(KEY_TTL);
    client.declare_deduplicated(source, &resends, options).await?;
    Ok(())
}

/// Waits until `queue` holds no message, so that its target does not look drained too early.
async fn passed_on(driver: &Driver, queue: &str) -> Result<()> {
    let deadline = Instant::now() + DRAINED_WITHIN;
    loop {
        let counts = driver.describe(queue).await.map(|seen| seen.counts);
        if counts.as_ref().is_ok_and(|it| it.ready + it.dead_letters_waiting == 0) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{queue} does not drain: {counts:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct Resender {
    client: Client,
    queue: String,
    route: Route,
    producer: ProducerIndex,
    flow: AmqpFlow,
    pace: Pace,
    bytes: usize,
    /// The last [`LOST_CONFIRMS`] confirmed messages.
    confirmed: VecDeque<MessageId>,
    /// Oldest first, each with the time of its first send.
    unconfirmed: VecDeque<(MessageId, Instant)>,
}

impl Resender {
    async fn run(mut self) {
        while !self.client.stop.is_cancelled() || !self.unconfirmed.is_empty() {
            let endpoint = self.client.next_endpoint();
            let since = self.unconfirmed.front().map_or_else(Instant::now, |(_, sent)| *sent);
            let deadline = since + CONNECTION_LIFETIME + CONFIRM_TIMEOUT;
            match tokio::time::timeout_at(deadline.into(), self.publish(&endpoint)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) if Instant::now() < deadline => {
                    self.client.handle_failure(&self.queue, &error).await;
                }
                Ok(Err(_)) | Err(_) => {
                    let what = format!("no broker sent a confirm for {CONFIRM_TIMEOUT:?}");
                    self.client.report("stuck", &self.queue, what);
                    break;
                }
            }
        }
        for (message, _) in self.unconfirmed {
            self.client.recorder.published(message, Outcome::Unknown, "no confirm");
        }
    }

    /// Resends, and then publishes on the same connection until it ends.
    async fn publish(&mut self, endpoint: &Endpoint) -> Result<()> {
        let publisher = Publisher::open(endpoint, UNCONFIRMED_MAX + LOST_CONFIRMS).await?;
        let recorder = Arc::clone(&self.client.recorder);
        let unconfirmed = self.unconfirmed.len();
        recorder
            .note(&format!("p{} resends {unconfirmed} at {}", self.producer.0, endpoint.address));
        for message in &self.confirmed {
            drop(self.send(&publisher, *message).await?);
        }
        let mut pending = VecDeque::new();
        for (message, _) in &self.unconfirmed {
            pending.push_back(self.send(&publisher, *message).await?);
        }
        let opened = Instant::now();
        loop {
            let goes_on =
                !self.client.stop.is_cancelled() && opened.elapsed() < CONNECTION_LIFETIME;
            let may_send = goes_on && pending.len() < UNCONFIRMED_MAX;
            tokio::select! {
                Some(confirm) = oldest(&mut pending) => match confirm {
                    Confirm::Ack => self.confirm_oldest(),
                    Confirm::Nack => bail!("basic.nack"),
                    Confirm::Disconnected => break,
                },
                () = self.pace.next(), if may_send => {
                    let message = recorder.publish(self.producer);
                    self.unconfirmed.push_back((message, Instant::now()));
                    pending.push_back(self.send(&publisher, message).await?);
                }
                else => break,
            }
        }
        publisher.close().await
    }

    async fn send(&self, publisher: &Publisher, message: MessageId) -> Result<PendingConfirm> {
        let id = message.to_string();
        let mut properties = Box::<BasicProperties>::default();
        properties.headers.get_or_insert_default().set(KEY_HEADER, Field::text(&id));
        properties.message_id = Some(id.into());
        publisher.send_with(&self.route, Some(properties), stamp::body(message, self.bytes)).await
    }

    fn confirm_oldest(&mut self) {
        let (message, sent) = self.unconfirmed.pop_front().expect("each confirm has its message");
        self.client.recorder.amqp_confirmed(self.flow, message, sent.elapsed());
        self.confirmed.push_back(message);
        if self.confirmed.len() > LOST_CONFIRMS {
            self.confirmed.pop_front();
        }
    }
}

/// Takes the oldest confirm once it has arrived. Cancel safe.
async fn oldest(pending: &mut VecDeque<PendingConfirm>) -> Option<Confirm> {
    let confirm = pending.front_mut()?.await;
    pending.pop_front();
    Some(confirm)
}
