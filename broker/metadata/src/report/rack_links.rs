//! The links from this broker's rack to the others. Brokers behind a failed link stay registered
//! and in sync, so only the peer connections show that the rack floor (G27) pauses their queues.

use std::collections::BTreeMap;

use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_protocol::client::stats::RackLink;
use bellwether_protocol::ids::BrokerId;

use super::conditions::live_records;
use crate::cache::Catalog;
use crate::cache::tree::Tree;

pub(super) struct RackLinks<'a> {
    tree: &'a Tree,
    own_rack: Option<&'a str>,
    /// By the other rack.
    links: BTreeMap<&'a str, RackLink>,
}

impl Catalog {
    pub(super) fn rack_links<'a>(&self, tree: &'a Tree) -> RackLinks<'a> {
        let own_rack = tree.racks.of(self.me());
        let mut links = BTreeMap::new();
        for (broker, record) in live_records(tree) {
            let (Some(from), Some(to)) = (own_rack, record.rack.as_deref()) else { continue };
            if from == to {
                continue;
            }
            let link = links.entry(to).or_insert_with(|| RackLink::new(from.into(), to.into()));
            if !self.peers().is_connected(record.incarnation) {
                continue;
            }
            link.is_reachable = true;
            if let Some(measured) = self.peers().round_trips(broker) {
                let shorter = |known: Option<u32>, new: u32| Some(known.unwrap_or(new).min(new));
                link.round_trip_us = shorter(link.round_trip_us, measured.recent_us);
                link.best_round_trip_us = shorter(link.best_round_trip_us, measured.best_us);
            }
        }
        RackLinks { tree, own_rack, links }
    }
}

impl RackLinks<'_> {
    /// The live in-sync replicas that no failed link separates from their leader.
    pub fn reached_by_leader(&self, state: &QueueState) -> Vec<BrokerId> {
        let leader_rack = state.leader.and_then(|leader| self.tree.racks.of(leader.broker));
        let is_reached = |broker: &BrokerId| {
            let rack = self.tree.racks.of(*broker);
            !self.has_failed(leader_rack, rack) && !self.has_failed(rack, leader_rack)
        };
        self.tree.live_in_sync(state).filter(is_reached).collect()
    }

    /// Whether the queue's leader reaches in-sync replicas in too few racks.
    pub fn pause(&self, definition: &QueueDefinition, state: &QueueState) -> bool {
        definition.needs_two_racks() && !self.tree.racks.span_two(self.reached_by_leader(state))
    }

    pub fn report(self) -> Vec<RackLink> {
        self.links.into_values().collect()
    }

    fn has_failed(&self, from: Option<&str>, to: Option<&str>) -> bool {
        let link = to.and_then(|to| self.links.get(to));
        from == self.own_rack && link.is_some_and(|link| !link.is_reachable)
    }
}
