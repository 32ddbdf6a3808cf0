//! Rack reports: the queues that the loss of one rack would stop, and those that the rack floor
//! (G27) has paused or would pause.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_protocol::client::AffectedQueues;
use bellwether_protocol::client::stats::BrokerConditions;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_shard::names::QueueKind;

use super::conditions::{add_queue, live_records, queues_by_name};
use super::rack_links::RackLinks;
use crate::cache::Catalog;
use crate::cache::tree::Tree;

type Queue<'a> = (&'a QueueDefinition, &'a QueueState);

impl Catalog {
    /// The number of queues that survive the loss of any broker, but not the loss of any rack.
    #[must_use]
    pub fn rack_dependent_queues(&self) -> u64 {
        let tree = self.tree();
        let racks = LiveRacks::of(&tree);
        if racks.0.is_empty() {
            return 0;
        }
        let states = queues_by_name(&tree).map(|(_, state)| state);
        states.filter(|state| is_redundant(state) && !racks.critical_for(state).is_empty()).count()
            as u64
    }

    /// Why turning the rack floor on would not keep G27, or would pause queues.
    pub(crate) fn obstacle_to_rack_floor(&self) -> Option<String> {
        let tree = self.tree();
        let records = live_records(&tree);
        for (broker, record) in &records {
            if record.rack.is_none() {
                return Some(format!("broker {broker} has no rack; restart it with --rack"));
            }
        }
        if !tree.racks.span_two(records.into_keys()) {
            return Some("all live brokers are in one rack; start a broker in another".to_owned());
        }
        let mut would_pause = queues_by_name(&tree).filter(|(definition, state)| {
            definition.replication().0 > 1 && !tree.racks.span_two(tree.live_in_sync(state))
        });
        let (first, _) = would_pause.next()?;
        Some(format!(
            "{} queues are in sync in only one rack and would pause, such as {} in virtual host \
             {}; wait until their replicas have caught up, or move them",
            1 + would_pause.count(),
            first.name,
            first.virtual_host
        ))
    }
}

/// Adds the findings about all queues, or `only` that one. Each names its first `limit` queues.
pub(super) fn add_rack_conditions(
    conditions: &mut BrokerConditions,
    tree: &Tree,
    links: &RackLinks<'_>,
    only: Option<QueueId>,
    limit: usize,
) {
    let is_kept = !tree.is_in_rack_rollout();
    conditions.racks.min_racks = if is_kept { tree.replication_settings().min_racks } else { 1 };
    let racks = LiveRacks::of(tree);
    if racks.0.is_empty() && conditions.racks.min_racks == 1 {
        return;
    }
    let mut queues: Vec<Queue<'_>> = match only {
        Some(id) => Vec::from_iter(tree.queue(id).map(|(one, state, _)| (&**one, state))),
        None => queues_by_name(tree).collect(),
    };
    queues.retain(|(definition, _)| !QueueKind::of(definition.queue).is_ephemeral());
    let mut critical: BTreeMap<&str, AffectedQueues> = BTreeMap::new();
    for (definition, state) in queues {
        if only.is_some() || is_redundant(state) {
            for rack in racks.critical_for(state) {
                add_queue(critical.entry(rack).or_default(), definition, limit);
            }
        }
        if !racks.is_safe_now(links, state) {
            add_queue(&mut conditions.racks.exposed_to_rack_loss, definition, limit);
        }
        if links.pause(definition, state) {
            add_queue(&mut conditions.racks.below_min_racks, definition, limit);
        }
    }
    conditions.critical_racks =
        critical.into_iter().map(|(rack, affected)| (rack.to_owned(), affected)).collect();
}

/// Whether the queue has more replicas than `min_isr`. Any other stops with any one of its brokers,
/// so no layout of racks could end a warning about it.
fn is_redundant(state: &QueueState) -> bool {
    state.replicas.len() > usize::from(state.min_isr)
}

/// The rack of each live broker that has one. Any other broker counts as outside every rack.
struct LiveRacks<'a>(BTreeMap<BrokerId, &'a str>);

impl<'a> LiveRacks<'a> {
    fn of(tree: &'a Tree) -> LiveRacks<'a> {
        let records = live_records(tree).into_iter();
        LiveRacks(records.filter_map(|(id, record)| Some((id, record.rack.as_deref()?))).collect())
    }

    /// The racks outside of which the queue has fewer than `min_isr` replicas. This judges the
    /// replica set, because a short ISR is reported as under-replication.
    fn critical_for(&self, state: &QueueState) -> BTreeSet<&'a str> {
        self.needed_for(state.min_isr, &state.replicas)
    }

    /// Whether `min_isr` live in-sync replicas would remain if any one rack were lost now. A
    /// broker without a rack could be in the lost one.
    fn is_safe_now(&self, links: &RackLinks<'_>, state: &QueueState) -> bool {
        let mut in_sync = links.reached_by_leader(state);
        in_sync.retain(|broker| self.0.contains_key(broker));
        in_sync.len() > usize::from(state.min_isr)
            && self.needed_for(state.min_isr, &in_sync).is_empty()
    }

    /// The racks outside of which fewer than `min_isr` of `brokers` are.
    fn needed_for(&self, min_isr: u8, brokers: &[BrokerId]) -> BTreeSet<&'a str> {
        let placed = || brokers.iter().map(|broker| self.0.get(broker).copied());
        let outside = |rack: &str| placed().filter(|other| *other != Some(rack)).count();
        placed().flatten().filter(|rack| outside(rack) < usize::from(min_isr)).collect()
    }
}
