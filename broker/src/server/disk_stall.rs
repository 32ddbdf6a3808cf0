//! Disk stall detection, by watching the journal thread from outside. If the disk does not respond
//! for a third of the session timeout, the broker resigns its leaderships while it still can. It
//! accepts none until the disk has been healthy for three times that long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::monitoring::{Health, HealthIssue};
use bellwether_journal::JournalMetrics;
use bellwether_replication::{StallDetector, StallStatus};
use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::announce::Condition;

/// The stall timeout is the session timeout divided by this: short enough for elections to finish
/// before the session would expire, and long enough to tolerate a slow sync on a busy disk.
const STALL_TIMEOUT_DIVISOR: u32 = 3;

/// Minimum stall timeout, so that with short sessions a merely slow sync does not cost leaderships.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The number of checks per stall timeout.
const POLLS_PER_TIMEOUT: u32 = 8;

/// What the stall detector observes and notifies.
pub(crate) struct StallContext {
    pub journal: Arc<JournalMetrics>,
    pub shards: Shards,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    /// Published to other brokers: stalled from detection until recovery, and full while it is.
    pub disk_status: watch::Sender<Condition>,
}

/// Runs the stall detector until `stop`.
pub(crate) async fn watch(
    context: StallContext,
    session_timeout: Duration,
    stop: CancellationToken,
) {
    let limit = stall_timeout(session_timeout);
    let mut watch = StallDetector::new(limit);
    let mut every = tokio::time::interval(limit / POLLS_PER_TIMEOUT);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = every.tick() => {}
            () = stop.cancelled() => return,
        }
        context.update_disk_full();
        let busy = context.journal.busy_for();
        if let Some(event) = watch.poll(Instant::now(), busy) {
            context.handle_event(event, busy, limit).await;
        }
    }
}

impl StallContext {
    /// Mirrors the gauge that the shards set while they refuse publishes for lack of space.
    fn update_disk_full(&self) {
        let full = self.metrics.disk_full.get() > 0;
        self.disk_status
            .send_if_modified(|status| std::mem::replace(&mut status.full, full) != full);
    }

    async fn handle_event(&self, event: StallStatus, busy: Option<Duration>, limit: Duration) {
        let trouble = HealthIssue::DiskStalls;
        match event {
            StallStatus::Stalled => {
                warn!(
                    ?busy,
                    ?limit,
                    "the disk is stalled: writes and syncs do not return. Resigning leaderships \
                     that another in-sync replica can take; check the disk"
                );
                self.metrics.disk_stalled.set(1);
                self.metrics.disk_stalls.increment();
                self.health.raise(trouble);
                self.disk_status.send_modify(|status| status.stalls = true);
            }
            StallStatus::StillStalled | StallStatus::Recovering => {}
            StallStatus::Healthy => {
                info!("the disk has recovered: accepting leaderships again");
                self.metrics.disk_stalled.set(0);
                self.health.clear(&trouble);
                self.disk_status.send_modify(|status| status.stalls = false);
            }
        }
        for shard in self.shards.all() {
            let input = match event {
                StallStatus::Stalled | StallStatus::StillStalled => ShardInput::DiskStalls(true),
                StallStatus::Recovering => ShardInput::DiskRecovering,
                StallStatus::Healthy => ShardInput::DiskStalls(false),
            };
            shard.send(input).await;
        }
    }
}

fn stall_timeout(session_timeout: Duration) -> Duration {
    (session_timeout / STALL_TIMEOUT_DIVISOR).max(STALL_TIMEOUT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_threshold_is_a_third_of_the_session_timeout_with_a_lower_bound() {
        assert_eq!(stall_timeout(Duration::from_secs(18)), Duration::from_secs(6));
        assert_eq!(stall_timeout(Duration::from_millis(400)), Duration::from_secs(2));
    }
}
