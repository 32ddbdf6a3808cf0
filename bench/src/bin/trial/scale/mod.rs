//! The scale trial: grows one cluster through several numbers of queues. At each it measures the
//! idle cost, queue deletion, the loss of a broker and that broker's return.

mod report;
pub mod zookeeper;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::{BrokerStatus, ClusterStatus};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::http::metric;
use bytes::Bytes;
use clap::{Args, value_parser};
use serde_json::json;

use self::report::{Failover, Idle, Step};
use self::zookeeper::{Meter, Traffic};
use super::many_queues;

/// The limit for each phase.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The brokers' default.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The last queues of a step are declared one by one. Concurrent declarations see the same loads
/// and pick the same brokers, and the controller would need many moves to even that out.
const SEQUENTIAL_DECLARES: u32 = 200;
/// Queues that are declared and deleted in each step.
const DELETES: u32 = 20;
/// Queues that must confirm a message after a failover.
const SAMPLES: u32 = 50;

#[derive(Debug, Args)]
pub struct Options {
    /// Number of brokers
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(3..=100))]
    brokers: u32,
    /// Ascending numbers of queues, with three replicas each
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,50000")]
    #[arg(value_parser = value_parser!(u32).range(1..=89_000))]
    queues: Vec<u32>,
    /// Length of each idle measurement. The controller plans every 5 s
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u64).range(1..=3_600))]
    idle_seconds: u64,
}

impl Options {
    /// Checks the options and applies them to the cluster's setup.
    pub fn configure(&self, setup: &mut Setup) -> Result<()> {
        ensure!(self.queues.is_sorted_by(|a, b| a < b), "--queues must ascend, as in 1000,10000");
        setup.brokers = self.brokers;
        setup.options.session_timeout = SESSION_TIMEOUT;
        Ok(())
    }
}

pub async fn run(cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    let mut trial =
        Trial { cluster, driver, meter: Meter::default(), brokers: options.brokers, queues: 0 };
    let mut steps = Vec::new();
    for queues in &options.queues {
        let step = trial.step(*queues, Duration::from_secs(options.idle_seconds)).await?;
        println!("{step:.2?}");
        steps.push(step);
    }
    let crashes = trial.cluster.crashes()?;
    ensure!(crashes.is_empty(), "brokers crashed: {crashes:?}");
    println!("\n{}\n", report::table(options.brokers, &steps));
    let report =
        json!({ "trial": "scale", "brokers": options.brokers, "steps": steps, "ok": true });
    println!("{report}");
    Ok(true)
}

struct Trial {
    cluster: Cluster,
    driver: Driver,
    meter: Meter,
    brokers: u32,
    /// The number of queues declared so far.
    queues: u32,
}

impl Trial {
    async fn step(&mut self, queues: u32, idle_for: Duration) -> Result<Step> {
        let declared_per_second = self.grow(queues).await?;
        self.until("a balanced cluster", is_balanced).await?;
        let idle = self.idle(idle_for).await?;
        let tree = self.meter.size(self.cluster.ensemble()).await?;
        let delete = self.delete(queues..queues + DELETES).await?;
        let failover = self.fail_over().await?;
        self.publish_samples().await?;
        let rejoin_seconds = self.rejoin().await?.as_secs_f64();
        let deletes = DELETES;
        Ok(Step {
            queues,
            declared_per_second,
            tree,
            idle,
            delete,
            deletes,
            failover,
            rejoin_seconds,
        })
    }

    /// Declares queues until there are `queues`. Returns the rate of the concurrent declarations.
    async fn grow(&mut self, queues: u32) -> Result<f64> {
        let first = std::mem::replace(&mut self.queues, queues);
        let sequential = queues - SEQUENTIAL_DECLARES.min((queues - first) / 2);
        let begun = Instant::now();
        many_queues::declare_range(&self.driver, first..sequential).await?;
        let rate = f64::from(sequential - first) / begun.elapsed().as_secs_f64();
        self.declare_sequentially(sequential..queues).await?;
        Ok(rate)
    }

    async fn declare_sequentially(&self, queues: Range<u32>) -> Result<()> {
        for queue in queues {
            self.driver.declare_queue(&many_queues::name(queue), 3, None).await?;
        }
        Ok(())
    }

    async fn idle(&mut self, period: Duration) -> Result<Idle> {
        self.meter.traffic_when_quiet(self.cluster.ensemble()).await?;
        let planned_before = self.planning().await?;
        let before = self.meter.traffic(self.cluster.ensemble()).await?;
        let cpu_before = self.cpu_time()?;
        tokio::time::sleep(period).await;
        let cpu = self.cpu_time()? - cpu_before;
        let traffic = self.meter.traffic(self.cluster.ensemble()).await?.since(before);
        let (planning_seconds, rounds) = self.planning().await?;
        let (planning_seconds, rounds) =
            (planning_seconds - planned_before.0, rounds - planned_before.1);
        let resident = self.cluster.brokers().iter().map(|broker| broker.resident_bytes());
        let resident = resident.sum::<Result<u64>>()?;
        let (seconds, brokers) = (period.as_secs_f64(), f64::from(self.brokers));
        Ok(Idle {
            requests_per_second: traffic.requests as f64 / seconds,
            bytes_per_second: traffic.bytes as f64 / seconds,
            resident_mib: resident as f64 / brokers / f64::from(1 << 20),
            cpu_percent: 100.0 * cpu.as_secs_f64() / seconds / brokers,
            planning_ms: (rounds > 0.0).then(|| 1e3 * planning_seconds / rounds),
        })
    }

    fn cpu_time(&mut self) -> Result<Duration> {
        self.cluster.brokers().iter().map(|broker| broker.cpu_time()).sum()
    }

    /// The seconds and the rounds that all brokers have spent planning.
    async fn planning(&mut self) -> Result<(f64, f64)> {
        let (mut seconds, mut rounds) = (0.0, 0.0);
        for broker in self.cluster.brokers() {
            let page = broker.page().await?;
            seconds += metric(&page, "bellwether_controller_plan_seconds_sum").unwrap_or(0.0);
            rounds += metric(&page, "bellwether_controller_plan_seconds_count").unwrap_or(0.0);
        }
        Ok((seconds, rounds))
    }

    /// Declares these queues, and measures their deletion.
    async fn delete(&mut self, queues: Range<u32>) -> Result<Traffic> {
        self.declare_sequentially(queues.clone()).await?;
        let before = self.meter.traffic_when_quiet(self.cluster.ensemble()).await?;
        for queue in queues {
            self.driver.client().delete(many_queues::name(queue)).await?;
        }
        self.until("the removal of all tombstones", |status| status.tombstones.is_empty()).await?;
        Ok(self.meter.traffic_when_quiet(self.cluster.ensemble()).await?.since(before))
    }

    /// Kills the last broker. The traffic is counted until it has left every ISR. Leaders then go on
    /// to record their commit positions at a fixed rate, so ZooKeeper does not become quiet.
    async fn fail_over(&mut self) -> Result<Failover> {
        let (victim, all) = (BrokerId(self.brokers), u64::from(self.queues));
        let is_victim = |broker: &&BrokerStatus| broker.address.broker == victim;
        let status = self.until("a balanced cluster", is_balanced).await?;
        let replicas = status.brokers.iter().find(is_victim).context("a broker is gone")?.copies;
        let before = self.meter.traffic(self.cluster.ensemble()).await?;
        let begun = Instant::now();
        self.cluster.broker(victim.0).kill()?;
        let is_led = |status: &ClusterStatus| {
            let others = status.brokers.iter().filter(|broker| !is_victim(broker));
            others.map(|broker| broker.leads).sum::<u64>() == all
        };
        self.until("a leader for every queue", is_led).await?;
        let led_seconds = begun.elapsed().as_secs_f64();
        self.until("smaller ISRs", |status| status.queues_under_replicated >= replicas).await?;
        let recovered_seconds = begun.elapsed().as_secs_f64();
        let traffic = self.meter.traffic(self.cluster.ensemble()).await?.since(before);
        Ok(Failover { replicas, led_seconds, recovered_seconds, traffic })
    }

    async fn publish_samples(&self) -> Result<()> {
        for queue in (0..self.queues).step_by(self.queues.div_ceil(SAMPLES) as usize) {
            let name = many_queues::name(queue);
            let producer = format!("scale-{}-{name}", self.queues);
            let sender = self.driver.producer(&producer, "", &name, 1).await?;
            let confirmed = sender.confirm(Bytes::from_static(b"sample")).await;
            confirmed.map_err(|failure| anyhow!("{name}: {}", failure.why))?;
            sender.close().await;
        }
        Ok(())
    }

    async fn rejoin(&mut self) -> Result<Duration> {
        self.until("the end of the killed broker's session", |status| !status.absent.is_empty())
            .await?;
        let begun = Instant::now();
        self.cluster.start_brokers().await?;
        self.until("full ISRs", |status| status.queues_under_replicated == 0).await?;
        Ok(begun.elapsed())
    }

    /// Polls the cluster status until `holds`. A status visits every queue, so the interval grows
    /// with their number: 100 ms at 50,000.
    async fn until(
        &self,
        what: &str,
        holds: impl Fn(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus> {
        let interval = (Duration::from_micros(2) * self.queues).max(Duration::from_millis(10));
        let begun = Instant::now();
        loop {
            match self.driver.client().cluster_status().await {
                Ok(status) if status.queues == u64::from(self.queues) && holds(&status) => {
                    return Ok(status);
                }
                last => {
                    ensure!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}: {last:?}")
                }
            }
            tokio::time::sleep(interval).await;
        }
    }
}

/// Whether all replicas are in sync and the controller has nothing left to move.
fn is_balanced(status: &ClusterStatus) -> bool {
    let is_even = |count: fn(&BrokerStatus) -> u64| {
        let counts = || status.brokers.iter().map(count);
        counts().max().zip(counts().min()).is_some_and(|(max, min)| max - min < 2)
    };
    status.absent.is_empty()
        && status.queues_without_leader + status.queues_under_replicated == 0
        && is_even(|broker| broker.leads)
        && is_even(|broker| broker.copies)
}
