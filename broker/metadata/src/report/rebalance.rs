//! Rebalancing: builds the cluster view that the controller plans from, and reports pending and
//! stuck moves.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bellwether_coordinator::balance::{
    BrokerAvailability, BrokerView, ClusterView, QueueView, Scope,
};
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::stuck::{StuckKind, active_brokers, stuck};
use bellwether_protocol::client::{
    AffectedQueues, Drain, MoveDetail, MoveKind, Stuck, StuckQueues,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, QueueId};
use bellwether_shard::names::QueueKind;

use super::listings::PAGE_MAX;
use crate::cache::Catalog;
use crate::cache::tree::Tree;

/// Where the replicas and the leaders are, for the controller.
pub struct Placements<'a> {
    catalog: &'a Catalog,
}

impl<'a> Placements<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Placements<'a> {
        Placements { catalog }
    }

    /// The incarnation that holds `/controller`.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerIncarnation> {
        self.catalog.tree().controller
    }

    /// Offline brokers that have replicas or are being drained.
    #[must_use]
    pub fn absent(&self) -> Vec<BrokerId> {
        self.catalog.tree().absent()
    }

    /// Whether the queue exists and has an in-sync replica on `broker`.
    #[must_use]
    pub fn is_in_sync(&self, queue: QueueId, broker: BrokerId) -> bool {
        self.catalog.tree().queue(queue).is_some_and(|(_, state, _)| state.is_in_sync(broker))
    }

    /// The version of the queue's cached state.
    #[must_use]
    pub fn state_version(&self, queue: QueueId) -> Option<Version> {
        self.catalog.tree().queue(queue).map(|(_, _, version)| version)
    }

    /// The queues with a replica that is assigned to this broker and is not in the ISR. Ignores
    /// queues without a live leader: their replicas cannot catch up, and restarting another broker
    /// cannot interrupt them.
    #[must_use]
    pub fn replicas_out_of_sync(&self, is_unusable: impl Fn(QueueId) -> bool) -> Vec<QueueId> {
        let (me, tree) = (self.catalog.me(), self.catalog.tree());
        let states = tree.queues.keys().filter_map(|id| Some((*id, tree.queue(*id)?.1)));
        // A rebuilt replica has a store id of its own, so only its shard can tell whether the ISR
        // means this replica or an earlier one.
        let is_behind = |id: QueueId, state: &QueueState| {
            let is_named = state.isr.iter().any(|member| member.broker == me);
            state.replicas.contains(&me) && (!is_named || is_unusable(id))
        };
        let behind = states.filter(|(id, state)| is_behind(*id, state) && tree.is_led(state));
        behind.map(|(id, _)| id).collect()
    }

    /// Calls `read` with the planner's view, without figures, while the cache is locked. `given_up`
    /// are the brokers that have been offline for too long.
    pub fn with_cluster_view<T>(
        &self,
        given_up: &BTreeSet<BrokerId>,
        scope: Scope,
        read: impl FnOnce(ClusterView<'_>) -> T,
    ) -> T {
        let tree = self.catalog.tree();
        read(ClusterView {
            brokers: broker_views(&tree, given_up),
            queues: queue_views(&tree),
            scope,
        })
    }

    /// Every broker that is live, has replicas or is being drained.
    pub(crate) fn broker_views(&self) -> Vec<BrokerView> {
        broker_views(&self.catalog.tree(), &BTreeSet::new())
    }

    /// Up to `max` leaderships that will move once the preferred leader has been in sync for long
    /// enough, for example after its restart.
    #[must_use]
    pub fn pending_leader_moves(&self, except: &HashSet<QueueId>, max: usize) -> Vec<MoveDetail> {
        let tree = self.catalog.tree();
        let queues = tree.queues.keys().filter(|queue| !except.contains(queue));
        let mut moves: Vec<MoveDetail> =
            queues.filter_map(|queue| pending_leader_move(&tree, *queue)).take(max).collect();
        moves.sort_by(|one, other| one.queue.cmp(&other.queue));
        moves
    }

    /// Queues with replicas or leaderships that no broker can take. `suppose` evaluates a
    /// hypothetical drain of one broker. Assumes that offline brokers come back.
    pub async fn stuck(
        &self,
        suppose: Option<(BrokerId, Drain)>,
        limit: u32,
    ) -> Result<Stuck, ErrorBody> {
        let catalog = self.catalog.clone();
        // This iterates over all queues and clones the names of the stuck ones.
        let judged = tokio::task::spawn_blocking(move || {
            let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).min(PAGE_MAX);
            let tree = catalog.tree();
            let mut brokers = broker_views(&tree, &BTreeSet::new());
            for view in &mut brokers {
                match suppose {
                    Some((broker, Drain::Copies)) if view.broker == broker => {
                        view.availability = BrokerAvailability::Leaving;
                    }
                    Some((broker, Drain::Leaderships)) if view.broker == broker => {
                        view.availability = BrokerAvailability::FollowerOnly;
                    }
                    _ => {}
                }
            }
            stuck_queues(&tree, &brokers, limit)
        });
        judged.await.map_err(|error| {
            ErrorBody::not_done(
                ErrorCode::Internal,
                format!("the search for stuck queues failed: {error}"),
            )
        })
    }
}

/// Groups the stuck queues by what is stuck and by the replica count that they need.
fn stuck_queues(tree: &Tree, brokers: &[BrokerView], limit: usize) -> Stuck {
    let mut kinds: BTreeMap<(StuckKind, u8), AffectedQueues> = BTreeMap::new();
    let mut views = queue_views(tree);
    for view in &mut views {
        // The planner aims at a group size, but a queue is not stuck below that upper bound.
        if let Some((definition, ..)) = tree.queue(view.queue) {
            view.wanted = tree.healthy_replicas(definition, view.state);
        }
    }
    let mut found = stuck(brokers, &views);
    found.sort_by_key(|one| one.queue);
    for one in found {
        let Some((definition, ..)) = tree.queue(one.queue) else { continue };
        let troubled = kinds.entry((one.kind, one.replicas_wanted)).or_default();
        troubled.count += 1;
        if troubled.first.len() < limit {
            troubled.first.push((definition.virtual_host.clone(), definition.name.clone()));
        }
    }
    let queues = kinds.into_iter().map(|((what, copies), queues)| {
        let (what, missing) = match what {
            StuckKind::LeavingReplica => (MoveKind::Copy, false),
            StuckKind::MissingReplica => (MoveKind::Copy, true),
            StuckKind::Leadership => (MoveKind::Leadership, false),
        };
        StuckQueues { what, missing, copies, queues }
    });
    Stuck { takers: active_brokers(brokers).into_iter().collect(), queues: queues.collect() }
}

fn is_slow(tree: &Tree, broker: BrokerId) -> bool {
    tree.broker_by_id(broker).is_some_and(|record| record.slow.is_some())
}

/// Every broker that is live, has replicas or is being drained.
fn broker_views(tree: &Tree, given_up: &BTreeSet<BrokerId>) -> Vec<BrokerView> {
    let standing = |broker: BrokerId, live: bool| match tree.drained.get(&broker) {
        Some(Drain::Copies) => BrokerAvailability::Leaving,
        Some(Drain::Leaderships) => BrokerAvailability::FollowerOnly,
        // A slow broker keeps its replicas, and gets no more.
        None if is_slow(tree, broker) => BrokerAvailability::Offline,
        None if live => BrokerAvailability::Active,
        None if given_up.contains(&broker) => BrokerAvailability::Leaving,
        None => BrokerAvailability::Offline,
    };
    // Two incarnations of one broker may briefly be registered together.
    let live: BTreeSet<BrokerId> = tree.brokers.keys().map(|live| live.broker).collect();
    let view = |broker: BrokerId| match tree.broker_by_id(broker) {
        Some(record) => BrokerView {
            rack: record.rack.clone(),
            is_full: record.disk_full,
            ..BrokerView::new(broker, standing(broker, true))
        },
        None => BrokerView {
            rack: tree.racks.of(broker).map(str::to_owned),
            ..BrokerView::new(broker, standing(broker, false))
        },
    };
    live.into_iter().chain(tree.absent()).map(view).collect()
}

fn queue_views(tree: &Tree) -> Vec<QueueView<'_>> {
    let view = |id: &QueueId| {
        let (definition, state, version) = tree.queue(*id)?;
        let (wanted, _) = tree.replication_target(definition);
        let of_fewer = definition.min_isr_of_fewer(state.replicas.len());
        Some(QueueView {
            wanted,
            min_isr: tree.min_isr_target(definition, state),
            lowers_min_isr: of_fewer.is_some(),
            needs_two_racks: definition.needs_two_racks(),
            pinned: definition.pinned(),
            version,
            is_led: tree.is_led(state),
            ..QueueView::new(*id, state)
        })
    };
    // An ephemeral queue stays on the broker of its connection.
    let movable = tree.queues.keys().filter(|id| !QueueKind::of(**id).is_ephemeral());
    movable.filter_map(view).collect()
}

fn pending_leader_move(tree: &Tree, queue: QueueId) -> Option<MoveDetail> {
    let (definition, state, _) = tree.queue(queue)?;
    let leader = state.leader?.broker;
    let first = *state.replicas.first().filter(|first| **first != leader)?;
    let record = tree.broker_by_id(first)?;
    let is_degraded = record.disk_stalls || record.disk_full || record.slow.is_some();
    if is_degraded || tree.drained.contains_key(&first) || !state.is_in_sync(first) {
        return None;
    }
    let host = definition.virtual_host.clone();
    let mut pending =
        MoveDetail::new(host, definition.name.clone(), MoveKind::Leadership, Some(leader), first);
    pending.reason = "preferred leader".to_owned();
    Some(pending)
}
