//! Propagates metadata changes to the shards and peer connections, in the order that they rely on.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_coordinator::records::{BrokerRecord, QueueDefinition, QueueState};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_replication::Membership;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::{LiveBrokers, QueueUpdate, ShardInput};

use super::Shared;
use super::tree::{Changes, Tree};

/// Maximum number of events per shard input, so that a full reload does not starve other inputs.
const EVENTS_MAX: usize = 1_024;

/// Tracks which queues the shards need events for.
pub(super) struct Feed {
    /// Queues with a replica or a log on this broker.
    local: HashSet<QueueId>,
    /// Whether the shards have received the first full read.
    has_sent_all_queues: bool,
}

impl Feed {
    pub fn new(local: impl IntoIterator<Item = QueueId>) -> Feed {
        Feed { local: local.into_iter().collect(), has_sent_all_queues: false }
    }

    /// Records that every queue has been read and sent.
    pub fn finish_full_read(&mut self) {
        self.has_sent_all_queues = true;
    }

    /// Queues with a replica or a log on this broker.
    pub fn local(&self) -> &HashSet<QueueId> {
        &self.local
    }

    /// Whether a changed local queue names a leader that is not known to be registered. If so, the
    /// brokers must be read again before the shard is notified: a broker list read *before* the
    /// state proves nothing.
    pub fn names_unknown_leader(&self, shared: &Shared, changes: &Changes) -> bool {
        let tree = shared.tree();
        changes.queues.iter().filter_map(|id| tree.queue(*id)).any(|(definition, state, _)| {
            (self.local.contains(&definition.queue) || has_replica_on(state, shared.config.me))
                && state.leader.is_some_and(|incarnation| !tree.brokers.contains_key(&incarnation))
        })
    }

    /// Sends queue events to the shards. Publishers are notified through
    /// [`Shared::notify_changed`].
    pub async fn send_queue_events(&mut self, shared: &Shared, changes: &Changes, synced: bool) {
        let mut by_shard: HashMap<usize, Vec<QueueUpdate>> = HashMap::new();
        let mut news = |queue: QueueId, news: QueueUpdate| {
            by_shard.entry(shared.shards.shard_of(queue)).or_default().push(news)
        };
        let mut unsaved = Vec::new();
        {
            let tree = shared.tree();
            for id in &changes.queues {
                if let Some(state) = self.state_event(&tree, shared, *id, synced) {
                    if let Some(documents) = unsaved_documents(&tree, shared, *id) {
                        unsaved.push(documents);
                        news(*id, QueueUpdate::DefinitionUnsaved(*id));
                    }
                    news(*id, state);
                }
            }
        }
        for id in &changes.deleted {
            if self.local.remove(id) {
                news(*id, QueueUpdate::Deleted(*id));
            }
        }
        for id in changes.missing.iter().filter(|id| self.local.contains(id)) {
            news(*id, QueueUpdate::Vanished(*id));
        }
        for (shard, mut all) in by_shard {
            while !all.is_empty() {
                let rest = all.split_off(all.len().min(EVENTS_MAX));
                shared
                    .shards
                    .send(shard, ShardInput::Queues(std::mem::replace(&mut all, rest)))
                    .await;
            }
        }
        // Only now, so that `DefinitionSaved` cannot overtake `DefinitionUnsaved`.
        if let Some(copy) = &shared.config.copy {
            unsaved.iter().for_each(|(definition, state)| copy.pin(definition, state));
            changes.deleted.iter().for_each(|id| copy.forget(*id));
        }
    }

    fn state_event(
        &mut self,
        tree: &Tree,
        shared: &Shared,
        id: QueueId,
        synced: bool,
    ) -> Option<QueueUpdate> {
        let (definition, state, version) = tree.queue(id)?;
        if has_replica_on(state, shared.config.me) {
            self.local.insert(id);
        }
        self.local.contains(&id).then(|| QueueUpdate::State {
            definition: Arc::clone(definition),
            declared: tree.definition_version(id),
            state: state.clone(),
            version,
            // The state of an ephemeral queue never changes, so it cannot be stale.
            synced: synced || QueueKind::of(id).is_ephemeral(),
        })
    }

    /// Sends the live brokers to the peer connections and shards. Call it after
    /// [`Feed::send_queue_events`] for any states that were read earlier.
    pub async fn send_live_brokers(&self, shared: &Shared) {
        let live = Arc::new(live_brokers(&shared.tree(), self.has_sent_all_queues));
        shared.peers.brokers(&live);
        for shard in 0..shared.shards.shards() {
            shared.shards.send(shard, ShardInput::Brokers(Arc::clone(&live))).await;
        }
    }
}

/// The documents of a local queue that the metadata copy does not have yet.
fn unsaved_documents(
    tree: &Tree,
    shared: &Shared,
    id: QueueId,
) -> Option<(Arc<QueueDefinition>, QueueState)> {
    let entry = tree.queues.get(&id)?;
    let copy = shared.config.copy.as_ref()?;
    let definition = entry.as_declared.as_ref()?;
    let (state, _) = entry.state.as_ref()?;
    copy.needs_pin(id).then(|| (Arc::clone(definition), state.clone()))
}

/// Whether the broker is in the queue's replica set or ISR.
fn has_replica_on(state: &QueueState, broker: BrokerId) -> bool {
    state.replicas.contains(&broker) || state.isr.iter().any(|member| member.broker == broker)
}

fn live_brokers(tree: &Tree, has_all_queues: bool) -> LiveBrokers {
    let retired = tree.retired.iter().copied().filter(|one| tree.broker_by_id(*one).is_none());
    let brokers: Vec<_> = tree.brokers.values().map(|record| BrokerRecord::clone(record)).collect();
    let membership = Membership {
        retired: retired.collect(),
        // The absent brokers are known only once every queue has been read.
        is_majority_live: has_all_queues && tree.brokers.len() > tree.absent().len(),
        is_standalone: tree.is_standalone,
    };
    LiveBrokers {
        is_loaded: tree.format.current() > 0,
        is_finalized: tree.is_finalized(),
        brokers,
        membership,
        racks: tree.racks.clone(),
        has_all_queues,
        escapes_sparkplug: tree.routing.escapes_sparkplug,
    }
}

/// Makes applied changes visible to publishers and requests.
pub(super) fn publish(shared: &Shared, changes: &Changes) {
    if changes.routing {
        let version = shared.tree().routing_version;
        shared.routing_version.fetch_max(version, Ordering::AcqRel);
        shared.note_event_bindings();
    }
    if changes.routing || changes.leaders || changes.brokers {
        shared.notify_changed();
    }
    let updates = shared.tree().lasting_updates;
    shared.lasting_updates.send_if_modified(|sent| std::mem::replace(sent, updates) != updates);
}
