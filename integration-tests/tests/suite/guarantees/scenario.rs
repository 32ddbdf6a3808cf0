//! The test fixture: a cluster, numbered messages, and a background load whose history is checked
//! when it ends.

use std::sync::Arc;
use std::time::Duration;

use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::checker::Verdict;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::driver::{Driver, QueueView};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::load::{ConsumerSpec, Load, ProducerSpec, QueueSpec};
use bellwether_integration_tests::preload::Syncs;
use bellwether_integration_tests::recorder::{Gaps, Recorder};
use bytes::Bytes;
use futures::future::try_join_all;

/// The timeout of every wait in a scenario.
pub const TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster of three brokers and a client. It uses the shared standalone ZooKeeper server unless
/// a test asks for another ensemble.
pub struct Scenario {
    pub cluster: Cluster,
    pub driver: Driver,
}

impl Scenario {
    pub async fn start() -> Scenario {
        Scenario::with(BrokerOptions::default()).await
    }

    /// Starts with three ZooKeeper servers, for tests of failover.
    pub async fn on_ensemble() -> Scenario {
        Scenario::set_up(Setup::shared(3)).await
    }

    /// Starts with ZooKeeper servers that the test may disrupt.
    pub async fn on_own_ensemble(servers: usize) -> Scenario {
        Scenario::set_up(Setup { servers, ..Setup::default() }).await
    }

    /// Starts brokers that lose unsynced writes when they are killed.
    pub async fn with_power_loss(syncs: Syncs) -> Scenario {
        Scenario::with(BrokerOptions { power_loss: Some(syncs), ..BrokerOptions::default() }).await
    }

    /// Starts brokers from `binary`, or from the binary under test if it is `None`.
    pub async fn with_binary(binary: Option<std::path::PathBuf>) -> Scenario {
        Scenario::with(BrokerOptions { binary, ..BrokerOptions::default() }).await
    }

    /// Starts brokers with extra command-line flags.
    pub async fn with_flags(flags: &[&str]) -> Scenario {
        let arguments = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Scenario::with(BrokerOptions { arguments, ..BrokerOptions::default() }).await
    }

    /// Starts `brokers` brokers with extra command-line flags.
    pub async fn with_brokers(brokers: u32, flags: &[&str]) -> Scenario {
        let arguments = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let options = BrokerOptions { arguments, ..BrokerOptions::default() };
        Scenario::set_up(Setup { brokers, options, ..Setup::shared(1) }).await
    }

    pub async fn with(options: BrokerOptions) -> Scenario {
        Scenario::set_up(Setup { options, ..Setup::shared(1) }).await
    }

    /// Starts the cluster that `setup` describes.
    pub async fn set_up(setup: Setup) -> Scenario {
        let cluster = Cluster::start_with(setup).await.unwrap();
        let driver = cluster.driver().await.unwrap();
        Scenario { cluster, driver }
    }

    /// Declares a queue with three replicas, and waits until it is fully replicated.
    pub async fn queue(&self, name: &str) {
        self.driver.declare_queue(name, 3, None).await.unwrap();
        self.cluster.whole(&[name]).await.unwrap();
    }

    /// Publishes the numbers `0..count` and returns them. Panics unless all are confirmed.
    pub async fn publish(&self, queue: &str, count: u64) -> Vec<u64> {
        let sender = self.driver.producer(&format!("test-{queue}"), "", queue, 100).await.unwrap();
        let mut pending = Vec::new();
        for number in 0..count {
            pending.push(sender.send(body(number)).await.unwrap());
        }
        for receipt in pending {
            receipt.outcome().await.unwrap();
        }
        sender.close().await;
        (0..count).collect()
    }

    /// Consumes and acks every message. Returns the numbers in delivery order.
    pub async fn drain(&self, queue: &str) -> Vec<u64> {
        self.take(queue, u64::MAX).await
    }

    /// Consumes and acks messages until it has `max` of them or the queue is empty.
    pub async fn take(&self, queue: &str, max: u64) -> Vec<u64> {
        let mut inbox = self.driver.consumer(queue, 100).await.unwrap();
        // Awaiting each ack in turn would cost one disk sync per message.
        let (mut taken, mut acks) = (Vec::new(), Vec::new());
        while (taken.len() as u64) < max {
            match tokio::time::timeout(Duration::from_millis(500), inbox.next()).await {
                Ok(parcel) => {
                    let parcel = parcel.expect("the consumer stays attached");
                    taken.push(number(parcel.body()));
                    acks.push(parcel.ack());
                }
                Err(_) => {
                    try_join_all(acks.drain(..)).await.unwrap();
                    if self.queue_depth(queue).await == 0 {
                        break;
                    }
                }
            }
        }
        try_join_all(acks).await.unwrap();
        inbox.close().await;
        taken
    }

    /// Consumes until no message arrives for two seconds. Tolerates a missing queue and failed
    /// acks.
    pub async fn try_drain(&self, queue: &str) -> Vec<u64> {
        let mut taken = Vec::new();
        let Ok(mut inbox) = self.driver.consumer(queue, 100).await else { return taken };
        while let Ok(Some(parcel)) =
            tokio::time::timeout(Duration::from_secs(2), inbox.next()).await
        {
            taken.push(number(parcel.body()));
            parcel.ack().await.ok();
        }
        taken
    }

    /// Waits until a broker other than `previous` leads the queue.
    pub async fn wait_for_new_leader(&self, queue: &str, previous: u32) {
        let another = |seen: &QueueView| seen.leader.is_some_and(|now| now != previous);
        self.cluster.until(queue, "led by another broker", another).await.unwrap();
    }

    /// For each broker in turn: kills it, waits until another broker leads, restarts it, and waits
    /// until the queue is fully replicated.
    pub async fn kill_each_in_turn(&mut self, queue: &str, brokers: impl Iterator<Item = u32>) {
        for broker in brokers {
            self.cluster.broker(broker).kill().unwrap();
            self.wait_for_new_leader(queue, broker).await;
            self.cluster.start_brokers().await.unwrap();
            self.cluster.whole(&[queue]).await.unwrap();
        }
    }

    /// The number of ready and unacked messages.
    pub async fn queue_depth(&self, queue: &str) -> u64 {
        let counts = self.driver.describe(queue).await.unwrap().counts;
        counts.ready + counts.delivered
    }

    /// Declares `queue` and runs a producer and a consumer on it until [`RunningLoad::finish`].
    pub async fn start_load(&self, queue: &str, per_second: u32) -> RunningLoad {
        self.queue(queue).await;
        let recorder = Arc::new(Recorder::new(None).unwrap());
        let queues = [QueueSpec::new(queue, vec![ConsumerSpec::default()])];
        let producer = ProducerSpec { per_second, ..ProducerSpec::to_queue("load", queue) };
        let reach = self.cluster.reach();
        let load = Load::start(&reach, Arc::clone(&recorder), &queues, vec![(producer, vec![0])])
            .await
            .unwrap();
        let load = RunningLoad { load, recorder };
        load.wait_for_traffic().await;
        load
    }
}

/// A running load.
pub struct RunningLoad {
    load: Load,
    pub recorder: Arc<Recorder>,
}

impl RunningLoad {
    /// Adds an AMQP producer and two AMQP consumers of `queue`, which move between the brokers.
    pub async fn and_amqp(self, cluster: &Cluster, queue: &str) -> RunningLoad {
        let producer = ProducerSpec { per_second: 300, ..ProducerSpec::to_queue("amqp", queue) };
        let spec = bellwether_integration_tests::load::AmqpSpec {
            queues: vec![(queue.to_owned(), vec![ConsumerSpec::default(); 2])],
            producers: vec![(producer, vec![queue.to_owned()])],
            ..Default::default()
        };
        let load = self.load.and_amqp(cluster.amqp_endpoints(), spec).await.unwrap();
        RunningLoad { load, recorder: self.recorder }
    }

    /// Starts measuring gaps between confirms and between deliveries.
    pub fn watch(&self) {
        self.recorder.watch();
    }

    /// Waits until messages have been confirmed and delivered since [`RunningLoad::watch`].
    pub async fn wait_for_traffic(&self) {
        let flowing = eventually("messages to flow", TIMEOUT, async || {
            anyhow::ensure!(self.recorder.all_flow(), "a producer or consumer made no progress");
            Ok(())
        });
        flowing.await.unwrap();
    }

    /// The longest gaps since [`RunningLoad::watch`].
    pub fn gaps(&self) -> Gaps {
        self.recorder.gaps()
    }

    /// Waits until `messages` more publishes are confirmed.
    pub async fn wait_for_confirms(&self, messages: u64) {
        let until = self.recorder.progress().confirmed + messages;
        let going = eventually("more confirms", TIMEOUT, async || {
            let confirmed = self.recorder.progress().confirmed;
            anyhow::ensure!(confirmed >= until, "{confirmed} of {until} are confirmed");
            Ok(())
        });
        going.await.unwrap();
    }

    /// Stops the load, drains the queue, and returns the invariant checker's verdict.
    pub async fn finish(self) -> Verdict {
        self.load.finish().await.unwrap()
    }

    /// Like [`RunningLoad::finish`], and asserts that no guarantee was violated.
    pub async fn finish_clean(self) -> Verdict {
        let verdict = self.finish().await;
        assert!(verdict.is_clean(), "{verdict:#?}");
        assert!(verdict.confirmed > 0, "{verdict:#?}");
        verdict
    }
}

/// Prints the longest gaps that a fault caused, for the test's output.
pub fn print_gaps(fault: &str, gaps: Gaps) {
    println!(
        "{fault}: {:?} without a confirm, {:?} without a delivery",
        gaps.confirms, gaps.deliveries
    );
}

/// Asserts that no publish or settle was refused or had an unknown outcome.
pub fn assert_no_client_errors(verdict: &Verdict) {
    let failed = (verdict.refused, verdict.unknown, verdict.settles_failed);
    assert_eq!(failed, (0, 0, 0), "{verdict:#?}");
}

pub fn body(number: u64) -> Bytes {
    Bytes::from(number.to_string())
}

pub fn number(body: &[u8]) -> u64 {
    std::str::from_utf8(body).unwrap().parse().unwrap()
}
