//! A wrapper around the client crate that converts its results to the checker's outcomes.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{
    Client, ClientBuilder, ConsumeError, Consumer, Delivery, ExchangeKind, Message,
    Outcome as Answer, Producer, ProducerBuilder, PublishError, Puller, QueueOptions, Receipt,
    SettleError, Settled, TlsOptions,
};
use bellwether_protocol::delayed_exchange::{DELAYED_TYPE, DELAYED_TYPE_ARGUMENT};
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bytes::Bytes;

use crate::checker::{Counts, Outcome};

/// How long any operation may take.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// The brokers' addresses and the settings for connecting to them.
#[derive(Clone, Debug)]
pub struct Reach {
    /// Each broker's `HOST:PORT`.
    pub addresses: Vec<String>,
    /// TLS options, or `None` for plain TCP.
    pub tls: Option<TlsOptions>,
    /// The credentials.
    pub login: Login,
    /// The virtual host, or `None` for the default one.
    pub virtual_host: Option<String>,
}

/// How a client logs in.
#[derive(Clone, Default)]
pub enum Login {
    #[default]
    Nobody,
    /// A builder with the login and any other settings. A run's many clients then share one derived
    /// key.
    Prepared(Box<ClientBuilder>),
}

/// Omits the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Login::Nobody => f.write_str("nobody"),
            Login::Prepared(_) => f.write_str("prepared"),
        }
    }
}

impl Reach {
    /// Without TLS.
    #[must_use]
    pub fn plain(addresses: Vec<String>) -> Reach {
        Reach { addresses, tls: None, login: Login::Nobody, virtual_host: None }
    }

    /// Whether a raw connection ([`Wire`](crate::wire::Wire)) has the same access as a client.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.tls.is_none() && matches!(self.login, Login::Nobody) && self.virtual_host.is_none()
    }
}

/// A connected client.
#[derive(Clone, Debug)]
pub struct Driver {
    client: Client,
}

/// A failed operation, whose outcome is *not done* or *unknown*.
#[derive(Clone, Debug)]
pub struct Failure {
    pub outcome: Outcome,
    pub why: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Failure {}

/// A queue as its leader describes it.
#[derive(Clone, Debug)]
pub struct QueueView {
    pub leader: Option<u32>,
    pub epoch: u64,
    pub replicas: Vec<u32>,
    pub in_sync: Vec<u32>,
    pub counts: Counts,
}

impl QueueView {
    /// Whether every replica is in sync.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.in_sync.len() == self.replicas.len()
    }
}

impl Driver {
    /// Connects to whichever of the brokers answers.
    pub async fn connect(reach: &Reach, name: &str) -> Result<Driver> {
        let builder = match &reach.login {
            Login::Nobody => Client::builder(),
            Login::Prepared(builder) => ClientBuilder::clone(builder),
        };
        let mut builder = builder.name(name).deadline(DEADLINE);
        if let Some(tls) = &reach.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some(name) = &reach.virtual_host {
            builder = builder.virtual_host(name.as_str());
        }
        Ok(Driver { client: builder.connect(reach.addresses.iter()).await? })
    }

    /// The client itself.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Declares a queue.
    pub async fn declare_queue(
        &self,
        queue: &str,
        replicas: u8,
        min_isr: Option<u8>,
    ) -> Result<()> {
        let options = QueueOptions { replicas, min_isr, ..QueueOptions::default() };
        self.client
            .declare_with(queue, options)
            .await
            .with_context(|| format!("declaring {queue}"))?;
        Ok(())
    }

    /// Declares a fanout exchange.
    pub async fn declare_fanout(&self, exchange: &str) -> Result<()> {
        self.client.declare_exchange(exchange, ExchangeKind::Fanout).await?;
        Ok(())
    }

    /// Declares an `x-delayed-message` exchange that routes like a fanout exchange.
    pub async fn declare_delayed_fanout(&self, exchange: &str) -> Result<()> {
        let arguments =
            serde_json::json!({ TYPE_ARGUMENT: DELAYED_TYPE, DELAYED_TYPE_ARGUMENT: "fanout" });
        let declaration = AmqpDeclaration { durable: true, arguments: arguments.to_string() };
        let options = ExchangeKind::Fanout.into();
        Ok(self.client.declare_amqp_exchange(exchange, options, declaration).await?)
    }

    /// Binds a queue to an exchange.
    pub async fn bind(&self, exchange: &str, queue: &str, key: &str) -> Result<()> {
        self.client.bind(exchange, queue, key).await?;
        Ok(())
    }

    /// The leader's description of a queue.
    pub async fn describe(&self, queue: &str) -> Result<QueueView> {
        let seen = self.client.describe(queue).await?;
        let ids = |brokers: &[bellwether_protocol::ids::BrokerId]| {
            brokers.iter().map(|broker| broker.0).collect()
        };
        Ok(QueueView {
            leader: seen.queue.leader.map(|leader| leader.0),
            epoch: seen.queue.epoch.0,
            replicas: ids(&seen.queue.replicas),
            in_sync: ids(&seen.queue.in_sync),
            counts: Counts {
                enqueued: seen.counts.enqueued,
                ready: seen.counts.ready,
                delivered: seen.counts.delivered,
                settled: seen.counts.settled,
                purged: seen.counts.purged,
                expired: seen.counts.expired,
                undeliverable: seen.counts.undeliverable,
                dropped: seen.counts.dropped,
                dead_lettered: seen.counts.dead_lettered,
                dead_letters_waiting: seen.counts.dead_letters_waiting,
            },
        })
    }

    /// Where clients reach the leader of a queue.
    pub async fn leader_address(&self, queue: &str) -> Result<String> {
        // A describe would wait for the takeover, which in turn waits for the caller to attach.
        let listed = self.client.queues().await?.into_iter().find(|one| one.name.as_str() == queue);
        let leader = listed.and_then(|one| one.leader).context("the queue has no leader")?.0;
        let brokers = self.client.cluster_status().await?.brokers;
        let found = brokers.into_iter().find(|broker| broker.address.broker.0 == leader);
        Ok(found.with_context(|| format!("broker {leader} is not live"))?.address.address)
    }

    /// Starts a producer whose messages go to `exchange` with `key`.
    pub async fn producer(
        &self,
        name: &str,
        exchange: &str,
        key: &str,
        window: usize,
    ) -> Result<Sender> {
        let producer = self.builder(name, exchange, key, window).start().await?;
        Ok(Sender { producer })
    }

    /// Like [`Driver::producer`], but unroutable messages are refused.
    pub async fn mandatory_producer(
        &self,
        name: &str,
        exchange: &str,
        key: &str,
        window: usize,
    ) -> Result<Sender> {
        let producer = self.builder(name, exchange, key, window).mandatory().start().await?;
        Ok(Sender { producer })
    }

    fn builder(&self, name: &str, exchange: &str, key: &str, window: usize) -> ProducerBuilder {
        let to = self.client.producer().exchange(exchange).routing_key(key);
        to.named(name, 1).window(window)
    }

    /// Starts a consumer.
    pub async fn consumer(&self, queue: &str, prefetch: u32) -> Result<Inbox, Failure> {
        let started = self.client.consumer(queue).prefetch(prefetch).start().await;
        Ok(Inbox { consumer: Served::Pushed(started.map_err(consume_failure)?) })
    }

    /// Creates a reply queue and consumes from it.
    pub async fn reply_queue(&self) -> Result<Inbox, Failure> {
        let consumer = self.client.reply_queue().await.map_err(consume_failure)?;
        Ok(Inbox { consumer: Served::Pushed(consumer) })
    }

    /// Starts a consumer that pulls `messages` at a time, with `ack_timeout`.
    pub async fn puller(
        &self,
        queue: &str,
        messages: u32,
        ack_timeout: Duration,
    ) -> Result<Inbox, Failure> {
        let consumer = self.client.consumer(queue).ack_timeout(ack_timeout);
        let puller = consumer.puller().await.map_err(consume_failure)?;
        Ok(Inbox { consumer: Served::Pulls { puller, messages, got: VecDeque::new() } })
    }
}

/// A producer.
#[derive(Debug)]
pub struct Sender {
    producer: Producer,
}

impl Sender {
    /// Sends a message; waits while the window is full.
    pub async fn send(&self, body: Bytes) -> Result<Pending, Failure> {
        self.send_with(body, 0, None).await
    }

    /// Like [`Sender::send`], with a priority from 0 to 9 and an optional routing key override.
    pub async fn send_with(
        &self,
        body: Bytes,
        priority: u8,
        key: Option<String>,
    ) -> Result<Pending, Failure> {
        let mut message = Message::new(body).with_priority(priority);
        if let Some(key) = key {
            message = message.and_then(|message| message.with_key(key));
        }
        let message = message
            .map_err(|error| Failure { outcome: Outcome::NotDone, why: error.to_string() })?;
        Ok(Pending { receipt: self.producer.send(message).await.map_err(publish_failure)? })
    }

    /// Sends a message and waits for its confirm.
    pub async fn confirm(&self, body: Bytes) -> Result<(), Failure> {
        self.send(body).await?.outcome().await
    }

    /// Closes the producer once every publish has an outcome. The receipts report any failures.
    pub async fn close(self) {
        self.producer.close().await.ok();
    }
}

/// The confirm of a message, to be awaited.
#[derive(Debug)]
pub struct Pending {
    receipt: Receipt,
}

impl Pending {
    /// Waits for the outcome of the publish.
    pub async fn outcome(self) -> Result<(), Failure> {
        self.receipt.await.map_err(publish_failure)
    }
}

/// A consumer.
#[derive(Debug)]
pub struct Inbox {
    consumer: Served,
}

#[derive(Debug)]
enum Served {
    /// The broker pushes messages up to the prefetch.
    Pushed(Consumer),
    /// The consumer pulls `messages` whenever it has none left.
    Pulls { puller: Puller, messages: u32, got: VecDeque<Delivery> },
}

/// How long a consumer that pulls waits for a message before it asks again.
const PULL_FOR: Duration = Duration::from_secs(1);

impl Inbox {
    /// The name of its queue.
    #[must_use]
    pub fn queue(&self) -> &str {
        match &self.consumer {
            Served::Pushed(consumer) => consumer.queue(),
            Served::Pulls { puller, .. } => puller.queue(),
        }
    }

    /// The next delivery; none when the consumer was detached.
    pub async fn next(&mut self) -> Option<Parcel> {
        let next = match &mut self.consumer {
            Served::Pushed(consumer) => consumer.next().await?,
            Served::Pulls { puller, messages, got } => loop {
                if let Some(delivery) = got.pop_front() {
                    break Ok(delivery);
                }
                match puller.get(*messages, PULL_FOR).await {
                    Ok(more) => got.extend(more),
                    Err(error) => break Err(error),
                }
            },
        };
        match next {
            Ok(delivery) => Some(Parcel { delivery }),
            Err(error) => {
                tracing::warn!(%error, "a consumer was detached");
                None
            }
        }
    }

    /// Closes the consumer, which requeues its unsettled messages.
    pub async fn close(self) {
        match self.consumer {
            Served::Pushed(consumer) => consumer.close().await,
            Served::Pulls { puller, .. } => puller.close().await,
        }
    }
}

/// A delivery.
#[derive(Debug)]
pub struct Parcel {
    delivery: Delivery,
}

impl Parcel {
    #[must_use]
    pub fn body(&self) -> &Bytes {
        self.delivery.body()
    }

    #[must_use]
    pub fn routing_key(&self) -> &str {
        self.delivery.routing_key()
    }

    #[must_use]
    pub fn offset(&self) -> u64 {
        self.delivery.offset()
    }

    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.delivery.epoch()
    }

    #[must_use]
    pub fn redelivered(&self) -> bool {
        self.delivery.redelivered()
    }

    #[must_use]
    pub fn returns(&self) -> u32 {
        self.delivery.requeue_count()
    }

    /// Replies to this request.
    pub async fn reply(&self, body: Bytes) -> Result<(), Failure> {
        self.delivery
            .reply(body)
            .await
            .map_err(|error| Failure { outcome: outcome(error.outcome()), why: error.to_string() })
    }

    /// Acks the message.
    pub fn ack(self) -> Settling {
        Settling { settled: self.delivery.ack() }
    }

    /// Rejects the message.
    pub fn reject(self) -> Settling {
        Settling { settled: self.delivery.reject() }
    }

    /// Requeues the message at its original position.
    pub fn return_(self) -> Settling {
        Settling { settled: self.delivery.requeue() }
    }
}

/// A settle in flight.
#[derive(Debug)]
pub struct Settling {
    settled: Settled,
}

impl Settling {
    /// An upper bound on the epoch in which the settle was confirmed, available after the confirm.
    #[must_use]
    pub fn epoch(&self) -> Option<u64> {
        self.settled.epoch()
    }
}

impl Future for Settling {
    type Output = Result<(), Failure>;

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Self::Output> {
        Pin::new(&mut self.settled).poll(context).map_err(settle_failure)
    }
}

fn consume_failure(error: ConsumeError) -> Failure {
    Failure { outcome: Outcome::NotDone, why: error.to_string() }
}

fn publish_failure(error: PublishError) -> Failure {
    Failure { outcome: outcome(error.outcome()), why: error.to_string() }
}

fn settle_failure(error: SettleError) -> Failure {
    Failure { outcome: outcome(error.outcome()), why: error.to_string() }
}

fn outcome(answer: Answer) -> Outcome {
    match answer {
        Answer::NotDone => Outcome::NotDone,
        Answer::Unknown => Outcome::Unknown,
    }
}
