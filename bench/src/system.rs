//! The systems under test, and the interface through which a workload drives each of them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::sites::{Layout, Sites};
use bytes::Bytes;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::workload::{Exchange, REPLICAS, Workload};

/// A system under test.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Bellwether on a ZooKeeper ensemble
    Bellwether,
    /// The same over AMQP, with the client that loads RabbitMQ
    BellwetherAmqp,
    /// RabbitMQ, quorum queues
    #[value(name = "rabbitmq")]
    #[serde(rename = "rabbitmq")]
    RabbitMq,
    /// RabbitMQ, classic queues, which have one replica
    #[value(name = "rabbitmq-classic")]
    #[serde(rename = "rabbitmq-classic")]
    RabbitMqClassic,
    /// NATS JetStream with `sync_interval: always`
    NatsSyncing,
    /// NATS JetStream with default settings
    Nats,
    /// Three plain files, written and synced concurrently: the disk's upper limit
    Files,
}

impl System {
    /// The systems that have a column in the ratio tables.
    pub const WITH_RATIOS: [System; 3] =
        [System::Bellwether, System::BellwetherAmqp, System::RabbitMq];

    pub fn name(self) -> &'static str {
        match self {
            System::Bellwether => "Bellwether",
            System::BellwetherAmqp => "Bellwether, AMQP",
            System::RabbitMq => "RabbitMQ",
            System::RabbitMqClassic => "RabbitMQ, classic",
            System::NatsSyncing => "NATS, syncing",
            System::Nats => "NATS, default",
            System::Files => "Three plain files",
        }
    }

    /// What has happened when a publish is confirmed.
    pub fn confirms(self) -> &'static str {
        match self {
            System::Bellwether | System::BellwetherAmqp => {
                "synced (fdatasync) by every in-sync replica, of which there are at least two; here three"
            }
            System::RabbitMq => {
                "synced (fsync of the log) by a majority of the replicas; in a stream, written by \
                 a majority and not synced"
            }
            System::RabbitMqClassic => "written by the one node that has the queue, not synced",
            System::NatsSyncing => "written and synced by a majority of the replicas",
            System::Nats => {
                "written by a majority of the replicas, not synced: files are synced every two minutes"
            }
            System::Files => {
                "written to three preallocated files, each of which is synced (fdatasync) after every MiB"
            }
        }
    }
}

/// How to start a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Launch<'a> {
    pub system: System,
    /// The directory in which the peers' servers are installed.
    pub programs: &'a Path,
    /// Whether a cold start is measured. Only then do Bellwether brokers prepare journal segments
    /// while idle, as they do by default. Otherwise those writes could fall into a measurement.
    pub is_cold: bool,
    /// The Bellwether binary, if it is not the one under test.
    pub binary: Option<&'a Path>,
    /// The round trip between any two servers, if they stand in distant sites.
    pub round_trip: Option<Duration>,
}

impl<'a> Launch<'a> {
    /// A warm cluster of the current build, in one site.
    #[must_use]
    pub fn new(system: System, programs: &'a Path) -> Launch<'a> {
        Launch { system, programs, is_cold: false, binary: None, round_trip: None }
    }

    /// The setup of a Bellwether cluster.
    #[must_use]
    pub fn setup(&self) -> Setup {
        let mut setup = Setup::default();
        setup.options.prepare_segments = self.is_cold;
        setup.options.binary = self.binary.map(Into::into);
        setup.sites = self.round_trip.map(|round_trip| Sites { layout: Layout::Three, round_trip });
        setup
    }
}

/// Installs the programs that `install.sh` knows as `name`, if they are missing.
pub fn install(name: &str, programs: &Path) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh");
    let installed = std::process::Command::new(script).arg(programs).arg(name).status()?;
    anyhow::ensure!(installed.success(), "installing {name} failed; leave it out with --systems");
    Ok(())
}

/// Three running servers. Dropping the value stops them.
#[expect(async_fn_in_trait, reason = "one task drives a cluster, so futures need not be Send")]
pub trait Cluster: Sized {
    type Producer: Producer;
    type Consumer: Consumer;

    /// Starts the servers in a temporary directory, and returns once they serve.
    async fn start(launch: Launch<'_>) -> Result<Self>;

    /// The servers' version.
    fn version(&self) -> String;

    /// The process IDs of all servers and their supporting processes.
    fn processes(&self) -> &[u32];

    /// The servers, if they are Bellwether brokers.
    fn brokers(&self) -> &[Broker] {
        &[]
    }

    /// The servers' AMQP ports, if workloads use them.
    fn amqp_endpoints(&self) -> &[Endpoint] {
        &[]
    }

    /// Declares a durable queue with three replicas.
    async fn declare(&self, queue: &Queue) -> Result<()>;

    async fn delete(&self, queue: &Queue) -> Result<()>;

    /// Declares `exchange` and binds `queue` to it with each key, waiting for each reply.
    async fn bind(&self, queue: &Queue, exchange: Exchange, keys: &[String]) -> Result<()>;

    /// The workload's producer with this number, on its own connection.
    async fn producer(
        &self,
        number: usize,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<Self::Producer>;

    /// A consumer on its own connection. `None` is the client's default prefetch.
    async fn consumer(&self, queue: &Queue, prefetch: Option<u32>) -> Result<Self::Consumer>;
}

/// A queue of one run.
#[derive(Clone, Debug)]
pub struct Queue {
    pub name: String,
    /// The zero-based index. It spreads the leaders on systems where the client chooses them.
    pub number: usize,
    pub is_stream: bool,
}

impl Queue {
    /// The AMQP type: a stream, or else `usual`.
    #[must_use]
    pub fn queue_type(&self, usual: &'static str) -> &'static str {
        if self.is_stream { "stream" } else { usual }
    }
}

/// The server that a producer connects to if its client does not find the leader itself: the leader
/// of its only queue, or otherwise each server in rotation.
#[must_use]
pub fn home(producer: usize, queues: &[Queue]) -> usize {
    match queues {
        [queue] => queue.number % REPLICAS,
        _ => producer % REPLICAS,
    }
}

pub trait Producer: Send + 'static {
    /// Completes when the message is confirmed. An error means that the publish failed or its
    /// outcome is unknown.
    type Confirm: Future<Output = Result<()>> + Send + Unpin + 'static;

    /// Publishes with the routing key of this index (see [`Workload::routing_keys`]).
    fn send(
        &mut self,
        key: usize,
        body: Bytes,
    ) -> impl Future<Output = Result<Self::Confirm>> + Send;

    /// Closes the producer gracefully.
    fn close(self) -> impl Future<Output = Result<()>> + Send;
}

pub trait Consumer: Sized + Send + 'static {
    /// Waits for a message, and also takes those that have already arrived, up to `max` in total.
    /// Cancel-safe.
    fn take(
        &mut self,
        max: usize,
        bodies: &mut Vec<Bytes>,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Acks all taken messages at once.
    fn acknowledge(&mut self) -> impl Future<Output = Result<()>> + Send;

    /// Waits for the last ack's outcome, if the system reports it, and disconnects.
    fn close(self) -> impl Future<Output = Result<()>> + Send;

    /// Passes each body to `handler` through the client's own consume loop, until `stop`.
    fn run_worker(
        self,
        _handler: impl FnMut(&[u8]) + Send,
        _stop: CancellationToken,
    ) -> impl Future<Output = Result<()>> + Send {
        async { bail!("this client has no worker API") }
    }
}
