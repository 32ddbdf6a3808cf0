//! Read-only queries on the metadata cache: listings, queue summaries and the cluster status.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_protocol::client::{
    AbsentBroker, BrokerStatus, ClusterStatus, QueueOptions, QueueSummary,
};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;

use crate::cache::Catalog;
use crate::cache::effective::declared_options;
use crate::cache::tree::Tree;

/// Maximum number of queues in a page. Each takes a few hundred bytes.
pub const PAGE_MAX: usize = 1_000;

/// Maximum number of names scanned per acquisition of the cache lock: a fraction of a millisecond.
pub(super) const SCAN_CHUNK_MAX: usize = 1_000;

impl Catalog {
    /// A page of a virtual host's queues that pass the visibility filter, sorted by name. A user
    /// who may see few queues causes a long scan, so the cache lock is released between chunks.
    pub async fn queues(
        &self,
        host: &VirtualHost,
        after: Option<QueueName>,
        limit: u32,
        is_visible: impl Fn(&QueueName) -> bool,
    ) -> Vec<QueueSummary> {
        let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
        let (mut page, mut after) = (Vec::new(), after);
        loop {
            let last_scanned =
                self.scan_queues(host, after.as_ref(), limit, &is_visible, &mut page);
            match last_scanned {
                Some(last) if page.len() < limit => after = Some(last),
                _ => return page,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Scans the next [`SCAN_CHUNK_MAX`] names and adds the visible queues to `page`, up to `limit`.
    /// Returns the last name scanned, or `None` if no names were left.
    fn scan_queues(
        &self,
        host: &VirtualHost,
        after: Option<&QueueName>,
        limit: usize,
        is_visible: &impl Fn(&QueueName) -> bool,
        page: &mut Vec<QueueSummary>,
    ) -> Option<QueueName> {
        let tree = self.tree();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let names = tree.names.get(host)?.range((from, Bound::Unbounded)).take(SCAN_CHUNK_MAX);
        let mut last = None;
        for (name, id) in names {
            last = Some(name);
            if !is_visible(name) {
                continue;
            }
            page.extend(tree.queue(*id).map(|known| current_summary(&tree, known)));
            if page.len() == limit {
                break;
            }
        }
        last.cloned()
    }

    /// A page of a virtual host's durable queues with their declared options, sorted by name.
    #[must_use]
    pub fn definitions(
        &self,
        host: &VirtualHost,
        after: Option<&QueueName>,
        limit: u32,
        visible: impl Fn(&str) -> bool,
    ) -> Vec<(QueueName, QueueOptions)> {
        let tree = self.tree();
        let Some(names) = tree.names.get(host) else { return Vec::new() };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
        let known = |(name, id): (&QueueName, &QueueId)| {
            tree.queue(*id).filter(|_| visible(name.as_str()))?;
            let definition =
                tree.as_declared(*id).filter(|_| !QueueKind::of(*id).is_ephemeral())?;
            Some((name.clone(), declared_options(definition)))
        };
        names.range((from, Bound::Unbounded)).filter_map(known).take(limit).collect()
    }

    /// The summary of one queue.
    #[must_use]
    pub fn summary(&self, queue: QueueId) -> Option<QueueSummary> {
        let tree = self.tree();
        tree.queue(queue).map(|known| current_summary(&tree, known))
    }

    /// The brokers of the cluster and aggregate queue health.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let session = self.session();
        let timeout = session.map_or(0, |session| session.session().timeout.as_millis());
        let tree = self.tree();
        let mut leads: HashMap<BrokerIncarnation, u64> = HashMap::new();
        let (mut queues, mut without_leader, mut under_replicated) = (0, 0, 0);
        let durable = tree.queues.keys().filter(|id| !QueueKind::of(**id).is_ephemeral());
        for (definition, state, _) in durable.filter_map(|id| tree.queue(*id)) {
            queues += 1;
            match state.leader.filter(|incarnation| tree.brokers.contains_key(incarnation)) {
                Some(incarnation) => *leads.entry(incarnation).or_default() += 1,
                None => without_leader += 1,
            }
            under_replicated +=
                u64::from(state.isr.len() < usize::from(tree.healthy_replicas(definition, state)));
        }
        ClusterStatus {
            cluster: self.cluster(),
            brokers: tree
                .brokers
                .values()
                .map(|record| BrokerStatus {
                    address: record.address(),
                    incarnation: record.incarnation.incarnation.to_string(),
                    version: record.version.clone(),
                    leads: leads.get(&record.incarnation).copied().unwrap_or(0),
                    copies: tree.replica_count(record.incarnation.broker).into(),
                    drain: tree.drained.get(&record.incarnation.broker).copied(),
                })
                .collect(),
            coordinator_connected: self.connected().is_some(),
            session_timeout_ms: u32::try_from(timeout).unwrap_or(u32::MAX),
            queues,
            queues_without_leader: without_leader,
            queues_under_replicated: under_replicated,
            absent: tree
                .absent()
                .into_iter()
                .map(|broker| AbsentBroker {
                    broker,
                    copies: tree.replica_count(broker).into(),
                    drain: tree.drained.get(&broker).copied(),
                })
                .collect(),
            controller: tree.controller.map(|incarnation| incarnation.broker),
            tombstones: tree.pending_tombstone_acks(),
        }
    }
}

/// Summarizes a queue with its policy. A leader that is no longer live is reported as no leader.
pub(super) fn current_summary(
    tree: &Tree,
    (definition, state, _): (&Arc<QueueDefinition>, &QueueState, Version),
) -> QueueSummary {
    let is_live = state.leader.is_some_and(|incarnation| tree.brokers.contains_key(&incarnation));
    let summary = summary(definition, state);
    let policy = tree.policy_of(definition.queue).cloned();
    QueueSummary { leader: summary.leader.filter(|_| is_live), policy, ..summary }
}

/// Summarizes a queue exactly as its state records it.
pub fn summary(definition: &QueueDefinition, state: &QueueState) -> QueueSummary {
    QueueSummary {
        name: definition.name.clone(),
        id: definition.queue,
        replicas: state.replicas.clone(),
        in_sync: state.isr.iter().map(|member| member.broker).collect(),
        min_isr: state.min_isr,
        leader: state.leader.map(|incarnation| incarnation.broker),
        epoch: state.epoch,
        class: definition.class,
        tainted: state.history.uncleared_unclean_election().is_some(),
        single_active_consumer: definition.single_active_consumer,
        limits: definition.limits,
        dead_letters: definition.dead_letters.clone(),
        lifetime: definition.lifetime,
        policy: None,
        consumer_timeout_ms: definition.behavior.consumer_timeout_ms,
    }
}
