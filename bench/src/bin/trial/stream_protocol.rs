//! The stream protocol on Bellwether and RabbitMQ: one publisher fills a stream of three replicas,
//! and one consumer replays it. Both use the leader. Only Bellwether syncs before it confirms.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::summary::median;
use bellwether_bench::system::{self, Launch};
use bellwether_client::StreamPosition;
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::stream::{
    Answer, ClientFrame, Connection, Publish, Published, Request, ServerFrame, data_message,
};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::degraded::DEFAULT_SESSION_TIMEOUT;

/// The messages in a frame, the unconfirmed messages, and a consumer's credit in chunks.
const BATCH: u64 = 100;
const WINDOW: u64 = 10_000;
const CREDIT: u16 = 10;

const READY_WITHIN: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub struct Options {
    #[arg(long, value_delimiter = ',', default_value = "bellwether,rabbitmq")]
    systems: Vec<System>,
    /// Bytes in each body, up to 10,000
    #[arg(long, value_delimiter = ',', default_value = "100,1024", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    sizes: Vec<u16>,
    /// Megabytes of bodies in each run
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Runs, each on a new stream. The result is their median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    Bellwether,
    Rabbitmq,
}

/// One run's stream and its contents.
struct Load {
    stream: String,
    message: Bytes,
    count: u64,
}

/// Fails if a message is not confirmed or not replayed.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    let mut results = Vec::new();
    for system in &options.systems {
        results.extend(match system {
            System::Bellwether => on_bellwether(options, dir).await?,
            System::Rabbitmq => on_rabbitmq(options).await?,
        });
    }
    println!("Bellwether syncs every replica before a confirm, and RabbitMQ none.");
    println!("{}", json!({ "trial": "stream-protocol", "results": results }));
    Ok(true)
}

async fn on_bellwether(options: &Options, dir: Option<&Path>) -> Result<Vec<Value>> {
    let mut setup =
        Setup { folder: dir.map(Path::to_owned), ..Setup::default() }.with_stream_protocol();
    setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
    setup.options.prepare_segments = true;
    let cluster = Cluster::start_with(setup).await?;
    let endpoints = cluster.stream_endpoints().borrow().clone();
    measure(&format!("Bellwether {}", env!("CARGO_PKG_VERSION")), &endpoints, options).await
}

async fn on_rabbitmq(options: &Options) -> Result<Vec<Value>> {
    let programs = &binary::target_folder().join("peers");
    system::install("rabbitmq", programs)?;
    let launch = Launch::new(system::System::RabbitMq, programs);
    let cluster = RabbitMq::start_with_streams(launch).await?;
    measure(&format!("RabbitMQ {}", cluster.version), &cluster.plugin_endpoints(), options).await
}

async fn measure(system: &str, endpoints: &[Endpoint], options: &Options) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for &size in &options.sizes {
        let body: Vec<u8> = (0..size).map(|_| rand::random()).collect();
        let count = u64::from(options.megabytes) * 1_000_000 / u64::from(size) / BATCH * BATCH;
        let mut publishes = Vec::new();
        let mut replays = Vec::new();
        for run in 0..options.runs {
            let load =
                Load { stream: format!("load-{size}-{run}"), message: data_message(&body), count };
            let mut connection = create(endpoints, &load.stream).await?;
            publishes.push(publish(&mut connection, &load).await?);
            replays.push(replay(&mut connection, &load).await?);
            connection.call(Request::Delete { stream: load.stream }).await?;
        }
        let [publish, replay] = [publishes, replays].map(median);
        println!("{system:<18} {size:>5} bytes: publish {publish:.0}/s, replay {replay:.0}/s");
        rows.push(json!({
            "system": system,
            "bytes": size,
            "publish_per_second": publish,
            "replay_per_second": replay,
        }));
    }
    Ok(rows)
}

/// Creates a stream, and connects to its leader once it has two followers.
async fn create(endpoints: &[Endpoint], stream: &str) -> Result<Connection> {
    let connect = async || Connection::open(&endpoints[0]).await;
    eventually("the stream port", READY_WITHIN, connect).await?.create(stream).await?;
    eventually("the stream's replicas", READY_WITHIN, async || {
        let request = Request::Metadata { streams: vec![stream.to_owned()] };
        let answer = Connection::open(&endpoints[0]).await?.call(request).await?;
        let Answer::Metadata { brokers, streams } = answer else { bail!("no metadata") };
        ensure!(streams.first().is_some_and(|one| one.replicas.len() == 2), "{streams:?}");
        let leader = brokers.iter().find(|broker| broker.reference == streams[0].leader);
        let port = format!(":{}", leader.context("no leader")?.port);
        let endpoint = endpoints.iter().find(|endpoint| endpoint.address.ends_with(&port));
        Connection::open(endpoint.with_context(|| format!("no node has the port {port}"))?).await
    })
    .await
}

/// Returns the messages that were confirmed per second.
async fn publish(connection: &mut Connection, load: &Load) -> Result<f64> {
    connection.declare_publisher(0, "", &load.stream).await?;
    let begun = Instant::now();
    let mut sent = 0;
    let mut confirmed = 0;
    while confirmed < load.count {
        while sent < load.count.min(confirmed + WINDOW) {
            let batch = (sent..sent + BATCH).map(|id| Published::message(id, load.message.clone()));
            connection.send(&ClientFrame::Publish(Publish::new(0, &Vec::from_iter(batch))));
            sent += BATCH;
        }
        match connection.frame().await? {
            ServerFrame::Confirm { ids, .. } => confirmed += ids.len() as u64,
            other => bail!("unexpected {other:?}"),
        }
    }
    Ok(confirmed as f64 / begun.elapsed().as_secs_f64())
}

/// Returns the messages that were received per second.
async fn replay(connection: &mut Connection, load: &Load) -> Result<f64> {
    let begun = Instant::now();
    connection.subscribe(0, &load.stream, StreamPosition::First, CREDIT, &[]).await?;
    let mut received = 0;
    while received < load.count {
        let ServerFrame::Deliver(chunk) = connection.frame().await? else { bail!("not a chunk") };
        ensure!(chunk.header.first_offset == received, "{:?} follows {received}", chunk.header);
        ensure!(chunk.messages.last() == Some(&load.message), "a message has changed");
        received += chunk.messages.len() as u64;
        connection.send(&ClientFrame::Credit { subscription: 0, chunks: 1 });
    }
    Ok(received as f64 / begun.elapsed().as_secs_f64())
}
