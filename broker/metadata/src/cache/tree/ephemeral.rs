//! Ephemeral queues in the cache. They have no state document: the state never changes, so the
//! cache derives it from the definition and the owner's registration. They cannot move, so they
//! do not count as a broker's load.

use bellwether_coordinator::coordinator::{Document, Path, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    BindingsRecord, NameRecord, QueueDefinition, QueueState, UnknownFields,
};
use bellwether_protocol::client::Binding;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, QueueId};
use bellwether_shard::names::{QueueKind, ephemeral};

use super::{Changes, QueueEntry, Tree, without_destination};

/// Bytes that ZooKeeper records in addition to a path and its chroot: their length.
const PATH_OVERHEAD: usize = 4;

/// What ephemeral documents add to the transaction that ends their owner's session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathCost {
    paths: usize,
    bytes: usize,
}

impl PathCost {
    /// The cost under a chroot of `chroot_bytes`, which lengthens every path.
    pub fn bytes(self, chroot_bytes: usize) -> usize {
        self.bytes + self.paths * (PATH_OVERHEAD + chroot_bytes)
    }

    fn of(paths: &[Path]) -> PathCost {
        PathCost { paths: paths.len(), bytes: paths.iter().map(|path| path.0.len()).sum() }
    }

    fn add(&mut self, other: PathCost) {
        (self.paths, self.bytes) = (self.paths + other.paths, self.bytes + other.bytes);
    }

    fn subtract(&mut self, other: PathCost) {
        self.paths = self.paths.saturating_sub(other.paths);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

/// The paths of an ephemeral queue's definition, bindings and name, in this order.
pub(crate) fn document_paths(definition: &QueueDefinition) -> [Path; 3] {
    let id = definition.queue;
    [paths::queue(id), paths::bindings(id), paths::name(&definition.virtual_host, &definition.name)]
}

/// The documents at [`document_paths`] as the write that creates the queue leaves them.
pub(crate) fn initial_documents(
    definition: &QueueDefinition,
    bindings: &BindingsRecord,
    own_ephemeral: bool,
) -> [(Path, Document); 3] {
    let [at_definition, at_bindings, at_name] = document_paths(definition);
    let name = NameRecord { queue: definition.queue, unknown: UnknownFields::new() };
    let document = |bytes| Document { bytes, version: Version(0), own_ephemeral };
    [
        (at_definition, document(definition.to_bytes())),
        (at_bindings, document(bindings.to_bytes())),
        (at_name, document(name.to_bytes())),
    ]
}

/// The bindings document of a queue that has only this binding.
pub(crate) fn only_binding(binding: &Binding) -> BindingsRecord {
    BindingsRecord { bindings: vec![without_destination(binding)], ..BindingsRecord::default() }
}

/// The cost of an ephemeral queue's documents.
pub(crate) fn path_cost(definition: &QueueDefinition) -> PathCost {
    PathCost::of(&document_paths(definition))
}

/// The document whose absence shows that a queue may be gone.
pub(crate) fn existence_path(id: QueueId) -> Path {
    if QueueKind::of(id).is_ephemeral() { paths::queue(id) } else { paths::queue_state(id) }
}

impl Tree {
    /// The total [`path_cost`] of a broker's ephemeral queues.
    pub fn ephemeral_path_bytes(&self, broker: BrokerId, chroot_bytes: usize) -> usize {
        self.ephemeral_bytes.get(&broker).map_or(0, |cost| cost.bytes(chroot_bytes))
    }

    /// Releases the path bytes of a deleted queue. They were counted when it got its state.
    pub(super) fn uncount_paths(&mut self, entry: &QueueEntry) {
        if let (Some(definition), Some(_)) = (&entry.as_declared, &entry.state)
            && let Some(bytes) = self.ephemeral_bytes.get_mut(&ephemeral::broker(definition.queue))
        {
            bytes.subtract(path_cost(definition));
        }
    }

    /// Counts the path of an ephemeral queue's page that appeared or vanished. Page 0 is part of the
    /// queue's [`path_cost`].
    pub(super) fn count_page_path(&mut self, id: QueueId, page: u8, (was, is): (bool, bool)) {
        if QueueKind::of(id).is_ephemeral() && page > 0 && was != is {
            let cost = PathCost::of(&[paths::bindings_page(id, page)]);
            let bytes = self.ephemeral_bytes.entry(ephemeral::broker(id)).or_default();
            if is { bytes.add(cost) } else { bytes.subtract(cost) }
        }
    }

    /// Gives an ephemeral queue its state, once its definition and its owner are both cached.
    pub(super) fn derive_state(&mut self, id: QueueId, changes: &mut Changes) {
        let Some(entry) = self.queues.get_mut(&id).filter(|entry| entry.state.is_none()) else {
            return;
        };
        let Some(definition) = &entry.as_declared else { return };
        let Some(record) = definition.owner.and_then(|owner| self.brokers.get(&owner)) else {
            return;
        };
        let broker = record.incarnation.broker;
        self.ephemeral_bytes.entry(broker).or_default().add(path_cost(definition));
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
    pub(super) fn derive_states_of(&mut self, owner: BrokerIncarnation, changes: &mut Changes) {
        let is_owned = |id: &QueueId| {
            QueueKind::of(*id).is_ephemeral() && ephemeral::broker(*id) == owner.broker
        };
        let owned: Vec<QueueId> = self.queues.keys().copied().filter(is_owned).collect();
        for id in owned {
            self.derive_state(id, changes);
        }
    }
}
