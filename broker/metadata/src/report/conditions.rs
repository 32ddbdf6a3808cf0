//! Broker conditions: the racks and degradations that brokers have registered (G18), and the queues
//! that are paused or have a lowered `min_isr`.

use std::collections::BTreeMap;

use bellwether_coordinator::records::{BrokerRecord, FORMAT_PREVIOUS, QueueDefinition, QueueState};
use bellwether_protocol::client::AffectedQueues;
use bellwether_protocol::client::stats::{BrokerCondition, BrokerConditions, OpenPort};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};

use super::listings::PAGE_MAX;
use super::racks::add_rack_conditions;
use crate::cache::Catalog;
use crate::cache::tree::Tree;

impl Catalog {
    /// The live brokers' conditions, and the racks that `queue`, or any queue, depends on. Each
    /// rack names its first `limit` queues.
    ///
    /// # Errors
    /// There is no such queue.
    pub fn broker_conditions(
        &self,
        host: &VirtualHost,
        queue: Option<&QueueName>,
        limit: u32,
    ) -> Result<BrokerConditions, ErrorBody> {
        let only = queue.map(|name| self.resolve_queue(host, name)).transpose()?;
        let tree = self.tree();
        let records = live_records(&tree);
        let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let mut conditions = BrokerConditions::default();
        conditions.brokers = records.iter().map(|(id, one)| (*id, condition_of(one))).collect();
        let links = self.rack_links(&tree);
        add_rack_conditions(&mut conditions, &tree, &links, only, limit);
        conditions.racks.links = links.report();
        conditions.paused = paused_queues(&tree, only, limit);
        if only.is_none() {
            conditions.open_ports = records.values().copied().flat_map(open_ports).collect();
            conditions.lowered_min_isr = lowered_min_isr(&tree, limit);
            conditions.import_problems = import_problems(&records);
            let too_old = records.iter().filter(|(_, record)| record.is_too_old());
            conditions.too_old =
                too_old.map(|(id, record)| (*id, record.version.clone())).collect();
            conditions.awaits_finalizing = tree.format.current() == FORMAT_PREVIOUS
                && records.values().all(|record| record.is_upgraded());
        }
        Ok(conditions)
    }

    /// Why new clients should prefer another broker to this one. There is no reason unless most
    /// live brokers are better, so that a load balancer is never left with too few.
    #[must_use]
    pub fn reason_to_avoid_me(&self) -> Option<String> {
        let tree = self.tree();
        let records = live_records(&tree);
        let reason = reason_to_avoid(&tree, records.get(&self.me())?)?;
        let better = records.values().filter(|record| reason_to_avoid(&tree, record).is_none());
        (better.count() > records.len() / 2).then_some(reason)
    }
}

fn reason_to_avoid(tree: &Tree, record: &BrokerRecord) -> Option<String> {
    let broker = record.incarnation.broker;
    if tree.retired.contains(&broker) {
        Some("retired: this broker is being removed".to_owned())
    } else if tree.drained.contains_key(&broker) {
        Some("drained: this broker takes no new work".to_owned())
    } else if let Some(evidence) = &record.slow {
        Some(format!("slow: {evidence}"))
    } else if record.disk_stalls {
        Some("the disk is stalled".to_owned())
    } else if record.disk_full {
        Some("the disk is nearly full".to_owned())
    } else {
        record.clock_skew_ms.map(|ms| format!("the clock is off by {} ms", ms.unsigned_abs()))
    }
}

pub(super) fn condition_of(record: &BrokerRecord) -> BrokerCondition {
    let mut condition = BrokerCondition::default();
    condition.rack.clone_from(&record.rack);
    condition.slow.clone_from(&record.slow);
    condition.clock_skew_ms = record.clock_skew_ms;
    condition.clock_disputed = record.clock_disputed;
    condition.disk_full = record.disk_full;
    condition.disk_stalled = record.disk_stalls;
    condition
}

fn open_ports(record: &BrokerRecord) -> impl Iterator<Item = OpenPort> {
    let ports = record.open_ports.iter().cloned();
    ports.map(|(setting, address)| OpenPort::new(record.incarnation.broker, setting, address))
}

/// Each problem with the brokers that report it, because they usually share one file.
fn import_problems(records: &BTreeMap<BrokerId, &BrokerRecord>) -> Vec<(String, Vec<BrokerId>)> {
    let mut problems: BTreeMap<String, Vec<BrokerId>> = BTreeMap::new();
    for (broker, record) in records {
        for problem in &record.import_problems {
            problems.entry(problem.clone()).or_default().push(*broker);
        }
    }
    problems.into_iter().collect()
}

/// One record per broker, although two of its incarnations may briefly be registered together.
pub(super) fn live_records(tree: &Tree) -> BTreeMap<BrokerId, &BrokerRecord> {
    let ids = tree.brokers.keys().map(|incarnation| incarnation.broker);
    ids.filter_map(|id| Some((id, &**tree.broker_by_id(id)?))).collect()
}

/// Counts the queues that confirm with fewer replicas than requested, and names the first `limit`.
fn lowered_min_isr(tree: &Tree, limit: usize) -> AffectedQueues {
    let mut lowered = AffectedQueues::default();
    for (definition, state) in queues_by_name(tree) {
        let requested = tree.min_isr_target(definition, state);
        // A queue that never had that many replicas is only under-replicated.
        if state.min_isr < requested && state.replicas.len() >= usize::from(requested) {
            add_queue(&mut lowered, definition, limit);
        }
    }
    lowered
}

/// Counts the paused ones among all queues or `only` that one, and names the first `limit`.
fn paused_queues(tree: &Tree, only: Option<QueueId>, limit: usize) -> AffectedQueues {
    let examined: Vec<&QueueDefinition> = match only {
        Some(id) => Vec::from_iter(tree.queue(id).map(|(definition, ..)| &**definition)),
        None => queues_by_name(tree).map(|(definition, _)| definition).collect(),
    };
    let mut paused = AffectedQueues::default();
    for definition in examined.into_iter().filter(|definition| definition.paused) {
        add_queue(&mut paused, definition, limit);
    }
    paused
}

pub(super) fn add_queue(queues: &mut AffectedQueues, definition: &QueueDefinition, limit: usize) {
    queues.count += 1;
    if queues.first.len() < limit {
        queues.first.push((definition.virtual_host.clone(), definition.name.clone()));
    }
}

/// The users' queues, and then the broker's own, such as topic logs. A report names only the first.
pub(super) fn queues_by_name(tree: &Tree) -> impl Iterator<Item = (&QueueDefinition, &QueueState)> {
    let hosts: BTreeMap<_, _> = tree.names.iter().collect();
    let (own, of_users): (Vec<_>, Vec<_>) = hosts
        .into_values()
        .flatten()
        .partition(|(name, _)| name.as_str().starts_with("amq.bellwether."));
    let ids = of_users.into_iter().chain(own).map(|(_, id)| id);
    ids.filter_map(|id| tree.queue(*id)).map(|(definition, state, _)| (&**definition, state))
}
