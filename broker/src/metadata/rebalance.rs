//! Rebalancing and draining: builds the cluster view that the controller plans from, reports
//! planned and stuck moves, and stores operators' drain and retire requests.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bellwether_coordinator::balance::{
    BrokerAvailability, BrokerView, Change, ChangeReason, ClusterView, QueueView, preview,
};
use bellwether_coordinator::coordinator::{Coordinator, Document, Path, ReadError, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{DrainRecord, QueueState, UnknownFields};
use bellwether_coordinator::stuck::{StuckKind, active_brokers, stuck};
use bellwether_protocol::client::{Drain, Moved, PlannedMove, Stuck, StuckQueues, Troubled};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Member, QueueId};
use tokio::time::Instant;

use super::Catalog;
use super::cache::tree::Tree;
use super::declare::queues::{create, raced};
use super::declare::writes::{Decision, REQUEST_TIMEOUT};
use super::report::listings::PAGE_MAX;
use crate::names::QueueKind;
use crate::names::shell_quote::{quote_for_shell, vhost_flag};

/// Maximum number of preferred-leader changes per round. Each costs a write and a handover.
const LEADERS_MAX: usize = 256;

/// Maximum number of moves in a reported plan: enough to be informative, and quick to compute for
/// tens of thousands of queues.
const PLAN_MAX: usize = 200;

impl Catalog {
    /// The incarnation that holds `/controller`.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerLife> {
        self.shared.tree().controller
    }

    /// Offline brokers that have replicas or are being drained.
    #[must_use]
    pub fn absent(&self) -> Vec<BrokerId> {
        self.shared.tree().absent()
    }

    /// The number of live brokers.
    #[must_use]
    pub fn live_broker_count(&self) -> usize {
        self.shared.tree().brokers.len()
    }

    /// Whether the queue's in-sync replicas (ISR) equal its replica set. `None` if the queue no
    /// longer exists.
    #[must_use]
    pub fn is_fully_replicated(&self, queue: QueueId) -> Option<bool> {
        let tree = self.shared.tree();
        let (_, state, _) = tree.queue(queue)?;
        let in_sync = |broker: &BrokerId| state.isr.iter().any(|member| member.broker == *broker);
        Some(state.isr.len() == state.replicas.len() && state.replicas.iter().all(in_sync))
    }

    /// The queue's name for logging, or an empty string if it no longer exists.
    #[must_use]
    pub fn name_of(&self, queue: QueueId) -> String {
        let tree = self.shared.tree();
        tree.queue(queue).map_or_else(String::new, |(definition, ..)| definition.name.to_string())
    }

    /// The command `bellwether queue VERB` for this queue, quoted for a shell. If the queue no
    /// longer exists, the command that lists the queues.
    #[must_use]
    pub fn queue_command(&self, verb: &str, queue: QueueId) -> String {
        let tree = self.shared.tree();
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
    pub fn replicas_out_of_sync(&self) -> Vec<QueueId> {
        let (me, tree) = (self.me(), self.shared.tree());
        // Match the store too: an ISR entry for a previous disk of this broker does not count.
        let here = Member { broker: me, store: self.shared.config.store };
        let states = tree.queues.keys().filter_map(|id| Some((*id, tree.queue(*id)?.1)));
        let is_behind =
            |state: &&QueueState| state.replicas.contains(&me) && !state.isr.contains(&here);
        let is_led = |state: &&QueueState| {
            state
                .leader
                .is_some_and(|leader| tree.brokers.values().any(|live| live.incarnation == leader))
        };
        states.filter(|(_, state)| is_behind(state) && is_led(state)).map(|(id, _)| id).collect()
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
        let tree = self.shared.tree();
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
        let tree = self.shared.tree();
        ClusterView::new(broker_views(&tree, given_up), queue_views(&tree)).replica_changes_left()
    }

    /// The first moves that the controller would make now, and whether more follow. Assumes that
    /// offline brokers come back.
    pub async fn planned_moves(&self) -> Result<(Vec<PlannedMove>, bool), ErrorBody> {
        let catalog = self.clone();
        // Planning may iterate over all queues many times.
        let planned = tokio::task::spawn_blocking(move || {
            let (brokers, queues) = {
                let tree = catalog.shared.tree();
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
            let tree = catalog.shared.tree();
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
            let tree = catalog.shared.tree();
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

    /// Stores or cancels a drain request for a broker. `retire` removes the broker permanently.
    ///
    /// A broker that is known only by its drain record is accepted in two cases, so that the
    /// request can be retried: retiring it again, and cancelling the drain.
    ///
    /// # Errors
    /// There is no such broker, or the coordinator is unreachable.
    pub async fn drain(
        &self,
        broker: BrokerId,
        drain: Option<Drain>,
        retire: bool,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::drained(broker);
        if let Some(text) = self.unknown_broker(broker) {
            let written = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move {
                    session.sync().await?;
                    let document = session.read(&path).await?;
                    Ok(document.map(|document| DrainRecord::parse(&document.bytes).ok()))
                }
            };
            let written = self.read_with_retry(deadline, written).await?;
            let again = match drain {
                None => written.is_some(),
                Some(_) => retire && written.flatten().is_some_and(|record| record.retired),
            };
            if !again {
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
            }
        }
        let next = |session: Arc<dyn Coordinator>| {
            let path = path.clone();
            async move {
                // Another broker may have just written the opposite request.
                session.sync().await?;
                let present = session.read(&path).await?;
                let Some(write) = drain_write(&path, present.as_ref(), drain, retire) else {
                    return Ok(None);
                };
                let mut writes = vec![write];
                let record = present.and_then(|document| DrainRecord::parse(&document.bytes).ok());
                if !retire && record.is_some_and(|record| record.retired) {
                    writes.extend(reinstatement_writes(&*session, broker).await?);
                }
                Ok(Some(writes))
            }
        };
        while let Some(writes) = self.read_with_retry(deadline, next).await? {
            let done = |session: Arc<dyn Coordinator>| {
                let next = next(session);
                async move { Ok(next.await?.is_none()) }
            };
            if self.decide(writes, deadline, done).await? == Decision::Done {
                tracing::info!(
                    broker = broker.0,
                    ?drain,
                    retire,
                    "an operator changed a broker's drain state"
                );
                // Succeed even past the deadline: "not done" would be false (G11).
                break;
            }
            if Instant::now() >= deadline {
                return Err(raced());
            }
        }
        self.refresh_paths(vec![path], deadline).await;
        Ok(())
    }

    /// An error message if the broker is neither live nor referenced by any metadata.
    fn unknown_broker(&self, broker: BrokerId) -> Option<String> {
        let tree = self.shared.tree();
        let known = tree.broker_by_id(broker).is_some()
            || tree.absent().contains(&broker)
            || tree.pending_tombstone_acks().iter().any(|(waited, _)| *waited == broker);
        if known {
            return None;
        }
        let mut live: Vec<u32> =
            tree.brokers.keys().map(|incarnation| incarnation.broker.0).collect();
        live.sort_unstable();
        let live: Vec<String> = live.iter().map(ToString::to_string).collect();
        Some(format!(
            "there is no broker {broker}: it is not live, holds no replicas, and is neither drained \
             nor retired; live brokers: {}",
            live.join(", ")
        ))
    }
}

/// Writes that leave a permanent trace of a broker whose retirement is cancelled. Its store record
/// may be gone, and a broker that finds no trace of itself assumes that the state was lost.
async fn reinstatement_writes(
    session: &dyn Coordinator,
    broker: BrokerId,
) -> Result<Vec<Write>, ReadError> {
    let mut writes = Vec::new();
    for path in [paths::all_reinstated(), paths::reinstated(broker)] {
        if session.read(&path).await?.is_none() {
            writes.push(Write::Create { path, bytes: bytes::Bytes::new(), ephemeral: false });
        }
    }
    Ok(writes)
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

/// Every broker that is live, has replicas or is being drained.
fn broker_views(tree: &Tree, given_up: impl Fn(BrokerId) -> bool) -> Vec<BrokerView> {
    let standing = |broker: BrokerId, live: bool| match tree.drained.get(&broker) {
        Some(Drain::Copies) => BrokerAvailability::Leaving,
        Some(Drain::Leaderships) => BrokerAvailability::FollowerOnly,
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
        let (wanted, min_isr) = (definition.replicas_wanted, definition.min_isr);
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
        able && !tree.drained.contains_key(&broker)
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

/// The write that brings the drain record to the requested state, or `None` if it already matches.
fn drain_write(
    path: &Path,
    present: Option<&Document>,
    drain: Option<Drain>,
    retired: bool,
) -> Option<Write> {
    let record = present.and_then(|document| DrainRecord::parse(&document.bytes).ok());
    match (present, drain) {
        (None, None) => None,
        (Some(_), Some(wanted))
            if record.as_ref().is_some_and(|now| (now.drain, now.retired) == (wanted, retired)) =>
        {
            None
        }
        (Some(document), None) => {
            Some(Write::Delete { path: path.clone(), version: Some(document.version) })
        }
        (None, Some(drain)) => {
            let bytes = DrainRecord { drain, retired, unknown: UnknownFields::new() }.to_bytes();
            Some(create(path, bytes))
        }
        (Some(document), Some(drain)) => {
            let unknown = record.map_or_else(UnknownFields::new, |record| record.unknown);
            let bytes = DrainRecord { drain, retired, unknown }.to_bytes();
            Some(Write::Set { path: path.clone(), bytes, version: document.version })
        }
    }
}
