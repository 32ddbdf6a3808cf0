//! A snapshot of the cluster: the catalog's queues joined with every broker's report. Callers share
//! one for up to a second.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::stats::{
    BrokerFacts, BrokerReport, ExchangeStats, HostReport, QueueActivity, ReportRequest,
    StatsRequest, StatsResponse,
};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::UserName;
use futures::future::join_all;
use rustc_hash::FxHashMap;
use tokio::sync::Mutex;

use super::history::{BrokerHistory, SPAN_MS};
use super::{Statistics, now_ms};
use crate::metadata::QueueRecord;

/// How long a snapshot is reused while the catalog does not change.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The name and the user of a connection.
pub(super) type Owner = (String, Option<UserName>);

pub(super) struct Snapshot {
    pub at_ms: u64,
    /// Sorted by virtual host and name.
    pub queues: Vec<Row>,
    /// The number of those queues that each broker leads.
    pub leaderships: BTreeMap<BrokerId, u64>,
    pub owners: FxHashMap<QueueId, Owner>,
    /// Each broker's part of each exchange, sorted by virtual host.
    pub exchanges: Vec<ExchangeStats>,
    /// `None` for a broker that did not answer.
    pub brokers: BTreeMap<BrokerId, Option<BrokerPart>>,
    /// The last histories of processes that no longer answer, so that the past does not shrink.
    pub former: Vec<BrokerPart>,
}

/// A queue with its leader's figures.
pub(super) struct Row {
    pub record: QueueRecord,
    pub activity: Option<QueueActivity>,
}

/// A broker's report without its queues.
#[derive(Clone)]
pub(super) struct BrokerPart {
    pub id: BrokerId,
    pub facts: BrokerFacts,
    /// Sorted by name.
    pub hosts: Arc<[HostReport]>,
    /// When a snapshot first found this process silent and no longer the leader of any queue.
    replaced_at_ms: Option<u64>,
}

/// Holds the last snapshot. Its lock is held while the next is gathered, so only one is at a time.
#[derive(Default)]
pub(super) struct SnapshotCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    last: Option<Gathered>,
    /// The last report of each process whose history has not expired.
    known: Vec<BrokerPart>,
}

struct Gathered {
    began: Instant,
    ended: Instant,
    catalog_version: u64,
    snapshot: Arc<Snapshot>,
}

impl Statistics {
    /// A recent snapshot. It has every queue that the catalog had when this was called, except
    /// ephemeral ones, whose churn would make every request gather again.
    pub(super) async fn snapshot(&self) -> Arc<Snapshot> {
        let version = || self.sources.catalog.inventory().lasting_version();
        let (asked_at, wanted) = (Instant::now(), version());
        let mut cached = self.snapshots.0.lock().await;
        if let Some(last) = &cached.last
            && (last.began >= asked_at
                || last.catalog_version >= wanted && last.ended.elapsed() < MAX_AGE)
        {
            return Arc::clone(&last.snapshot);
        }
        let (began, catalog_version) = (Instant::now(), version());
        let mut snapshot = self.gather().await;
        snapshot.former = cached.remember(&snapshot);
        let (ended, snapshot) = (Instant::now(), Arc::new(snapshot));
        cached.last = Some(Gathered { began, ended, catalog_version, snapshot: snapshot.clone() });
        snapshot
    }

    async fn gather(&self) -> Snapshot {
        let catalog = &self.sources.catalog;
        let ask = |id| self.report_of(id, ReportRequest::Broker);
        // The catalog is read first, so that the leaders already have the queues that it names.
        let records = catalog.inventory().queue_records().await;
        let reports = join_all(catalog.members().into_keys().map(ask)).await;
        Snapshot::join(now_ms(), records, reports)
    }

    pub(super) async fn report_of(
        &self,
        id: BrokerId,
        request: ReportRequest,
    ) -> (BrokerId, Option<BrokerReport>) {
        match self.ask(id, StatsRequest::Report(request)).await {
            Some(StatsResponse::BrokerReport(report)) => (id, Some(*report)),
            _ => (id, None),
        }
    }
}

impl SnapshotCache {
    /// Frees a snapshot that nobody will use again.
    pub fn drop_expired(&self) {
        if let Ok(mut cached) = self.0.try_lock() {
            cached.last.take_if(|last| last.ended.elapsed() >= MAX_AGE);
        }
    }
}

impl Cached {
    /// Records the reports of `snapshot`, and returns the earlier ones that they do not replace.
    fn remember(&mut self, snapshot: &Snapshot) -> Vec<BrokerPart> {
        let last_sample = |part: &BrokerPart| part.history().samples().last().copied();
        self.known.retain(|old| {
            let Some(last) = last_sample(old) else { return false };
            // The same process still has that sample, and a restarted one does not.
            let is_replaced = snapshot.answered().filter(|new| new.id == old.id).any(|new| {
                new.history().samples().first().is_some_and(|first| first.at_ms <= last.at_ms)
            });
            !is_replaced && last.at_ms + SPAN_MS > snapshot.at_ms
        });
        for old in self.known.iter_mut().filter(|old| old.replaced_at_ms.is_none()) {
            let leads =
                |row: &Row| row.activity.is_none() && row.record.summary.leader == Some(old.id);
            old.replaced_at_ms = (!snapshot.queues.iter().any(leads)).then_some(snapshot.at_ms);
        }
        let former = self.known.clone();
        self.known.extend(snapshot.answered().cloned());
        former
    }
}

impl Snapshot {
    /// Takes each queue's figures from the leader that the catalog names, because a deposed leader
    /// may still report it.
    pub fn join(
        at_ms: u64,
        records: Vec<QueueRecord>,
        reports: Vec<(BrokerId, Option<BrokerReport>)>,
    ) -> Snapshot {
        let mut led: HashMap<BrokerId, FxHashMap<QueueId, QueueActivity>> = HashMap::new();
        let (mut brokers, mut owners) = (BTreeMap::new(), FxHashMap::default());
        let mut exchanges: Vec<ExchangeStats> = Vec::new();
        for (id, report) in reports {
            let part =
                report.map(|BrokerReport { mut facts, queues, mut hosts, owners: owned }| {
                    hosts.sort_unstable_by(|one, other| one.name.cmp(&other.name));
                    exchanges.extend(std::mem::take(&mut facts.exchanges));
                    led.insert(id, queues.into_iter().collect());
                    owners
                        .extend(owned.into_iter().map(|(queue, name, user)| (queue, (name, user))));
                    BrokerPart { id, facts, hosts: hosts.into(), replaced_at_ms: None }
                });
            brokers.insert(id, part);
        }
        exchanges.sort_by(|one, other| one.virtual_host.cmp(&other.virtual_host));
        let row = |record: QueueRecord| {
            let queues = record.summary.leader.and_then(|leader| led.get(&leader));
            Row { activity: queues.and_then(|all| all.get(&record.summary.id)).copied(), record }
        };
        let mut leaderships: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for leader in records.iter().filter_map(|record| record.summary.leader) {
            *leaderships.entry(leader).or_default() += 1;
        }
        let queues = records.into_iter().map(row).collect();
        Snapshot { at_ms, queues, leaderships, owners, exchanges, brokers, former: Vec::new() }
    }

    pub fn answered(&self) -> impl Iterator<Item = &BrokerPart> {
        self.brokers.values().flatten()
    }

    pub fn unanswered(&self) -> Vec<BrokerId> {
        self.brokers.iter().filter(|(_, part)| part.is_none()).map(|(id, _)| *id).collect()
    }
}

impl BrokerPart {
    pub fn history(&self) -> BrokerHistory<'_> {
        BrokerHistory { hosts: &self.hosts, replaced_at_ms: self.replaced_at_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::history::zero;

    fn snapshot(at_ms: u64, samples: Option<&[u64]>) -> Snapshot {
        let report = samples.map(|samples| {
            let history = samples.iter().copied().map(zero).collect();
            let hosts = vec![HostReport { history, ..HostReport::default() }];
            BrokerReport { hosts, ..BrokerReport::default() }
        });
        Snapshot::join(at_ms, Vec::new(), vec![(BrokerId(1), report)])
    }

    #[test]
    fn the_history_of_a_dead_process_is_kept_once_until_it_expires() {
        let mut cached = Cached::default();
        let mut former = |at_ms, samples| cached.remember(&snapshot(at_ms, samples)).len();
        assert_eq!(former(5_000, Some(&[5_000])), 0);
        assert_eq!(former(10_000, Some(&[5_000, 10_000])), 0, "the same process");
        assert_eq!(former(15_000, None), 1, "dead");
        assert_eq!(former(20_000, Some(&[])), 1, "restarted");
        assert_eq!(former(25_000, Some(&[25_000])), 1);
        assert_eq!(former(10_000 + SPAN_MS, Some(&[25_000, 30_000])), 0, "expired");
    }

    #[test]
    fn a_dead_process_counts_as_replaced_from_the_first_snapshot_without_its_queues() {
        let mut cached = Cached::default();
        cached.remember(&snapshot(5_000, Some(&[5_000])));
        for at_ms in [12_000, 30_000] {
            assert_eq!(cached.remember(&snapshot(at_ms, None))[0].replaced_at_ms, Some(12_000));
        }
    }
}
