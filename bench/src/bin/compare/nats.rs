//! NATS JetStream: three servers, one file-backed stream with three replicas per queue, and the
//! `async-nats` client.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use async_nats::jetstream::consumer::{AckPolicy, Consumer, pull};
use async_nats::jetstream::context::{ContextBuilder, PublishAckFuture};
use async_nats::jetstream::stream::{Config, RetentionPolicy, StorageType};
use async_nats::jetstream::{self, Message};
use async_nats::{Client, Subject};
use bellwether_bench::system::{self, Launch, Queue, System};
use bellwether_bench::workload::{Exchange, REPLICAS, Workload};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::http;
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::process::Process;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt};
use tempfile::TempDir;

const READY_WITHIN: Duration = Duration::from_mins(1);

/// The timeout of a request or a publish confirm.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// The name of the one consumer that every stream has.
const CONSUMER: &str = "all";

/// The running servers.
pub struct Nats {
    context: jetstream::Context,
    servers: Vec<Server>,
    processes: Vec<u32>,
    syncing: bool,
    // Dropped last, in this order.
    _running: Vec<Process>,
    _dir: TempDir,
}

struct Server {
    name: String,
    client: Port,
    peers: Port,
    admin: Port,
}

impl system::Cluster for Nats {
    type Producer = BenchProducer;
    type Consumer = BenchConsumer;

    async fn start(Launch { system, programs, .. }: Launch<'_>) -> Result<Nats> {
        let dir = tempfile::Builder::new().prefix("bellwether-bench-nats-").tempdir()?;
        let program = programs.join("nats/nats-server").canonicalize();
        let program = program.context("NATS is not installed: run bench/compare.sh")?;
        let syncing = system == System::NatsSyncing;
        let server = |number| {
            let (client, peers, admin) = (Port::take()?, Port::take()?, Port::take()?);
            anyhow::Ok(Server { name: format!("bench-{number}"), client, peers, admin })
        };
        let servers = (1..=3).map(server).collect::<Result<Vec<_>>>()?;
        let mut running = Vec::new();
        for server in &servers {
            let config = dir.path().join(format!("{}.conf", server.name));
            std::fs::write(&config, server.config(&servers, dir.path(), syncing))?;
            let mut command = Command::new(&program);
            command.arg("--config").arg(&config);
            running.push(Process::start(&server.name, &command, &config.with_extension("log"))?);
        }
        for (server, process) in servers.iter().zip(&running) {
            server.ready().await.with_context(|| process.tail())?;
        }
        let context = context(servers[0].connect().await?, 1);
        let processes = running.iter().map(Process::id).collect();
        Ok(Nats { context, servers, processes, syncing, _running: running, _dir: dir })
    }

    fn version(&self) -> String {
        let sync = if self.syncing { "sync_interval: always" } else { "default sync_interval" };
        let version = self.context.client().server_info().version;
        format!("NATS {version}, {sync}")
    }

    fn processes(&self) -> &[u32] {
        &self.processes
    }

    async fn declare(&self, queue: &Queue) -> Result<()> {
        let stream = self.context.create_stream(Config {
            name: queue.name.clone(),
            subjects: vec![queue.name.clone()],
            // Acked messages are removed, as from a queue. Unlike work-queue retention, interest
            // retention allows cumulative acks.
            retention: match queue.is_stream {
                true => RetentionPolicy::Limits,
                false => RetentionPolicy::Interest,
            },
            storage: StorageType::File,
            num_replicas: REPLICAS,
            ..Config::default()
        });
        // Create the consumer now, because interest retention keeps nothing for later consumers.
        stream.await?.create_consumer(consumer_config(1000)).await?;
        Ok(())
    }

    async fn delete(&self, queue: &Queue) -> Result<()> {
        self.context.delete_stream(&queue.name).await?;
        Ok(())
    }

    async fn bind(&self, _: &Queue, _: Exchange, _: &[String]) -> Result<()> {
        bail!("NATS has no exchanges")
    }

    async fn producer(
        &self,
        number: usize,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<BenchProducer> {
        let server = match queues {
            [queue] => self.leader_of(queue).await?,
            _ => &self.servers[system::home(number, queues)],
        };
        let subjects = queues.iter().map(|queue| Subject::from(queue.name.as_str())).collect();
        Ok(BenchProducer { context: context(server.connect().await?, workload.window), subjects })
    }

    async fn consumer(&self, queue: &Queue, prefetch: Option<u32>) -> Result<BenchConsumer> {
        let prefetch = prefetch.context("a NATS consumer needs a prefetch")?;
        let client = self.leader_of(queue).await?.connect().await?;
        let stream = context(client.clone(), 1).get_stream(&queue.name).await?;
        // Reusing the name updates the existing consumer's prefetch.
        let consumer: Consumer<pull::Config> =
            stream.create_consumer(consumer_config(prefetch)).await?;
        let messages = consumer.stream().max_messages_per_batch(prefetch as usize).messages();
        Ok(BenchConsumer { messages: messages.await?, last: None, client })
    }
}

impl Nats {
    /// The server that leads the queue's stream. Connecting there saves a hop.
    async fn leader_of(&self, queue: &Queue) -> Result<&Server> {
        let what = format!("a leader of {}", queue.name);
        eventually(&what, READY_WITHIN, async || {
            let mut stream = self.context.get_stream(&queue.name).await?;
            let cluster = stream.info().await?.cluster.as_ref();
            let leader = cluster.and_then(|cluster| cluster.leader.as_deref());
            self.servers.iter().find(|server| Some(server.name.as_str()) == leader).context("none")
        })
        .await
    }
}

fn consumer_config(prefetch: u32) -> pull::Config {
    pull::Config {
        durable_name: Some(CONSUMER.to_owned()),
        // Acks are cumulative.
        ack_policy: AckPolicy::All,
        ack_wait: REQUEST_TIMEOUT,
        max_ack_pending: i64::from(prefetch),
        ..pull::Config::default()
    }
}

fn context(client: Client, window: usize) -> jetstream::Context {
    ContextBuilder::new()
        .timeout(REQUEST_TIMEOUT)
        .max_ack_inflight(window + 1)
        .backpressure_on_inflight(true)
        .build(client)
}

impl Server {
    fn config(&self, all: &[Server], dir: &Path, syncing: bool) -> String {
        let routes = all.iter().map(|server| format!("nats://{}", server.peers.address()));
        let routes: Vec<String> = routes.collect();
        format!(
            "server_name: {name}\nlisten: \"{client}\"\nhttp: \"{admin}\"\n\
             jetstream {{\n store_dir: \"{store}\"\n{sync}}}\n\
             cluster {{\n name: bench\n listen: \"{peers}\"\n routes: [{routes}]\n}}\n",
            name = self.name,
            client = self.client.address(),
            admin = self.admin.address(),
            store = dir.join(&self.name).display(),
            sync = if syncing { " sync_interval: always\n" } else { "" },
            peers = self.peers.address(),
            routes = routes.join(", "),
        )
    }

    async fn ready(&self) -> Result<()> {
        eventually("a NATS server to be ready", READY_WITHIN, async || {
            let (status, why) = http::get(&self.admin.address(), "/healthz").await?;
            ensure!(status == 200, "the health check returned {status}: {why}");
            Ok(())
        })
        .await
    }

    async fn connect(&self) -> Result<Client> {
        let client = async_nats::connect(self.client.address()).await;
        client.with_context(|| format!("connecting to {}", self.name))
    }
}

pub struct BenchProducer {
    context: jetstream::Context,
    subjects: Vec<Subject>,
}

impl system::Producer for BenchProducer {
    type Confirm = BoxFuture<'static, Result<()>>;

    async fn send(&mut self, queue: usize, body: Bytes) -> Result<Self::Confirm> {
        let published = self.context.publish(self.subjects[queue].clone(), body).await?;
        Ok(confirmed(published).boxed())
    }

    async fn close(self) -> Result<()> {
        Ok(())
    }
}

async fn confirmed(published: PublishAckFuture) -> Result<()> {
    published.into_future().map_ok(drop).map_err(Into::into).await
}

pub struct BenchConsumer {
    messages: pull::Stream,
    /// The last message received.
    last: Option<Message>,
    client: Client,
}

impl system::Consumer for BenchConsumer {
    async fn take(&mut self, max: usize, bodies: &mut Vec<Bytes>) -> Result<()> {
        let mut next = self.messages.next().await;
        loop {
            let message = next.context("the consumer has ended")??;
            bodies.push(message.payload.clone());
            self.last = Some(message);
            if bodies.len() >= max {
                return Ok(());
            }
            match self.messages.next().now_or_never() {
                Some(more) => next = more,
                None => return Ok(()),
            }
        }
    }

    async fn acknowledge(&mut self) -> Result<()> {
        let last = self.last.take().context("there is no message to ack")?;
        last.ack().await.map_err(|error| anyhow!(error))
    }

    async fn close(self) -> Result<()> {
        Ok(self.client.flush().await?)
    }
}
