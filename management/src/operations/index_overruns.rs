//! Index overruns: asks every broker for the replicas that exceed their share of its memory for
//! indexes, and reports them as health issues.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_client::admin::ClusterStatus;
use bellwether_client::{BrokerId, Client, QueueName, VirtualHost};
use futures::future::join_all;

use super::issue::{BrokerTrouble, Issue, ReplicaTrouble};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The answers of all live brokers.
#[derive(Debug, Default)]
pub struct IndexOverruns {
    count: u64,
    first: BTreeSet<(VirtualHost, QueueName, BrokerId)>,
    failures: Vec<(BrokerId, String)>,
}

impl IndexOverruns {
    /// Each broker names up to `limit` queues.
    pub async fn query(client: &Client, status: &ClusterStatus, limit: u32) -> IndexOverruns {
        let brokers = status.brokers.iter();
        let asked: Vec<_> =
            brokers.map(|one| client.index_overruns(&one.address, limit, QUERY_TIMEOUT)).collect();
        let mut all = IndexOverruns::default();
        for (answer, broker) in join_all(asked).await.into_iter().zip(&status.brokers) {
            let id = broker.address.broker;
            match answer {
                Ok(queues) => {
                    all.count += queues.count;
                    all.first.extend(queues.first.into_iter().map(|(host, name)| (host, name, id)));
                }
                Err(error) => all.failures.push((id, error.to_string())),
            }
        }
        all
    }

    /// A broker that did not answer the health query either is already reported.
    pub fn issues(&self, has_answered: impl Fn(BrokerId) -> bool) -> Vec<Issue> {
        let overruns = (self.count > 0).then(|| Issue::Replicas {
            trouble: ReplicaTrouble::OutOfIndexMemory,
            count: self.count,
            first: self.first.clone(),
        });
        let failures = self.failures.iter().filter(|(broker, _)| has_answered(*broker)).cloned();
        let failures = failures.map(|(id, why)| {
            Issue::Broker(id, BrokerTrouble::Unreported { what: "index memory", why })
        });
        overruns.into_iter().chain(failures).collect()
    }
}
