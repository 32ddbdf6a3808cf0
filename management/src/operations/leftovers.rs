//! Leftovers: asks every broker for its set-aside messages and orphaned logs, and words them for the
//! cluster's status.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_client::admin::ClusterStatus;
use bellwether_client::leftovers::BrokerLeftovers;
use bellwether_client::{BrokerId, Client, QueryError, QueueName, VirtualHost};
use bellwether_protocol::client::{Leftovers, OfflineFiles};
use futures::future::join_all;

use super::issue::{BrokerTrouble, Issue, ReplicaTrouble};
use super::text::{brokers, size};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The replicas that an issue names. The commands list them all.
const NAMED_MAX: usize = 5;

/// The answers of all live brokers.
#[derive(Debug, Default)]
pub struct ClusterLeftovers {
    /// Sorted by broker id.
    pub holders: Vec<Holder>,
    pub failures: Vec<(BrokerId, QueryError)>,
}

/// One broker and its leftovers.
#[derive(Debug)]
pub struct Holder {
    pub broker: BrokerId,
    pub requests: BrokerLeftovers,
    pub leftovers: Leftovers,
}

impl ClusterLeftovers {
    pub async fn for_status(client: &Client, status: &ClusterStatus) -> ClusterLeftovers {
        ClusterLeftovers::query(client, status, None, STATUS_TIMEOUT).await
    }

    /// `queue` is a name or an id.
    pub async fn query(
        client: &Client,
        status: &ClusterStatus,
        queue: Option<&QueueName>,
        timeout: Duration,
    ) -> ClusterLeftovers {
        let mut asked = Vec::new();
        for live in &status.brokers {
            let requests = BrokerLeftovers::new(client, &live.address, timeout);
            asked.push(async move {
                let answer = requests.list(queue.cloned()).await;
                (live.address.broker, requests, answer)
            });
        }
        let mut all = ClusterLeftovers::default();
        for (broker, requests, answer) in join_all(asked).await {
            match answer {
                Ok(leftovers) => all.holders.push(Holder { broker, requests, leftovers }),
                Err(error) => all.failures.push((broker, error)),
            }
        }
        all.holders.sort_by_key(|holder| holder.broker);
        all
    }

    /// The orphaned logs, which go by their queues' ids.
    pub fn orphans(&self) -> BTreeSet<(VirtualHost, QueueName, BrokerId)> {
        let mut all = BTreeSet::new();
        for holder in &self.holders {
            for (id, _) in &holder.leftovers.orphans {
                let name = QueueName::new(id.to_string()).expect("a uuid is a valid name");
                all.insert((VirtualHost::default(), name, holder.broker));
            }
        }
        all
    }

    pub fn orphan_issue(&self) -> Option<Issue> {
        replicas(ReplicaTrouble::Orphaned, self.orphans())
    }

    /// A broker that did not answer the health query either is already reported.
    pub fn warnings(&self, has_answered: impl Fn(BrokerId) -> bool) -> Vec<Issue> {
        let mut waiting = BTreeSet::new();
        for holder in &self.holders {
            for replica in &holder.leftovers.waiting {
                let (host, name) = replica.queue.clone();
                waiting.insert((host, name, holder.broker));
            }
        }
        let mut issues = Vec::new();
        issues.extend(replicas(ReplicaTrouble::CannotSetAside, waiting));
        for (broker, why) in self.failures.iter().filter(|(broker, _)| has_answered(*broker)) {
            let trouble =
                BrokerTrouble::Unreported { what: "set-aside messages", why: why.to_string() };
            issues.push(Issue::Broker(*broker, trouble));
        }
        issues
    }

    /// The set-aside files of the brokers that are down.
    pub fn offline(&self) -> Vec<&OfflineFiles> {
        offline_files(&self.holders)
    }

    pub fn file_count(&self) -> usize {
        self.holders.iter().map(|holder| holder.leftovers.files.len()).sum()
    }

    /// Set-aside files are no health issue: a proven loss taints its queue, and a power cut can
    /// leave a file of messages that were never confirmed.
    pub fn note(&self) -> Option<String> {
        let holders = self.holders.iter().filter(|holder| !holder.leftovers.files.is_empty());
        let live: Vec<BrokerId> = holders.clone().map(|holder| holder.broker).collect();
        let files = holders.flat_map(|holder| &holder.leftovers.files);
        let mut down: Vec<BrokerId> = self.offline().iter().map(|files| files.broker).collect();
        down.dedup();
        let mut places = Vec::new();
        if !live.is_empty() {
            let bytes: u64 = files.clone().map(|file| file.bytes).sum();
            places.push(format!("{} ({})", brokers(&live), size(bytes)));
        }
        if !down.is_empty() {
            places.push(format!("{} (down)", brokers(&down)));
        }
        let is_unconfirmed = down.is_empty() && files.clone().all(|it| it.is_probably_unconfirmed);
        let what = match is_unconfirmed {
            true => "Messages that were probably never confirmed",
            false => "Messages that their queues lack",
        };
        (!places.is_empty()).then(|| {
            let places = places.join(" and on ");
            format!("{what} are set aside on {places}: see `bellwether set-aside list`.")
        })
    }
}

/// The files that any of `holders` knows to be on other brokers, sorted by broker.
pub fn offline_files(holders: &[Holder]) -> Vec<&OfflineFiles> {
    let mut all: Vec<&OfflineFiles> = holders.iter().flat_map(|it| &it.leftovers.offline).collect();
    all.retain(|files| holders.iter().all(|holder| holder.broker != files.broker));
    all.sort_by_key(|files| (files.broker, files.id));
    all.dedup_by_key(|files| (files.broker, files.id));
    all
}

fn replicas(
    trouble: ReplicaTrouble,
    all: BTreeSet<(VirtualHost, QueueName, BrokerId)>,
) -> Option<Issue> {
    let count = all.len() as u64;
    let first = all.into_iter().take(NAMED_MAX).collect();
    (count > 0).then_some(Issue::Replicas { trouble, count, first })
}
