//! The use of tenants' limits, summed over the brokers, and the virtual hosts that have reached
//! their `max-bytes`. Each broker sums for itself, and its shards refuse the publishers.
//!
//! *Invariant:* a queue counts at its leader alone, so its replicas add nothing.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::limit;
use bellwether_protocol::client::stats::{LimitUse, ReportRequest, StatsRequest, StatsResponse};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_shard::shard::statistics::StatisticsQuery;
use bellwether_telemetry::beat;
use bellwether_telemetry::metrics::limits::HostBytes;
use futures::future::join_all;
use tokio::time::sleep;

use super::Statistics;
use super::local::silent;
use crate::auth::Rights;

/// How often the virtual hosts with `max-bytes` are measured. Publishes overshoot for that long.
const BYTES_INTERVAL: Duration = Duration::from_millis(500);

/// How often the metrics are updated.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The most limits of virtual hosts, and of users, in an answer or in the metrics.
const ROWS_MAX: usize = 5_000;

/// The most reached caps that one broker reports.
const CAPS_MAX: usize = 100;

/// What each live broker last reported. It stands in while that broker does not answer, because its
/// queues still store their messages.
pub(super) type ReportedBytes = HashMap<BrokerId, HashMap<VirtualHost, HostBytes>>;

type HostLimit = (VirtualHost, &'static str, u64);

impl Statistics {
    /// Enforces `max-bytes` and updates the metrics. Never returns.
    pub async fn watch_limits(self: Arc<Self>) {
        let samples = &self.sources.metrics.limits;
        let enforcing = async {
            loop {
                self.enforce_bytes().await;
                beat::sleep(BYTES_INTERVAL).await;
            }
        };
        let reporting = async {
            loop {
                sleep(METRICS_INTERVAL).await;
                samples.rows.store(Arc::new(self.limit_use(|_| true, |_| true).await));
            }
        };
        tokio::join!(enforcing, reporting);
    }

    /// The limits that `rights` may see.
    pub(super) async fn limits(
        &self,
        rights: &Rights,
        only: Option<&VirtualHost>,
    ) -> Vec<LimitUse> {
        let sees_host = |host: &VirtualHost| {
            only.is_none_or(|only| only == host) && rights.in_host(host).is_some()
        };
        self.limit_use(sees_host, |user| rights.sees_connections_of(Some(user))).await
    }

    /// This broker's part of the used bytes of each of `hosts`, followed by that of their kept bytes.
    pub(super) async fn own_bytes(&self, hosts: &[VirtualHost]) -> Result<Vec<u64>, ErrorBody> {
        let shards = self.ask_shards(StatisticsQuery::StoredBytes).await;
        let shards: Option<Vec<_>> = shards.into_iter().collect();
        let shards = shards.ok_or_else(|| silent("a shard"))?;
        let sums = Vec::from_iter(hosts.iter().map(|host| bytes_of(host, shards.iter())));
        Ok(sums.iter().map(|sum| sum.used).chain(sums.iter().map(|sum| sum.kept)).collect())
    }

    /// The caps at which the queues that this broker leads refuse publishes.
    pub(super) async fn own_reached_caps(&self) -> Vec<LimitUse> {
        let shards = self.ask_shards(StatisticsQuery::ReachedCaps).await;
        shards.into_iter().flatten().flatten().take(CAPS_MAX).collect()
    }

    async fn reached_caps(&self) -> Vec<LimitUse> {
        let catalog = &self.sources.catalog;
        let mut rows = Vec::new();
        if !catalog.has_operator_policies() {
            return rows;
        }
        let live = catalog.members().into_values().flatten().map(|it| it.incarnation.broker);
        let ask = |broker| self.ask(broker, StatsRequest::Report(ReportRequest::ReachedCaps));
        for answer in join_all(live.map(ask)).await {
            if let Some(StatsResponse::Limits(reached)) = answer {
                rows.extend(reached);
            }
        }
        // Two brokers can report one queue while its leadership moves.
        rows.sort_by(|one, other| (&one.name, &one.queue).cmp(&(&other.name, &other.queue)));
        rows.dedup_by(|one, other| (&one.name, &one.queue) == (&other.name, &other.queue));
        rows
    }

    /// Tells the shards which virtual hosts are full, and which have no room for their kept messages.
    async fn enforce_bytes(&self) {
        let mut limits = self.sources.catalog.virtual_host_limits();
        limits.retain(|(_, name, _)| *name == limit::BYTES);
        self.measure_bytes(&limits).await;
        let with_bytes = |(host, _, max): HostLimit| {
            let bytes = self.stored_bytes(&host);
            (host, bytes, max)
        };
        let hosts = Vec::from_iter(limits.into_iter().map(with_bytes));
        let full = hosts.iter().filter(|(_, bytes, max)| bytes.used >= *max);
        let full = full.map(|(host, bytes, max)| (host.clone(), (bytes.used, *max)));
        let samples = &self.sources.metrics.limits;
        samples.set_full_hosts(full.collect());
        samples.set_kept_surpluses(hosts.into_iter());
    }

    /// Updates the reported bytes of the virtual hosts whose `max-bytes` is among `limits`.
    async fn measure_bytes(&self, limits: &[HostLimit]) {
        let limited = limits.iter().filter(|(_, name, _)| *name == limit::BYTES);
        let hosts = Vec::from_iter(limited.map(|(host, ..)| host.clone()));
        let catalog = &self.sources.catalog;
        let members = catalog.members().into_values().flatten();
        let live = Vec::from_iter(members.map(|broker| broker.incarnation.broker));
        let request = StatsRequest::Report(ReportRequest::StoredBytes(hosts.clone()));
        let asked = live.iter().filter(|_| !hosts.is_empty());
        let answers = join_all(asked.map(|broker| self.ask(*broker, request.clone()))).await;

        let mut reported = self.reported_bytes.lock();
        reported.retain(|broker, _| live.contains(broker));
        for (broker, answer) in live.iter().zip(answers) {
            let known = reported.entry(*broker).or_default();
            match answer {
                Some(StatsResponse::StoredBytes(bytes)) => {
                    for (at, (host, used)) in hosts.iter().zip(&bytes).enumerate() {
                        let kept = bytes.get(hosts.len() + at).copied().unwrap_or(0);
                        known.insert(host.clone(), HostBytes { used: *used, kept });
                    }
                }
                // Its followers take its queues over, and would count them a second time.
                _ if !catalog.is_any_queue_led_by(*broker) => known.clear(),
                _ => {}
            }
        }
        for known in reported.values_mut() {
            known.retain(|host, _| catalog.virtual_host_limit(host, limit::BYTES).is_some());
        }
    }

    fn stored_bytes(&self, host: &VirtualHost) -> HostBytes {
        bytes_of(host, self.reported_bytes.lock().values())
    }

    async fn limit_use(
        &self,
        sees_host: impl Fn(&VirtualHost) -> bool,
        sees_user: impl Fn(&UserName) -> bool,
    ) -> Vec<LimitUse> {
        let catalog = &self.sources.catalog;
        let mut rows = self.reached_caps().await;
        rows.retain(|row| row.name.parse().is_ok_and(|host| sees_host(&host)));
        let mut of_hosts = catalog.virtual_host_limits();
        of_hosts.retain(|(host, ..)| sees_host(host));
        of_hosts.sort();
        of_hosts.truncate(ROWS_MAX);
        let mut of_users = self.user_limits();
        of_users.retain(|(user, ..)| sees_user(user));
        of_users.sort();
        of_users.truncate(ROWS_MAX);
        if of_hosts.is_empty() && of_users.is_empty() {
            return rows;
        }

        let hosts: BTreeSet<_> = of_hosts.iter().map(|(host, ..)| host.clone()).collect();
        let users: BTreeSet<_> = of_users.iter().map(|(user, ..)| user.clone()).collect();
        let counting = self.counts.totals(Vec::from_iter(hosts), Vec::from_iter(users));
        let ((by_host, by_user), ()) = tokio::join!(counting, self.measure_bytes(&of_hosts));

        for (host, name, max) in of_hosts {
            let used = match name {
                limit::BYTES => self.stored_bytes(&host).used,
                limit::QUEUES => catalog.queue_count(&host),
                _ => by_host[&host].connections,
            };
            rows.push(LimitUse::new(false, host.to_string(), name.to_owned(), max, used));
        }
        for (user, name, max) in of_users {
            let count = by_user[&user];
            let used = if name == limit::CHANNELS { count.channels } else { count.connections };
            rows.push(LimitUse::new(true, user.to_string(), name.to_owned(), max, used));
        }
        rows
    }

    fn user_limits(&self) -> Vec<(UserName, &'static str, u64)> {
        // No limit applies before the users are loaded.
        let Ok(users) = self.sources.catalog.users() else { return Vec::new() };
        let mut all = Vec::new();
        for user in users.all() {
            for &name in limit::OF_USER {
                all.extend(user.limit(name).map(|max| (user.principal().clone(), name, max)));
            }
        }
        all
    }
}

/// The sum of what `parts` have for `host`.
fn bytes_of<'a>(
    host: &VirtualHost,
    parts: impl Iterator<Item = &'a HashMap<VirtualHost, HostBytes>>,
) -> HostBytes {
    let mut sum = HostBytes::default();
    for bytes in parts.filter_map(|part| part.get(host)) {
        sum += *bytes;
    }
    sum
}
