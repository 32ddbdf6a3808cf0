//! The stream protocol on Bellwether and RabbitMQ: one publisher fills a stream of three replicas,
//! and one consumer replays it. Both use the leader. Only Bellwether syncs before it confirms.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::summary::median;
use bellwether_bench::system::{self, Launch};
use bellwether_client::StreamPosition;
use bellwether_integration_tests::amqp::{Endpoint, Transport};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::certificates::Certificates;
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

const READY_WITHIN: Duration = Duration::from_mins(1);

#[derive(Args, Debug)]
pub struct Options {
    #[arg(long, value_delimiter = ',', default_value = "bellwether,rabbitmq")]
    systems: Vec<System>,
    /// Bytes in each body, up to 10,000
    #[arg(long, value_delimiter = ',', default_value = "100,1024", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    sizes: Vec<u16>,
    /// The least time that a run publishes, and that it replays
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=60))]
    seconds: u64,
    /// Use TLS between the client and the servers
    #[arg(long)]
    tls: bool,
    /// The least megabytes of bodies in each run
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
    count_min: u64,
    sample_min: Duration,
}

/// A cluster's stream ports.
struct Servers<'a> {
    endpoints: Vec<Endpoint>,
    tls: Option<&'a Certificates>,
}

impl Servers<'_> {
    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection> {
        let mut transport = Transport::connect(&endpoint.address).await?;
        if let Some(certificates) = self.tls {
            transport = transport.with_tls(&certificates.connector()?).await?;
        }
        Connection::over(transport, endpoint).await
    }
}

/// Fails if a message is not confirmed or not replayed.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    let mut results = Vec::new();
    let tls = options.tls.then(|| Certificates::for_brokers(1)).transpose()?;
    for system in &options.systems {
        results.extend(match system {
            System::Bellwether => on_bellwether(options, dir, tls.as_ref()).await?,
            System::Rabbitmq => on_rabbitmq(options, tls.as_ref()).await?,
        });
    }
    println!("Bellwether syncs every replica before a confirm, and RabbitMQ none.");
    println!("{}", json!({ "trial": "stream-protocol", "tls": options.tls, "results": results }));
    Ok(true)
}

async fn on_bellwether(
    options: &Options,
    dir: Option<&Path>,
    tls: Option<&Certificates>,
) -> Result<Vec<Value>> {
    let mut setup =
        Setup { folder: dir.map(Path::to_owned), ..Setup::default() }.with_stream_protocol();
    setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
    setup.options.prepare_segments = true;
    if let Some(certificates) = tls {
        // The other ports stay in plaintext, for the cluster's own clients.
        setup.options.arguments.extend([
            format!("--tls-cert={}", certificates.path("broker-1.crt").display()),
            format!("--tls-key={}", certificates.path("broker-1.key").display()),
            "--tls=accept".to_owned(),
        ]);
    }
    let cluster = Cluster::start_with(setup).await?;
    let servers = Servers { endpoints: cluster.stream_endpoints().borrow().clone(), tls };
    measure(&format!("Bellwether {}", env!("CARGO_PKG_VERSION")), &servers, options).await
}

async fn on_rabbitmq(options: &Options, tls: Option<&Certificates>) -> Result<Vec<Value>> {
    let programs = &binary::target_folder().join("peers");
    system::install("rabbitmq", programs)?;
    let launch = Launch::new(system::System::RabbitMq, programs);
    let cluster = RabbitMq::start_with_streams(launch, tls).await?;
    let servers = Servers { endpoints: cluster.plugin_endpoints(), tls };
    measure(&format!("RabbitMQ {}", cluster.version), &servers, options).await
}

async fn measure(system: &str, servers: &Servers<'_>, options: &Options) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for &size in &options.sizes {
        let body: Vec<u8> = (0..size).map(|_| rand::random()).collect();
        let count_min = u64::from(options.megabytes) * 1_000_000 / u64::from(size);
        let sample_min = Duration::from_secs(options.seconds);
        let mut publishes = Vec::new();
        let mut replays = Vec::new();
        for run in 0..options.runs {
            let stream = format!("load-{size}-{run}");
            let load = Load { stream, message: data_message(&body), count_min, sample_min };
            let mut connection = create(servers, &load.stream).await?;
            let (count, rate) = publish(&mut connection, &load).await?;
            publishes.push(rate);
            replays.push(replay_repeatedly(&mut connection, &load, count).await?);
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
async fn create(servers: &Servers<'_>, stream: &str) -> Result<Connection> {
    let endpoints = &servers.endpoints;
    let connect = async || servers.connect(&endpoints[0]).await;
    eventually("the stream port", READY_WITHIN, connect).await?.create(stream).await?;
    eventually("the stream's replicas", READY_WITHIN, async || {
        let request = Request::Metadata { streams: vec![stream.to_owned()] };
        let answer = servers.connect(&endpoints[0]).await?.call(request).await?;
        let Answer::Metadata { brokers, streams } = answer else { bail!("no metadata") };
        ensure!(streams.first().is_some_and(|one| one.replicas.len() == 2), "{streams:?}");
        let leader = brokers.iter().find(|broker| broker.reference == streams[0].leader);
        let port = format!(":{}", leader.context("no leader")?.port);
        let endpoint = endpoints.iter().find(|endpoint| endpoint.address.ends_with(&port));
        servers.connect(endpoint.with_context(|| format!("no node has the port {port}"))?).await
    })
    .await
}

/// Returns the messages that were confirmed, in total and per second.
async fn publish(connection: &mut Connection, load: &Load) -> Result<(u64, f64)> {
    connection.declare_publisher(0, "", &load.stream).await?;
    let begun = Instant::now();
    let mut sent = 0;
    let mut confirmed = 0;
    loop {
        let wants_more = |sent| sent < load.count_min || begun.elapsed() < load.sample_min;
        while sent < confirmed + WINDOW && wants_more(sent) {
            let batch = (sent..sent + BATCH).map(|id| Published::message(id, load.message.clone()));
            connection.send(&ClientFrame::Publish(Publish::new(0, &Vec::from_iter(batch))));
            sent += BATCH;
        }
        if confirmed == sent {
            return Ok((confirmed, confirmed as f64 / begun.elapsed().as_secs_f64()));
        }
        match connection.frame().await? {
            ServerFrame::Confirm { ids, .. } => confirmed += ids.len() as u64,
            other => bail!("unexpected {other:?}"),
        }
    }
}

/// Returns the messages that were received per second.
async fn replay_repeatedly(connection: &mut Connection, load: &Load, count: u64) -> Result<f64> {
    let begun = Instant::now();
    let mut received = 0;
    while received == 0 || begun.elapsed() < load.sample_min {
        replay(connection, load, count).await?;
        received += count;
    }
    Ok(received as f64 / begun.elapsed().as_secs_f64())
}

async fn replay(connection: &mut Connection, load: &Load, count: u64) -> Result<()> {
    connection.subscribe(0, &load.stream, StreamPosition::First, CREDIT, &[]).await?;
    let mut received = 0;
    while received < count {
        let ServerFrame::Deliver(chunk) = connection.frame().await? else { bail!("not a chunk") };
        ensure!(chunk.header.first_offset == received, "{:?} follows {received}", chunk.header);
        ensure!(chunk.messages.last() == Some(&load.message), "a message has changed");
        received += chunk.messages.len() as u64;
        connection.send(&ClientFrame::Credit { subscription: 0, chunks: 1 });
    }
    connection.call(Request::Unsubscribe { subscription: 0 }).await.map(drop)
}
