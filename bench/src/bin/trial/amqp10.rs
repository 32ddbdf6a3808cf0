//! AMQP 1.0 on Bellwether and RabbitMQ: one link fills a quorum queue, and another drains it. Also
//! measures the memory of idle connections.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_amqp::Field;
use bellwether_amqp10::{DeliveryState, Disposition, Performative, Role};
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::summary::median;
use bellwether_bench::system::{self, Launch};
use bellwether_integration_tests::amqp::{self, Endpoint};
use bellwether_integration_tests::amqp10::{self, Connection, Event};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use clap::{Args, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::degraded::DEFAULT_SESSION_TIMEOUT;
use crate::memory::anonymous_kib;

/// The time allowed for one fill or one drain.
const PHASE_TIMEOUT: Duration = Duration::from_mins(5);
/// The idle time before memory is read.
const SETTLE: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
pub struct Options {
    #[arg(long, value_delimiter = ',', default_value = "bellwether,rabbitmq")]
    systems: Vec<System>,
    /// Messages in each run
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    messages: u32,
    /// Bytes in each body. A message must fit in one frame
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u16).range(..=60_000))]
    size: u16,
    /// The sender's unsettled messages, and the receiver's credit
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(2..))]
    window: u32,
    /// Runs, each on a new queue. The result is their median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Idle connections, each with a session and a receiver
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    Bellwether,
    Rabbitmq,
}

/// The one of a system's three servers that the clients use.
struct Server {
    version: String,
    endpoint: Endpoint,
    process: u32,
}

/// Fails if a message is not accepted or not delivered.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut results = Vec::new();
    for system in &options.systems {
        results.push(match system {
            System::Bellwether => on_bellwether(options, dir).await?,
            System::Rabbitmq => on_rabbitmq(options).await?,
        });
    }
    println!("{}", json!({ "trial": "amqp10", "results": results }));
    Ok(true)
}

async fn on_bellwether(options: &Options, dir: Option<&Path>) -> Result<Value> {
    let mut setup = Setup { folder: dir.map(Path::to_owned), ..Setup::default() }.with_amqp();
    setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
    setup.options.prepare_segments = true;
    let mut cluster = Cluster::start_with(setup).await?;
    let server = Server {
        version: format!("Bellwether {}", env!("CARGO_PKG_VERSION")),
        endpoint: cluster.broker(1).amqp_endpoint(),
        process: cluster.broker(1).process_id()?,
    };
    measure(&server, options).await
}

async fn on_rabbitmq(options: &Options) -> Result<Value> {
    let programs = &binary::target_folder().join("peers");
    system::install("rabbitmq", programs)?;
    let launch = Launch::new(system::System::RabbitMq, programs);
    let cluster = RabbitMq::start_with(launch, "").await?;
    let server = Server {
        version: format!("RabbitMQ {}", cluster.version),
        endpoint: cluster.servers.endpoints[0].clone(),
        process: cluster.servers.processes[0],
    };
    measure(&server, options).await
}

async fn measure(server: &Server, options: &Options) -> Result<Value> {
    let Server { version, endpoint, .. } = server;
    // First, because connections would otherwise reuse memory that the messages have freed.
    let kib = kib_per_connection(server, options.connections).await?;
    let mut fills = Vec::new();
    let mut drains = Vec::new();
    for run in 0..options.runs {
        let address = declare(endpoint, &format!("load-{run}")).await?;
        let filling = timeout(PHASE_TIMEOUT, fill(endpoint, &address, options));
        fills.push(filling.await.context("the fill did not end")??);
        let draining = timeout(PHASE_TIMEOUT, drain(endpoint, &address, options));
        drains.push(draining.await.context("the drain did not end")??);
    }
    let [fill, drain] = [fills, drains].map(median);
    println!("{version:<18} fill {fill:.0}/s, drain {drain:.0}/s, {kib:.1} KiB per connection");
    Ok(json!({
        "system": version,
        "fill_per_second": fill,
        "drain_per_second": drain,
        "kib_per_connection": kib,
    }))
}

async fn kib_per_connection(server: &Server, count: u32) -> Result<f64> {
    let address = declare(&server.endpoint, "idle").await?;
    tokio::time::sleep(SETTLE).await;
    let before = anonymous_kib(server.process)?;
    let mut idle = tokio::task::JoinSet::new();
    for _ in 0..count {
        let mut connection = Connection::open(&server.endpoint).await?;
        connection.attach(amqp10::receiver(&address)).await?;
        // Waiting answers the server's heartbeats.
        idle.spawn(async move { while connection.event().await.is_ok() {} });
    }
    tokio::time::sleep(SETTLE).await;
    let growth = anonymous_kib(server.process)? as f64 - before as f64;
    ensure!(idle.try_join_next().is_none(), "the server closed an idle connection");
    idle.shutdown().await;
    tokio::time::sleep(SETTLE).await;
    Ok(growth / f64::from(count))
}

/// Declares a quorum queue, and returns its address.
async fn declare(endpoint: &Endpoint, queue: &str) -> Result<String> {
    let arguments = [("x-queue-type", Field::text("quorum"))].into_iter().collect();
    amqp::Connection::open(endpoint).await?.declare_queue(queue, arguments).await?;
    Ok(format!("/queues/{queue}"))
}

/// Returns the messages that were accepted per second.
async fn fill(endpoint: &Endpoint, address: &str, options: &Options) -> Result<f64> {
    let body: Vec<u8> = (0..options.size).map(|_| rand::random()).collect();
    let payload = amqp10::message(body).encode();
    let mut connection = Connection::open(endpoint).await?;
    let link = connection.attach(amqp10::sender(address)).await?.handle;
    let begun = Instant::now();
    let mut sent = 0;
    let mut accepted = 0;
    let mut session_limit = 0;
    while accepted < options.messages {
        match connection.event().await? {
            Event::Flow(flow) => {
                session_limit =
                    flow.next_incoming_id.unwrap_or(0).saturating_add(flow.incoming_window);
            }
            Event::Disposition(Disposition { first, last, state, .. }) => {
                ensure!(state == Some(DeliveryState::Accepted), "message {first} is {state:?}");
                accepted += last.unwrap_or(first) - first + 1;
            }
            other => bail!("unexpected {other:?}"),
        }
        let end = options.window.saturating_add(accepted).min(options.messages).min(session_limit);
        while sent < end && connection.credit(link) > 0 {
            connection.transfer(link, &payload);
            sent += 1;
        }
    }
    let rate = f64::from(accepted) / begun.elapsed().as_secs_f64();
    connection.close().await?;
    Ok(rate)
}

/// Returns the messages that were received per second. Accepts half a window at a time.
async fn drain(endpoint: &Endpoint, address: &str, options: &Options) -> Result<f64> {
    let mut connection = Connection::open(endpoint).await?;
    let link = connection.receiver(address, options.window).await?;
    let begun = Instant::now();
    let mut received = 0_u32;
    let mut unsettled_from = None;
    while received < options.messages {
        let delivery = match connection.event().await? {
            Event::Delivery(delivery) => delivery,
            Event::Flow(_) => continue,
            other => bail!("unexpected {other:?}"),
        };
        ensure!(delivery.body().len() == usize::from(options.size), "a body has changed its size");
        received += 1;
        let first = *unsettled_from.get_or_insert(delivery.id);
        if received.is_multiple_of(options.window / 2) || received == options.messages {
            connection.send(&Performative::Disposition(Disposition {
                role: Role::Receiver,
                first,
                last: Some(delivery.id),
                settled: true,
                state: Some(DeliveryState::Accepted),
                ..Disposition::default()
            }));
            connection.flow(link, options.window, false);
            unsettled_from = None;
        }
    }
    let rate = f64::from(received) / begun.elapsed().as_secs_f64();
    connection.close().await?;
    Ok(rate)
}
