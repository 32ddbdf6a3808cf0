//! Ephemeral queues in the cache. They have no state document: the state never changes, so the
//! cache derives it from the definition and the owner's registration.

use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_protocol::ids::{BrokerLife, Epoch, Member, QueueId};

use super::{Changes, Tree};
use crate::names::ephemeral;

/// The document whose absence shows that a queue may be gone.
pub(crate) fn existence_path(id: QueueId) -> Path {
    if ephemeral::is(id) { paths::queue(id) } else { paths::queue_state(id) }
}

impl Tree {
    /// Gives an ephemeral queue its state, once its definition and its owner are both cached.
    pub(super) fn derive_state(&mut self, id: QueueId, changes: &mut Changes) {
        let Some(entry) = self.queues.get_mut(&id).filter(|entry| entry.state.is_none()) else {
            return;
        };
        let owner = entry.as_declared.as_ref().and_then(|definition| definition.owner);
        let Some(record) = owner.and_then(|owner| self.brokers.get(&owner)) else { return };
        let broker = record.incarnation.broker;
        let state = QueueState {
            epoch: Epoch(1),
            leader: Some(record.incarnation),
            isr: vec![Member { broker, store: record.store }],
            min_isr: 1,
            replicas: vec![broker],
            given_up: Vec::new(),
            history: Box::default(),
            unknown: UnknownFields::new(),
        };
        entry.state = Some((state, Version(0)));
        changes.leaders = true;
        changes.queues.insert(id);
    }

    /// Derives the states of the ephemeral queues that were read before their owner's registration.
    pub(super) fn derive_states_of(&mut self, owner: BrokerLife, changes: &mut Changes) {
        let is_owned = |id: &QueueId| ephemeral::is(*id) && ephemeral::broker(*id) == owner.broker;
        let owned: Vec<QueueId> = self.queues.keys().copied().filter(is_owned).collect();
        for id in owned {
            self.derive_state(id, changes);
        }
    }
}
