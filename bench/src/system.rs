//! The systems that are compared, and what a load wants of each: a cluster of three servers on this machine, queues, producers and consumers.

use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::workload::REPLICAS;

/// Who is measured.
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
    /// NATS JetStream with `sync_interval: always`
    NatsSyncing,
    /// NATS JetStream as it comes
    Nats,
    /// Three plain files, written and synced at once: what the disk gives at best
    Files,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::Bellwether => "Bellwether",
            System::BellwetherAmqp => "Bellwether, AMQP",
            System::RabbitMq => "RabbitMQ",
            System::NatsSyncing => "NATS, syncing",
            System::Nats => "NATS, default",
            System::Files => "three plain files",
        }
    }

    /// What has happened when a publish is confirmed.
    pub fn confirms(self) -> &'static str {
        match self {
            System::Bellwether | System::BellwetherAmqp => {
                "synced (fdatasync) by every in-sync replica, of which there are at least two; here three"
            }
            System::RabbitMq => "synced (fsync of the log) by a majority of the replicas",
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

/// Three running servers, which end with this value.
#[expect(async_fn_in_trait, reason = "one task drives a cluster: its futures go nowhere else")]
pub trait Cluster: Sized {
    type Producer: Producer;
    type Consumer: Consumer;

    /// Starts them in a temporary folder; `programs` is where those of the peers are. Returns when they serve.
    async fn start(system: System, programs: &Path) -> Result<Self>;

    /// What the servers say they are.
    fn version(&self) -> String;

    /// The processes of all servers, with everything that they need.
    fn processes(&self) -> &[u32];

    /// Makes a durable queue with three replicas.
    async fn declare(&self, queue: &Queue) -> Result<()>;

    async fn delete(&self, queue: &Queue) -> Result<()>;

    /// The producer of this number, on a connection of its own, for these queues.
    async fn producer(
        &self,
        number: usize,
        queues: &[Queue],
        window: usize,
    ) -> Result<Self::Producer>;

    /// A consumer on a connection of its own.
    async fn consumer(&self, queue: &Queue, prefetch: u32) -> Result<Self::Consumer>;
}

/// A queue of one run.
#[derive(Clone, Debug)]
pub struct Queue {
    pub name: String,
    /// From zero. Where the client says which server leads a queue, it spreads them by this.
    pub number: usize,
}

/// The server that a producer connects to, where the client does not find the right one by itself: the one that leads its only queue, or
/// each another.
#[must_use]
pub fn home(producer: usize, queues: &[Queue]) -> usize {
    match queues {
        [queue] => queue.number % REPLICAS,
        _ => producer % REPLICAS,
    }
}

pub trait Producer: Send + 'static {
    /// Ready when the message is confirmed. An error: it was not, or nobody knows.
    type Confirm: Future<Output = Result<()>> + Send + Unpin + 'static;

    /// Sends to the queue of this number.
    fn send(
        &mut self,
        queue: usize,
        body: Bytes,
    ) -> impl Future<Output = Result<Self::Confirm>> + Send;

    /// Ends it, in order.
    fn close(self) -> impl Future<Output = Result<()>> + Send;
}

pub trait Consumer: Send + 'static {
    /// Waits for a message, and takes what else has arrived: `most` at most. Loses nothing when it is dropped before it is ready.
    fn take(
        &mut self,
        most: usize,
        bodies: &mut Vec<Bytes>,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Acknowledges everything taken, in one go.
    fn acknowledge(&mut self) -> impl Future<Output = Result<()>> + Send;

    /// Waits until the last acknowledgement is done, as far as the system tells, and ends it.
    fn close(self) -> impl Future<Output = Result<()>> + Send;
}
