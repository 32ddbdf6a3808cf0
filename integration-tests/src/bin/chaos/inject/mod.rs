//! Injects and heals faults, and measures the gaps that they cause. Each family of faults has its
//! own file.

mod backlog;
mod clocks;
mod commands;
mod cpu;
mod damage;
mod disks;
mod files;
mod lasting;
mod members;
mod network;
mod one_step;
mod outages;
mod rebuilds;
mod scaling;
mod sites;
mod unclean;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::damage::Hit;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::Fault;
use bellwether_integration_tests::recorder::{Gaps, Impairment, Recorder};
use bellwether_integration_tests::throttle::CpuThrottle;

pub use cpu::busy_processes;
use damage::{Damaged, LiveDamage};

use crate::scenario::Scenario;

/// Once everything is running again, flows that do not resume within this time are stuck (G10).
const FLOWING_WITHIN: Duration = Duration::from_mins(1);

/// Owns the cluster and injects faults into it.
pub struct Injector {
    cluster: Cluster,
    recorder: Arc<Recorder>,
    queues: Vec<String>,
    /// The ids of the queues that are never deleted.
    permanent_queues: Vec<[u8; 16]>,
    /// Corruption of a stopped broker that has not been reported yet.
    damaged: Option<Damaged>,
    /// Corruption of a running broker that has not been reported yet.
    damaged_live: Option<LiveDamage>,
    /// Flipped bits in `store.json` that may still be on disk.
    identities: Vec<Hit>,
    /// The reasons why faults had no effect, since the last `take_misses`.
    misses: Vec<String>,
    busy_threads: Option<cpu::BusyThreads>,
    /// By broker id.
    throttles: BTreeMap<u32, CpuThrottle>,
}

impl Injector {
    pub async fn new(
        cluster: Cluster,
        recorder: Arc<Recorder>,
        scenario: &Scenario,
    ) -> Result<Injector> {
        let (queues, mut permanent_queues) = (scenario.queue_names(), Vec::new());
        let driver = cluster.driver().await?;
        for queue in scenario.corruptible_queues() {
            permanent_queues.push(driver.client().describe(queue).await?.queue.id.0.into_bytes());
        }
        let (damaged, damaged_live) = (None, None);
        let injector = Injector {
            cluster,
            recorder,
            queues,
            permanent_queues,
            damaged,
            damaged_live,
            identities: Vec::new(),
            misses: Vec::new(),
            busy_threads: None,
            throttles: BTreeMap::new(),
        };
        eventually("confirms and deliveries to flow", FLOWING_WITHIN, async || injector.flowing())
            .await?;
        Ok(injector)
    }

    /// The number of ZooKeeper servers.
    pub fn servers(&mut self) -> usize {
        self.cluster.ensemble().servers()
    }

    /// Injects and heals a fault, waits until all flows resume, and returns the gaps.
    pub async fn inject(&mut self, fault: &Fault) -> Result<Gaps> {
        let what = fault.to_string();
        if fault.loses_disk() || fault.requires_progress() {
            // G1 tolerates one lost disk, and G18 one faulty broker, only if every queue is fully
            // replicated.
            self.whole().await?;
        }
        self.recorder.note(&format!("{what} for {:?}", fault.lasts));
        self.recorder.watch();
        self.execute(fault).await.with_context(|| what.clone())?;
        self.recorder.note(&format!("{what} is healed"));
        if fault.loses_disk() {
            self.whole().await?;
        }
        self.await_recovery(&what).await
    }

    /// Waits until all flows resume after the fault `what`, and returns the gaps.
    async fn await_recovery(&self, what: &str) -> Result<Gaps> {
        self.recorder.healed();
        let flowing = eventually("confirms and deliveries to resume", FLOWING_WITHIN, async || {
            self.flowing()
        })
        .await;
        if let Err(error) = flowing {
            self.stuck("all", &format!("after {what}: {error:#}"));
        }
        self.recorder.impairment_ended(Impairment::Delayed);
        Ok(self.recorder.gaps())
    }

    /// Starts all brokers, and reports any queue that does not become fully replicated as stuck.
    pub async fn heal(&mut self) -> Result<()> {
        self.cluster.start_brokers().await?;
        self.whole().await
    }

    /// The reasons why the last fault, or a part of it, had no effect.
    pub fn take_misses(&mut self) -> Vec<String> {
        std::mem::take(&mut self.misses)
    }

    /// Reports the brokers that panicked or exited unexpectedly.
    pub fn report_crashes(&mut self) -> Result<()> {
        self.cluster.crashes()?.into_iter().for_each(|crash| self.recorder.broken(crash));
        Ok(())
    }

    /// Puts the logs of the ensemble beside those of the brokers.
    pub fn keep_logs(&mut self, dir: &Path) -> Result<()> {
        self.cluster.ensemble().keep_logs(dir)
    }

    /// Waits until every queue is fully replicated, and reports any that times out as stuck.
    async fn whole(&self) -> Result<()> {
        for queue in &self.queues {
            if let Err(error) = self.cluster.whole(&[queue]).await {
                self.stuck(queue, &format!("{error:#}"));
            }
        }
        Ok(())
    }

    /// Records an impairment of the brokers whose ids `is_hit` selects.
    fn record_impaired(&mut self, how: Impairment, is_hit: impl Fn(u32) -> bool) {
        for broker in self.cluster.brokers().iter().filter(|broker| is_hit(broker.id())) {
            self.recorder.impaired(broker.amqp_endpoint().address, how);
        }
    }

    fn missed(&mut self, why: String) {
        self.recorder.note(&why);
        self.misses.push(why);
    }

    fn stuck(&self, queue: &str, what: &str) {
        self.recorder.broken(Violation::Stuck { queue: queue.to_owned(), what: what.to_owned() });
    }

    fn flowing(&self) -> Result<()> {
        let stalled = self.recorder.stalled_flows();
        ensure!(stalled.is_empty(), "no progress in {}", stalled.join(", "));
        Ok(())
    }

    /// The id of the broker at this index. Ids change as brokers join and retire.
    fn id(&mut self, place: usize) -> u32 {
        let brokers = self.cluster.brokers();
        brokers[place % brokers.len()].id()
    }
}
