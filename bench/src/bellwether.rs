//! Bellwether: three brokers on a ZooKeeper ensemble of three, and the bundled client.

use anyhow::{Context, Result, ensure};
use bellwether_client::{
    Client, Consumer, Delivery, ExchangeKind, Message, Producer, Receipt, Settled, Verdict,
};
use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::cluster::Cluster;
use bytes::Bytes;
use futures::FutureExt;
use tokio_util::sync::CancellationToken;

use crate::system::{self, Launch, Queue};
use crate::workload::{Exchange, Workload, topic_key};

/// The concurrency of a worker, as in the manual.
const HANDLERS: usize = 16;

/// The running brokers and their ensemble.
pub struct Bellwether {
    /// `None` if the caller owns the cluster.
    cluster: Option<Cluster>,
    addresses: Vec<String>,
    processes: Vec<u32>,
    /// The client that declares and deletes queues.
    client: Client,
}

impl Bellwether {
    /// Connects to a running cluster. The CPU time of its processes is not measured.
    pub async fn connect(cluster: &Cluster) -> Result<Bellwether> {
        let client = Client::connect(cluster.addresses()).await?;
        Ok(Bellwether {
            cluster: None,
            addresses: cluster.addresses(),
            processes: Vec::new(),
            client,
        })
    }
}

impl system::Cluster for Bellwether {
    type Producer = BenchProducer;
    type Consumer = BenchConsumer;

    async fn start(launch: Launch<'_>) -> Result<Bellwether> {
        let mut cluster = Cluster::start_with(launch.setup()).await?;
        let ensemble = cluster.ensemble().whereabouts()?;
        let mut processes: Vec<u32> = ensemble.iter().map(|server| server.process_id).collect();
        for broker in cluster.brokers() {
            processes.push(broker.process_id()?);
        }
        let connected = Bellwether::connect(&cluster).await?;
        Ok(Bellwether { cluster: Some(cluster), processes, ..connected })
    }

    fn version(&self) -> String {
        format!("Bellwether {}", env!("CARGO_PKG_VERSION"))
    }

    fn processes(&self) -> &[u32] {
        &self.processes
    }

    fn brokers(&self) -> &[Broker] {
        self.cluster.as_ref().map(Cluster::all_brokers).unwrap_or_default()
    }

    async fn declare(&self, queue: &Queue) -> Result<()> {
        // Queues have three replicas by default.
        self.client.declare(&queue.name).await?;
        Ok(())
    }

    async fn delete(&self, queue: &Queue) -> Result<()> {
        Ok(self.client.delete(&queue.name).await?)
    }

    async fn bind(&self, queue: &Queue, exchange: Exchange, keys: &[String]) -> Result<()> {
        let kind = match exchange {
            Exchange::Topic => ExchangeKind::Topic,
            Exchange::Fanout => ExchangeKind::Fanout,
        };
        self.client.declare_exchange(exchange.name(), kind).await?;
        for key in keys {
            self.client.bind(exchange.name(), &queue.name, key).await?;
        }
        Ok(())
    }

    async fn producer(
        &self,
        _: usize,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<BenchProducer> {
        let client = Client::connect(self.addresses.clone()).await?;
        let keys = workload.routing_keys(queues);
        let first = keys.first().context("a producer needs a routing key")?;
        let producer = match workload.exchange() {
            Some(exchange) => client.producer().exchange(exchange.name()).routing_key(first),
            None => client.producer().to_queue(first),
        };
        // Only the message count limits the window, as with the other clients.
        let producer = producer.window(workload.window).window_bytes(usize::MAX).start().await?;
        let addressed = keys.iter().map(|key| Message::default().with_key(key));
        let addressed = addressed.collect::<Result<_, _>>()?;
        Ok(BenchProducer { producer, addressed, _client: client })
    }

    async fn consumer(&self, queue: &Queue, prefetch: Option<u32>) -> Result<BenchConsumer> {
        let client = Client::connect(self.addresses.clone()).await?;
        let consumer = match prefetch {
            Some(prefetch) => client.consumer(&queue.name).prefetch(prefetch).start().await?,
            None => client.consumer(&queue.name).start().await?,
        };
        Ok(BenchConsumer { consumer, taken: Vec::new(), settled: None, _client: client })
    }
}

pub struct BenchProducer {
    producer: Producer,
    /// An empty message for each prepared routing key.
    addressed: Vec<Message>,
    _client: Client,
}

impl system::Producer for BenchProducer {
    type Confirm = Confirmed;

    async fn send(&mut self, key: usize, body: Bytes) -> Result<Confirmed> {
        let message = match self.addressed.get(key) {
            Some(_) if self.addressed.len() == 1 => Message::new(body),
            Some(addressed) => addressed.clone().with_body(body),
            None => Message::new(body).with_key(topic_key(key))?,
        };
        Ok(Confirmed(self.producer.send(message).await?))
    }

    async fn close(self) -> Result<()> {
        Ok(self.producer.close().await?)
    }
}

pub struct Confirmed(Receipt);

impl Future for Confirmed {
    type Output = Result<()>;

    fn poll(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<()>> {
        self.0.poll_unpin(context).map_err(Into::into)
    }
}

pub struct BenchConsumer {
    consumer: Consumer,
    taken: Vec<Delivery>,
    /// The last ack. When it is confirmed, so are all earlier ones.
    settled: Option<Settled>,
    _client: Client,
}

impl system::Consumer for BenchConsumer {
    async fn take(&mut self, max: usize, bodies: &mut Vec<Bytes>) -> Result<()> {
        let mut next = self.consumer.next().await;
        loop {
            let delivery = next.context("the consumer has ended")??;
            bodies.push(delivery.body().clone());
            self.taken.push(delivery);
            if self.taken.len() >= max {
                return Ok(());
            }
            match self.consumer.next().now_or_never() {
                Some(more) => next = more,
                None => return Ok(()),
            }
        }
    }

    async fn acknowledge(&mut self) -> Result<()> {
        self.settled = match self.taken.len() {
            1 => self.taken.pop().map(Delivery::ack),
            _ => Some(self.consumer.ack_all(self.taken.drain(..))),
        };
        Ok(())
    }

    async fn close(self) -> Result<()> {
        if let Some(settled) = self.settled {
            settled.await?;
        }
        self.consumer.close().await;
        Ok(())
    }

    async fn run_worker(
        self,
        mut handler: impl FnMut(&[u8]) + Send,
        stop: CancellationToken,
    ) -> Result<()> {
        let worker = self.consumer.worker().concurrency(HANDLERS).until(stop.cancelled_owned());
        let running = worker.run(|delivery| {
            handler(delivery.body());
            std::future::ready(Verdict::Ack)
        });
        let unconfirmed = running.await?.unconfirmed;
        ensure!(unconfirmed == 0, "{unconfirmed} acks were not confirmed");
        Ok(())
    }
}
