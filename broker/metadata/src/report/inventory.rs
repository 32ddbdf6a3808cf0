//! The queues and brokers of the whole cluster, as the statistics need them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::QueueSummary;
use bellwether_protocol::client::stats::BrokerStats;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};

use super::conditions::condition_of;
use super::listings::{SCAN_CHUNK_MAX, current_summary};
use crate::cache::Catalog;
use crate::cache::tree::Tree;

/// What the catalog knows about a queue.
#[derive(Clone, Debug)]
pub struct QueueRecord {
    /// The definition as declared.
    pub declared: Arc<QueueDefinition>,
    /// The state, and the options with the policy applied.
    pub summary: QueueSummary,
    /// The in-sync replicas whose brokers are live.
    pub live_in_sync: usize,
    /// They are too few to confirm, or in too few racks.
    pub is_below_floor: bool,
    /// The replicas with which the queue is healthy.
    pub replicas_needed: u8,
}

/// The queues and brokers, for the statistics.
pub struct Inventory<'a> {
    catalog: &'a Catalog,
}

impl<'a> Inventory<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Inventory<'a> {
        Inventory { catalog }
    }

    /// All queues, sorted by virtual host and name. The cache lock is released between chunks.
    pub async fn queue_records(&self) -> Vec<QueueRecord> {
        let ids: Vec<QueueId> = {
            let tree = self.catalog.tree();
            let hosts: BTreeMap<_, _> = tree.names.iter().collect();
            hosts.into_values().flat_map(|names| names.values().copied()).collect()
        };
        let mut records = Vec::with_capacity(ids.len());
        for chunk in ids.chunks(SCAN_CHUNK_MAX) {
            {
                let tree = self.catalog.tree();
                records.extend(chunk.iter().filter_map(|id| record(&tree, *id)));
            }
            tokio::task::yield_now().await;
        }
        records
    }

    /// The virtual hosts that have queues, sorted.
    #[must_use]
    pub fn hosts_with_queues(&self) -> BTreeSet<VirtualHost> {
        self.catalog.tree().names.keys().cloned().collect()
    }

    /// The queues of a virtual host, sorted by name.
    #[must_use]
    pub fn queue_names(&self, host: &VirtualHost) -> Vec<(QueueName, QueueId)> {
        let tree = self.catalog.tree();
        let Some(names) = tree.names.get(host) else { return Vec::new() };
        names.iter().map(|(name, id)| (name.clone(), *id)).collect()
    }

    /// A counter that grows with every change, except those of ephemeral queues.
    #[must_use]
    pub fn lasting_version(&self) -> u64 {
        self.catalog.tree().lasting_updates
    }

    /// One queue.
    #[must_use]
    pub fn queue_record(&self, id: QueueId) -> Option<QueueRecord> {
        record(&self.catalog.tree(), id)
    }

    /// The number of declared exchanges in each virtual host that has any, or in `only`.
    #[must_use]
    pub fn exchange_counts(&self, only: Option<&VirtualHost>) -> BTreeMap<VirtualHost, u64> {
        let tree = self.catalog.tree();
        if let Some(host) = only {
            let count = tree.routing.exchanges(host).count() as u64;
            return (count > 0).then(|| (host.clone(), count)).into_iter().collect();
        }
        let mut counts = BTreeMap::new();
        for (host, _) in tree.exchanges.keys() {
            *counts.entry(host.clone()).or_default() += 1;
        }
        counts
    }

    /// A broker's registration, replica count and drain mode.
    #[must_use]
    pub fn describe_broker(&self, id: BrokerId) -> BrokerStats {
        let tree = self.catalog.tree();
        let mut broker = BrokerStats::new(id);
        broker.replicas = tree.replica_count(id).into();
        broker.drain = tree.drained.get(&id).copied();
        if let Some(record) = tree.broker_by_id(id) {
            broker.live = true;
            broker.condition = condition_of(record);
            broker.host.clone_from(&record.host);
            broker.address.clone_from(&record.client_address);
            broker.version.clone_from(&record.version);
        } else {
            broker.last_address = tree.last_addresses.get(&id).cloned();
        }
        broker
    }
}

fn record(tree: &Tree, id: QueueId) -> Option<QueueRecord> {
    let (definition, state, version) = tree.queue(id)?;
    let replicas_needed = tree.healthy_replicas(definition, state);
    Some(QueueRecord {
        declared: Arc::clone(tree.as_declared(id)?),
        summary: current_summary(tree, (definition, state, version)),
        live_in_sync: tree.live_in_sync(state).count(),
        is_below_floor: tree.is_below_floor(definition, state),
        replicas_needed,
    })
}
