//! The clock watch: gives the cluster time this broker's clock and the list of voters, and reports
//! a wrong clock in the log and the metrics.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bellwether_cluster::metadata::Catalog;
use bellwether_protocol::ids::BrokerId;
use bellwether_shard::cluster_time::{ClusterTime, Timeline};
use bellwether_telemetry::beat;
use bellwether_telemetry::metrics::Metrics;
use tracing::{info, warn};

const INTERVAL: Duration = Duration::from_millis(100);

/// How long after the start a missing cluster time is worth a warning.
const MISSING_WARN_AFTER: Duration = Duration::from_secs(10);

/// Smaller corrections of the cluster time are not logged.
const LOGGED_STEP_MS_MIN: i64 = 1_000;

/// Runs until it is dropped.
pub(super) async fn watch(time: Arc<ClusterTime>, catalog: Catalog, metrics: Arc<Metrics>) {
    let (started, mut changes) = (Instant::now(), catalog.changes());
    let mut reported = Condition::default();
    loop {
        let voters = catalog.clock_voters();
        let is_loading = voters.is_none();
        let voters = voters.unwrap_or_default();
        time.set_voters(catalog.me(), voters.clone());
        let before = Instant::now();
        time.observe_own(UNIX_EPOCH.elapsed().unwrap_or_default(), before, Instant::now());
        let condition = Condition::of(&time, started);
        condition.log_changes(&reported, &voters);
        condition.export(&metrics);
        reported = condition;
        tokio::select! {
            () = beat::sleep(INTERVAL) => {}
            // New leaders wait for the first cluster time.
            Ok(()) = changes.changed(), if is_loading => {}
        }
    }
}

#[derive(Default)]
struct Condition {
    agreed: Option<Timeline>,
    skew_ms: Option<i64>,
    is_disputed: bool,
    is_missing: bool,
}

impl Condition {
    fn of(time: &ClusterTime, started: Instant) -> Condition {
        let agreed = time.agreed();
        let is_missing = agreed.is_none() && started.elapsed() > MISSING_WARN_AFTER;
        Condition { agreed, skew_ms: time.skew_ms(), is_disputed: time.is_disputed(), is_missing }
    }

    fn log_changes(&self, before: &Condition, voters: &[BrokerId]) {
        match self.skew_ms {
            same if same == before.skew_ms => {}
            Some(ahead_ms) => warn!(
                ahead_ms,
                "this broker's clock is wrong; its queues use the cluster time instead. Check NTP on this host"
            ),
            None => info!("this broker's clock agrees with the cluster time again"),
        }
        match (before.is_disputed, self.is_disputed) {
            (false, true) => warn!(
                "the brokers' clocks disagree, and no majority shares a time; queues count only \
                 elapsed time. Check NTP on every host"
            ),
            (true, false) => info!("the brokers' clocks are no longer in dispute"),
            _ => {}
        }
        match (before.is_missing, self.is_missing) {
            (false, true) => warn!(
                brokers = ?Vec::from_iter(voters.iter().map(|broker| broker.0)),
                "no majority of the brokers has confirmed this broker's clock; downtime does not \
                 count toward delays and TTLs. Start or retire the missing brokers"
            ),
            (true, false) => info!("a majority of the brokers' clocks agree on the time"),
            _ => {}
        }
        let step_ms = self.agreed.zip(before.agreed).map_or(0, |(is, was)| is.ms_ahead_of(was));
        if step_ms.abs() >= LOGGED_STEP_MS_MIN {
            warn!(step_ms, "the cluster's clocks were set; messages keep their ages and delays");
        }
    }

    fn export(&self, metrics: &Metrics) {
        metrics.clock_skewed.set(self.skew_ms.is_some().into());
        metrics.clock_skew.set(Duration::from_millis(self.skew_ms.map_or(0, i64::unsigned_abs)));
        metrics.clock_disputed.set(self.is_disputed.into());
    }
}
