//! Rebalancing: builds the cluster view that the controller plans from, and reports planned and
//! stuck moves.

use std::collections::{BTreeMap, HashSet};

use bellwether_coordinator::balance::{
    BrokerAvailability, BrokerView, Change, ChangeReason, ClusterView, QueueView, preview,
};
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::stuck::{StuckKind, active_brokers, stuck};
use bellwether_protocol::client::{Drain, Moved, PlannedMove, Stuck, StuckQueues, Troubled};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife, QueueId};
use bellwether_shard::names::QueueKind;
use bellwether_shard::names::shell_quote::{quote_for_shell, vhost_flag};

use super::listings::PAGE_MAX;
use crate::metadata::cache::Catalog;
use crate::metadata::cache::tree::Tree;

/// Maximum number of preferred-leader changes per round. Each costs a write and a handover.
const LEADERS_MAX: usize = 256;

/// Maximum number of moves in a reported plan: enough to be informative, and quick to compute for
/// tens of thousands of queues.
const PLAN_MAX: usize = 200;

impl Catalog {
    /// The incarnation that holds `/controller`.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerLife> {
        self.tree().controller
    }

    /// Offline brokers that have replicas or are being drained.
    #[must_use]
    pub fn absent(&self) -> Vec<BrokerId> {
        self.tree().absent()
    }

    /// The number of live brokers.
    #[must_use]
    pub fn live_broker_count(&self) -> usize {
        self.tree().brokers.len()
    }

    /// Whether the queue's in-sync replicas (ISR) equal its replica set. `None` if the queue no
    /// longer exists.
    #[must_use]
    pub fn is_fully_replicated(&self, queue: QueueId) -> Option<bool> {
        let tree = self.tree();
        let (_, state, _) = tree.queue(queue)?;
        let in_sync = |broker: &BrokerId| state.isr.iter().any(|member| member.broker == *broker);
        // A slow broker stays outside the ISR, and must not hold up the repair of other queues.
        let is_slow = |broker: &BrokerId| is_slow(&tree, *broker);
        let has_left =
            state.isr.len() == state.replicas.len() || state.replicas.iter().any(is_slow);
        Some(has_left && state.replicas.iter().all(|one| in_sync(one) || is_slow(one)))
    }

    /// The queue's name for logging, or an empty string if it no longer exists.
    #[must_use]
    pub fn name_of(&self, queue: QueueId) -> String {
        let tree = self.tree();
        tree.queue(queue).map_or_else(String::new, |(definition, ..)| definition.name.to_string())
    }

    /// The command `bellwether queue VERB` for this queue, quoted for a shell. If the queue no
    /// longer exists, the command that lists the queues.
    #[must_use]
    pub fn queue_command(&self, verb: &str, queue: QueueId) -> String {
        let tree = self.tree();
        let Some((definition, ..)) = tree.queue(queue) else {
            return "bellwether queue list".to_owned();
        };
        let host = vhost_flag(&definition.virtual_host);
        format!("bellwether queue {verb}{host} {}", quote_for_shell(definition.name.as_str()))
    }

    /// The queues with a replica that is assigned to this broker and is not in the ISR. Ignores
    /// queues without a live leader: their replicas cannot catch up, and restarting another broker
    /// cannot interrupt them.
    #[must_use]
    pub fn replicas_out_of_sync(&self, is_unusable: impl Fn(QueueId) -> bool) -> Vec<QueueId> {
        let (me, tree) = (self.me(), self.tree());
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

    /// Plans the next changes, at most one per queue. `given_up` selects the brokers that have been
    /// offline for too long. It plans up to `moves` replica moves, of queues that are not moving.
    #[must_use]
    pub fn balance(
        &self,
        given_up: impl Fn(BrokerId) -> bool,
        moves: usize,
        is_moving: impl Fn(QueueId) -> bool,
    ) -> Vec<Change> {
        let tree = self.tree();
        let views = queue_views(&tree);
        let picture = ClusterView::new(broker_views(&tree, given_up), views);
        let mut changes = picture.min_isr_to_raise();
        changes.extend(picture.next_replica_changes(moves, is_moving));
        changes.extend(picture.next_leader_changes(LEADERS_MAX));
        let mut changed = HashSet::new();
        changes.retain(|change| changed.insert(change.queue));
        changes
    }

    /// An estimate of the replica moves that [`Catalog::balance`] has yet to plan.
    #[must_use]
    pub fn replica_moves_left(&self, given_up: impl Fn(BrokerId) -> bool) -> u64 {
        let tree = self.tree();
        ClusterView::new(broker_views(&tree, given_up), queue_views(&tree)).replica_changes_left()
    }

    /// The first moves that the controller would make now, and whether more follow. Assumes that
    /// offline brokers come back.
    pub async fn planned_moves(&self) -> Result<(Vec<PlannedMove>, bool), ErrorBody> {
        let catalog = self.clone();
        // Planning may iterate over all queues many times.
        let planned = tokio::task::spawn_blocking(move || {
            let (brokers, queues) = {
                let tree = catalog.tree();
                let queues: Vec<_> = queue_views(&tree)
                    .into_iter()
                    .map(|view| (view.queue, view.wanted, view.min_isr, view.state.clone()))
                    .collect();
                (broker_views(&tree, |_| false), queues)
            };
            let views: Vec<QueueView<'_>> = queues
                .iter()
                .map(|(queue, wanted, min_isr, state)| QueueView {
                    queue: *queue,
                    wanted: *wanted,
                    min_isr: *min_isr,
                    state,
                    version: Version(0),
                })
                .collect();
            let steps = preview(&brokers, &views, PLAN_MAX + 1);
            let tree = catalog.tree();
            let planned = steps.iter().filter_map(|(queue, why)| Some((*queue, moved(*why)?)));
            let again: HashSet<QueueId> = steps.iter().map(|(queue, _)| *queue).collect();
            let pending = pending_leader_moves(&tree);
            let pending = pending.filter(|(queue, _)| !again.contains(queue));
            let named = |(queue, (what, from, to))| {
                let (definition, ..) = tree.queue(queue)?;
                let (virtual_host, queue) =
                    (definition.virtual_host.clone(), definition.name.clone());
                Some(PlannedMove { virtual_host, queue, what, from, to })
            };
            let mut moves: Vec<PlannedMove> =
                pending.chain(planned).filter_map(named).take(PLAN_MAX + 1).collect();
            let more = moves.len() > PLAN_MAX;
            moves.truncate(PLAN_MAX);
            (moves, more)
        });
        planned.await.map_err(|error| {
            ErrorBody::not_done(ErrorCode::Internal, format!("planning failed: {error}"))
        })
    }

    /// Queues with replicas or leaderships that no broker can take. `suppose` evaluates a
    /// hypothetical drain of one broker. Assumes that offline brokers come back.
    pub async fn stuck(
        &self,
        suppose: Option<(BrokerId, Drain)>,
        limit: u32,
    ) -> Result<Stuck, ErrorBody> {
        let catalog = self.clone();
        // This iterates over all queues and clones the names of the stuck ones.
        let judged = tokio::task::spawn_blocking(move || {
            let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).min(PAGE_MAX);
            let tree = catalog.tree();
            let mut brokers = broker_views(&tree, |_| false);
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

/// Groups the stuck queues by what is stuck and by their requested replica count.
fn stuck_queues(tree: &Tree, brokers: &[BrokerView], limit: usize) -> Stuck {
    let mut kinds: BTreeMap<(StuckKind, u8), Troubled> = BTreeMap::new();
    for one in stuck(brokers, &queue_views(tree)) {
        let Some((definition, ..)) = tree.queue(one.queue) else { continue };
        let troubled = kinds.entry((one.kind, one.replicas_wanted)).or_default();
        troubled.count += 1;
        if troubled.first.len() < limit {
            troubled.first.push((definition.virtual_host.clone(), definition.name.clone()));
        }
    }
    let queues = kinds.into_iter().map(|((what, copies), queues)| {
        let (what, missing) = match what {
            StuckKind::LeavingReplica => (Moved::Copy, false),
            StuckKind::MissingReplica => (Moved::Copy, true),
            StuckKind::Leadership => (Moved::Leadership, false),
        };
        StuckQueues { what, missing, copies, queues }
    });
    Stuck { takers: active_brokers(brokers).into_iter().collect(), queues: queues.collect() }
}

fn is_slow(tree: &Tree, broker: BrokerId) -> bool {
    tree.broker_by_id(broker).is_some_and(|record| record.slow.is_some())
}

/// Every broker that is live, has replicas or is being drained.
fn broker_views(tree: &Tree, given_up: impl Fn(BrokerId) -> bool) -> Vec<BrokerView> {
    let standing = |broker: BrokerId, live: bool| match tree.drained.get(&broker) {
        Some(Drain::Copies) => BrokerAvailability::Leaving,
        Some(Drain::Leaderships) => BrokerAvailability::FollowerOnly,
        // A slow broker keeps its replicas, and gets no more.
        None if is_slow(tree, broker) => BrokerAvailability::Offline,
        None if live => BrokerAvailability::Active,
        None if given_up(broker) => BrokerAvailability::Leaving,
        None => BrokerAvailability::Offline,
    };
    let live = tree.brokers.values().map(|record| BrokerView {
        broker: record.incarnation.broker,
        rack: record.rack.clone(),
        availability: standing(record.incarnation.broker, true),
    });
    let absent = tree.absent().into_iter().map(|broker| BrokerView {
        broker,
        rack: None,
        availability: standing(broker, false),
    });
    live.chain(absent).collect()
}

fn queue_views(tree: &Tree) -> Vec<QueueView<'_>> {
    let view = |id: &QueueId| {
        let (definition, state, version) = tree.queue(*id)?;
        let (wanted, min_isr) = tree.replication_target(definition);
        Some(QueueView { queue: *id, wanted, min_isr, state, version })
    };
    // An ephemeral queue stays on the broker of its connection.
    let movable = tree.queues.keys().filter(|id| !QueueKind::of(**id).is_ephemeral());
    let mut views: Vec<QueueView<'_>> = movable.filter_map(view).collect();
    views.sort_unstable_by_key(|view| view.queue);
    views
}

/// What moves, the source broker and the destination broker.
type Move = (Moved, Option<BrokerId>, BrokerId);

/// Leaderships that will move once the preferred leader has been in sync for long enough, for
/// example after its restart.
fn pending_leader_moves(tree: &Tree) -> impl Iterator<Item = (QueueId, Move)> {
    let takes = |broker: BrokerId| {
        let record = tree.broker_by_id(broker);
        let able = record.is_some_and(|record| !record.disk_stalls && !record.disk_full);
        able && !is_slow(tree, broker) && !tree.drained.contains_key(&broker)
    };
    queue_views(tree).into_iter().filter_map(move |view| {
        let (leader, first) = (view.state.leader?.broker, *view.state.replicas.first()?);
        let is_in_sync = view.state.isr.iter().any(|member| member.broker == first);
        let moves = leader != first && is_in_sync && takes(first);
        moves.then_some((view.queue, (Moved::Leadership, Some(leader), first)))
    })
}

/// The move that a change causes, if any.
fn moved(why: ChangeReason) -> Option<Move> {
    match why {
        ChangeReason::ReplaceReplica { from, to }
        | ChangeReason::BalanceReplicas { from, to }
        | ChangeReason::SpreadRacks { from, to } => Some((Moved::Copy, Some(from), to)),
        ChangeReason::AddReplica { to } => Some((Moved::Copy, None, to)),
        ChangeReason::MoveLeader { from, to } => Some((Moved::Leadership, Some(from), to)),
        ChangeReason::RaiseMinIsr { .. } => None,
    }
}
