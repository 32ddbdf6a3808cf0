//! Watches for a slow broker or a wrong clock here (G18): reports the disk's speed to the peers, and
//! turns their findings into this broker's announced condition, log lines and metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::peers::{Probes, Verdict};
use bellwether_journal::JournalMetrics;
use bellwether_replication::{DiskWaits, SlownessLimits};
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::shard::IoHandles;
use bellwether_telemetry::beat;
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::watch;
use tracing::{info, warn};

use super::announce::Condition;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the monitor observes and notifies.
pub(super) struct Monitor {
    pub config: watch::Receiver<Arc<BrokerConfig>>,
    pub journal: Arc<JournalMetrics>,
    pub io: Arc<IoHandles>,
    pub probes: Arc<Probes>,
    pub cluster_time: Arc<ClusterTime>,
    pub metrics: Arc<Metrics>,
    pub condition: watch::Sender<Condition>,
}

impl Monitor {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        let mut totals = self.journal.sync_totals();
        loop {
            beat::sleep(POLL_INTERVAL).await;
            let before = std::mem::replace(&mut totals, self.journal.sync_totals());
            let syncs = u32::try_from(totals.0 - before.0).unwrap_or(u32::MAX);
            if let Some(mean) = (totals.1 - before.1).checked_div(syncs) {
                self.probes.set_sync_duration(mean);
            }
            let limits = self.limits();
            let state_changes = self.metrics.queue_state_changes.get();
            let verdict = self.probes.judge(limits, self.disk_waits(), state_changes);
            // An idle disk's last sync may be long ago. That matters only while some disk is slow
            // enough for a verdict, so a healthy idle cluster writes nothing.
            let matters =
                !limits.threshold.is_zero() && verdict.longest_sync > limits.threshold / 2;
            if matters && syncs == 0 && self.journal.busy_for().is_none() {
                self.journal.request_probe_sync();
            }
            self.report(verdict);
        }
    }

    fn disk_waits(&self) -> DiskWaits {
        DiskWaits {
            sync: self.journal.busy_for().unwrap_or_default(),
            reads: self.io.pending_reads.blocked_for(Instant::now()),
        }
    }

    fn limits(&self) -> SlownessLimits {
        let timing = &self.config.borrow().timing;
        SlownessLimits {
            threshold: timing.slow_broker_threshold,
            probation: timing.slow_broker_probation,
        }
    }

    fn report(&self, Verdict { evidence, probation, excess_delay, .. }: Verdict) {
        let was_slow = self.condition.borrow().slow.is_some();
        match &evidence {
            Some(evidence) if !was_slow => {
                self.metrics.slow_verdicts.increment();
                warn!(
                    evidence,
                    ?probation,
                    "this broker is much slower than its peers: it hands over its leaderships and \
                     leaves the ISRs until it has been fast for the probation"
                );
            }
            None if was_slow => info!("this broker's probation has ended: it rejoins the ISRs"),
            Some(_) | None => {}
        }
        self.metrics.slow.set(u64::from(evidence.is_some()));
        self.metrics.peer_delay.set(excess_delay);
        let (clock_skew_ms, clock_disputed) =
            (self.cluster_time.skew_ms(), self.cluster_time.is_disputed());
        self.condition.send_if_modified(|condition| {
            let now =
                Condition { slow: evidence, clock_skew_ms, clock_disputed, ..condition.clone() };
            std::mem::replace(condition, now) != *condition
        });
    }
}
