//! The partitioned stream workload. Two groups read every partition while their members join and
//! die: one acks over the native protocol and AMQP, and one stores offsets over the stream protocol.
//!
//! Each key has one partition, and each partition one producer that numbers its messages. A group
//! that sees those numbers ascend, and skips no offset, therefore sees each key in order (G17).

mod members;
mod producers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::{PartitionedStream, StreamOptions};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{DRAINED_WITHIN, Load, join};
use crate::amqp::Endpoint;
use crate::checker::{MessageId, StreamLedger, Violation};
use crate::driver::{Driver, Reach};
use crate::recorder::{AmqpFlow, Recorder};
use crate::stamp;

/// The number of partitions. With three members, one of them reads two.
pub const PARTITIONS: u8 = 4;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The stream's name, and where its clients connect.
pub struct PartitionsSpec {
    pub name: String,
    pub amqp: watch::Receiver<Vec<Endpoint>>,
    pub stream_protocol: watch::Receiver<Vec<Endpoint>>,
    pub seed: u64,
}

/// What the clients share.
struct Run {
    spec: PartitionsSpec,
    stream: PartitionedStream,
    reach: Reach,
    recorder: Arc<Recorder>,
    stop: CancellationToken,
    acking: Group,
    storing: Group,
}

/// What one group has processed of each partition.
struct Group {
    name: &'static str,
    recorder: Arc<Recorder>,
    partitions: Vec<(Mutex<StreamLedger>, AmqpFlow)>,
}

impl Load {
    /// Declares the stream, and adds its producers and groups.
    pub async fn and_partitions(mut self, spec: PartitionsSpec) -> Result<Load> {
        let client = self.driver.client();
        client
            .declare_partitioned_stream(&spec.name, PARTITIONS.into(), StreamOptions::default())
            .await?;
        let stream =
            client.partitioned_stream(&spec.name).await?.context("the stream is missing")?;
        let run = Run {
            acking: Group::new("acking", &stream, &self.recorder),
            storing: Group::new("storing", &stream, &self.recorder),
            spec,
            stream,
            reach: self.reach.clone(),
            recorder: Arc::clone(&self.recorder),
            stop: self.stop_background.clone(),
        };
        let driver = Driver::connect(&self.reach, "partitions").await?;
        self.background.spawn(Arc::new(run).until_stopped(driver));
        Ok(self)
    }
}

impl Run {
    async fn until_stopped(self: Arc<Self>, driver: Driver) -> Result<()> {
        let mut seeds = StdRng::seed_from_u64(self.spec.seed);
        let mut readers = JoinSet::new();
        for protocol in members::MEMBERS {
            let random = StdRng::seed_from_u64(seeds.random());
            readers.spawn(members::join_and_die(Arc::clone(&self), protocol, random));
        }
        let mut writers = JoinSet::new();
        writers.spawn(producers::by_key(Arc::clone(&self), driver.client().clone()));
        for partition in producers::OF_STREAM_PROTOCOL {
            writers.spawn(producers::with_ids(Arc::clone(&self), partition));
        }
        join(&mut writers).await?;
        for partition in 0..self.stream.partitions.len() {
            self.finish(&driver, partition).await;
        }
        readers.shutdown().await;
        Ok(())
    }

    /// Waits until both groups have read a partition, and reports what they lack.
    async fn finish(&self, driver: &Driver, partition: usize) {
        let name = self.name_of(partition);
        let deadline = Instant::now() + DRAINED_WITHIN;
        while let Err(error) = self.check_is_read(driver, partition).await {
            if Instant::now() > deadline {
                let what = format!("{error:#}");
                return self.recorder.broken(Violation::Stuck { queue: name.to_owned(), what });
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        for group in [&self.acking, &self.storing] {
            for lost in group.ledger(partition).lost() {
                self.recorder.broken(lost);
            }
        }
        self.recorder.checked(name, self.acking.ledger(partition).checked());
    }

    async fn check_is_read(&self, driver: &Driver, partition: usize) -> Result<()> {
        let report = driver.client().describe_stream(self.name_of(partition)).await?;
        for group in [&self.acking, &self.storing] {
            ensure!(
                group.ledger(partition).has_reached(report.end),
                "{} lags: {report:?}",
                group.name
            );
        }
        Ok(())
    }

    fn name_of(&self, partition: usize) -> &str {
        self.stream.partitions[partition].stream.as_str()
    }

    fn confirmed(&self, partition: usize, message: MessageId) {
        self.acking.ledger(partition).confirmed(message);
        self.storing.ledger(partition).confirmed(message);
    }

    fn note(&self, what: &str) {
        self.recorder.event(&self.spec.name, what);
    }
}

impl Group {
    fn new(name: &'static str, stream: &PartitionedStream, recorder: &Arc<Recorder>) -> Group {
        let partitions = stream.partitions.iter().map(|partition| {
            let ledger = StreamLedger::new(&format!("{} for {name}", partition.stream));
            (Mutex::new(ledger), recorder.amqp_flow())
        });
        Group { name, recorder: Arc::clone(recorder), partitions: partitions.collect() }
    }

    /// Checks a message before its member acks it or stores its offset. That member must get
    /// nothing below `floor`.
    fn process(&self, partition: usize, offset: u64, body: &[u8], floor: u64) {
        let mut ledger = self.ledger(partition);
        if !ledger.has_reached(offset + 1) {
            self.recorder.flowed(self.partitions[partition].1);
        }
        let read = match stamp::read(body) {
            Ok(message) => ledger.read(offset, message, None),
            Err(what) => Some(ledger.violation(format!("offset {offset}: {what}"))),
        };
        for violation in read.into_iter().chain(ledger.ack(offset, floor)) {
            self.recorder.broken(violation);
        }
    }

    fn ledger(&self, partition: usize) -> MutexGuard<'_, StreamLedger> {
        self.partitions[partition].0.lock()
    }
}

fn nth_endpoint(endpoints: &watch::Receiver<Vec<Endpoint>>, turn: usize) -> Endpoint {
    let all = endpoints.borrow();
    all[turn % all.len()].clone()
}
