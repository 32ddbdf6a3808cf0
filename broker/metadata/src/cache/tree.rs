//! The metadata cache: an in-memory copy of the coordinator's tree, updated one document at a time.
//! Pure. An update costs time proportional to what it touches; only a policy change iterates over
//! all queues.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Document, Path, Version};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::{
    BindingsRecord, BrokerRecord, ClusterRecord, ControllerRecord, DrainRecord, ExchangeRecord,
    NameRecord, ParametersRecord, PoliciesRecord, QueueDefinition, QueueState, RecordError,
    SetAsideCounts, SettingsRecord, StoreRecord, TombstoneRecord, VirtualHostRecord,
};
use bellwether_protocol::client::{Destination, Drain, VirtualHostOptions};
use bellwether_protocol::delayed_exchange::delay_queue_of;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, QueueId, StoreId};
use bellwether_protocol::names::{ExchangeName, PolicyName, QueueName, VirtualHost};
use bellwether_routing::RoutingTable;
use bellwether_shard::names::{QueueKind, reply};
use bellwether_shard::publish::{LeaderTerm, Leadership};
use tracing::{error, warn};

pub(crate) use self::bindings::without_destination;
use self::by_message_id::ByMessageId;
pub(crate) use self::ephemeral::{
    document_paths, existence_path, initial_documents, only_binding, path_cost,
};
use self::load::Load;
pub(crate) use self::load::PlacementCandidates;
pub(crate) use self::queue_bindings::{Page, QueueBindings};
use self::replication::ReplicationLayers;
use super::exchange_types::{downstream_of, hash_of, is_deduplicating, is_delayed};
use super::format::ClusterFormat;
use super::policies::Policies;
use super::recent_deletes::RecentDeletes;
use super::recent_updates::RecentUpdates;
use super::users::UserEntries;

/// The cached metadata of one queue. The definition and the state may arrive in either order.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueueEntry {
    /// The effective definition, with the policy applied.
    pub definition: Option<Arc<QueueDefinition>>,
    /// The definition as declared.
    pub as_declared: Option<Arc<QueueDefinition>>,
    pub policy: Option<PolicyName>,
    /// Version of the definition. It changes only to record use of the queue, or its placement.
    pub definition_version: Version,
    pub state: Option<(QueueState, Version)>,
}

/// The brokers in the replica set or the ISR.
fn holders(state: &QueueState) -> Vec<BrokerId> {
    let mut holders: Vec<BrokerId> = state.isr.iter().map(|member| member.broker).collect();
    holders.extend(&state.replicas);
    holders.sort_unstable();
    holders.dedup();
    holders
}

fn pending_stores(record: &TombstoneRecord) -> PendingStores {
    let stores = record.stores.as_ref()?;
    Some(stores.iter().map(|store| (store.broker, store.store)).collect())
}

/// The changes accumulated while applying a batch of documents.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub routing: bool,
    pub leaders: bool,
    pub brokers: bool,
    /// The cluster format changed, so the live brokers must be listed again.
    pub format: bool,
    /// Queues whose definition or state changed.
    pub queues: HashSet<QueueId>,
    /// Queues whose state is missing. Their tombstones must be looked up.
    pub missing: HashSet<QueueId>,
    /// Queues whose tombstone was read, and ephemeral queues whose definition is gone.
    pub deleted: HashSet<QueueId>,
}

/// The cached contents of the coordinator's tree.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    pub is_standalone: bool,
    /// Whether the cluster-wide settings have a value for the one that changes routes.
    pub has_routing_setting: bool,
    pub routing: RoutingTable,
    /// Incremented on every change to `routing`.
    pub routing_version: u64,
    pub updates: RecentUpdates,
    /// The number of documents applied, without ephemeral queues and their names and bindings.
    pub lasting_updates: u64,
    pub names: HashMap<VirtualHost, BTreeMap<QueueName, QueueId>>,
    pub queues: HashMap<QueueId, QueueEntry>,
    pub by_message_id: ByMessageId,
    pub exchanges: BTreeMap<(VirtualHost, ExchangeName), (ExchangeRecord, Version)>,
    bindings: HashMap<QueueId, QueueBindings>,
    /// Total number of bindings, to queues and to exchanges.
    bindings_count: usize,
    /// Auto-delete exchanges that have had a binding.
    auto_delete: BTreeSet<(VirtualHost, ExchangeName)>,
    /// The pages whose bindings are in `routing`, and the destination with which they were added.
    bound: HashMap<QueueId, (VirtualHost, Destination)>,
    pub brokers: BTreeMap<BrokerIncarnation, Arc<BrokerRecord>>,
    /// The incarnation of each broker that entered `brokers` last. Incarnation numbers are random,
    /// so only this order tells which of two is newer.
    newest: HashMap<BrokerId, BrokerIncarnation>,
    /// The client address that each broker last registered, which outlives its registration.
    pub last_addresses: HashMap<BrokerId, String>,
    /// The rack that each broker last registered, likewise.
    pub racks: Racks,
    replication_layers: ReplicationLayers,
    loads: HashMap<BrokerId, Load>,
    /// The total [`path_cost`] of each broker's ephemeral queues.
    ephemeral_bytes: HashMap<BrokerId, ephemeral::PathCost>,
    /// Brokers that an operator is draining.
    pub drained: BTreeMap<BrokerId, Drain>,
    /// The drained brokers that are being removed permanently.
    pub retired: BTreeSet<BrokerId>,
    /// Existing tombstones. A queue that is neither here nor in `queues` is not known to be
    /// deleted.
    pub tombstones: HashMap<QueueId, PendingStores>,
    pub recent_deletes: RecentDeletes,
    /// The brokers that have a store record: all that ever joined, until they are retired.
    pub joined: BTreeSet<BrokerId>,
    /// The former stores still recorded for each broker. Brokers with none have no entry.
    pub former_stores: BTreeMap<BrokerId, Vec<StoreId>>,
    /// What each broker has recorded of its set-aside files. Brokers with none have no entry.
    pub set_aside: BTreeMap<BrokerId, SetAsideCounts>,
    /// The incarnation that holds `/controller`.
    pub controller: Option<BrokerIncarnation>,
    pub format: ClusterFormat,
    pub users: UserEntries,
    pub policies: Policies,
    /// The documents that `policies` holds.
    pub policy_documents: HashMap<VirtualHost, Document>,
    /// Has no empty record.
    pub parameters: BTreeMap<VirtualHost, Arc<ParametersRecord>>,
    /// The virtual hosts that were added.
    pub virtual_hosts: HashMap<VirtualHost, VirtualHostOptions>,
}

/// The stores that have yet to acknowledge a tombstone. `None` if an older version wrote it and the
/// controller has not added the list yet.
pub(crate) type PendingStores = Option<Box<[(BrokerId, Option<StoreId>)]>>;

impl Tree {
    /// The replicas and the `min_isr` that a queue should have. A standalone broker keeps the
    /// declared values for the time when it joins a cluster.
    pub fn replication_target(&self, definition: &QueueDefinition) -> (u8, u8) {
        if self.is_standalone { (1, 1) } else { definition.replication() }
    }

    /// A queue with fewer in-sync replicas is under-replicated.
    pub fn healthy_replicas(&self, definition: &QueueDefinition, state: &QueueState) -> u8 {
        let (wanted, _) = self.replication_target(definition);
        wanted.min(definition.healthy_replicas(state.replicas.len()))
    }

    /// The `min_isr` that the controller gives a queue with the replicas that it has.
    pub fn min_isr_target(&self, definition: &QueueDefinition, state: &QueueState) -> u8 {
        let (_, requested) = self.replication_target(definition);
        definition.min_isr_of_fewer(state.replicas.len()).unwrap_or(requested).min(requested)
    }

    /// Applies the result of reading `path`. `synced` means that the read followed a sync on its
    /// session.
    pub fn apply(
        &mut self,
        path: &Path,
        document: Option<&Document>,
        synced: bool,
        changes: &mut Changes,
    ) {
        let Some(place) = paths::parse(path) else { return };
        self.updates.record(path);
        self.lasting_updates += u64::from(match &place {
            PathKind::Queue(id)
            | PathKind::QueueState(id)
            | PathKind::Bindings(id, _)
            | PathKind::Deleted(id) => !QueueKind::of(*id).is_ephemeral(),
            // `apply_name` counts these.
            PathKind::Name(..) => false,
            // The first ephemeral queue may raise the format, which no statistic shows.
            PathKind::Cluster => false,
            _ => true,
        });
        if let Err(error) = self.apply_at(place, document, synced, changes) {
            warn!(%path, %error, "skipping a coordinator document that cannot be read");
        }
    }

    fn apply_at(
        &mut self,
        place: PathKind,
        document: Option<&Document>,
        synced: bool,
        changes: &mut Changes,
    ) -> Result<(), RecordError> {
        let bytes = document.map(|document| &document.bytes[..]);
        match place {
            PathKind::LiveBroker(incarnation) => {
                self.apply_broker(
                    incarnation,
                    bytes.map(BrokerRecord::parse).transpose()?,
                    changes,
                );
            }
            PathKind::Drained(broker) => {
                let record = bytes.map(DrainRecord::parse).transpose()?;
                changes.brokers |= match record.as_ref().is_some_and(|record| record.retired) {
                    true => self.retired.insert(broker),
                    false => self.retired.remove(&broker),
                };
                changes.brokers |= match record {
                    Some(record) => self.drained.insert(broker, record.drain) != Some(record.drain),
                    None => self.drained.remove(&broker).is_some(),
                };
            }
            PathKind::Name(host, name) => {
                self.apply_name(
                    &host,
                    name,
                    bytes.map(NameRecord::parse).transpose()?.map(|record| record.queue),
                    changes,
                );
            }
            PathKind::Queue(id) => {
                let definition = bytes.map(QueueDefinition::parse).transpose()?;
                let version = document.map(|document| document.version);
                self.apply_definition(id, definition.zip(version), changes);
            }
            PathKind::QueueState(id) if QueueKind::of(id).is_ephemeral() => {}
            PathKind::QueueState(id) => {
                let state = bytes.map(QueueState::parse).transpose()?;
                self.apply_state(
                    id,
                    state.zip(document.map(|document| document.version)),
                    synced,
                    changes,
                );
            }
            PathKind::Exchange(host, name) => {
                let record = bytes.map(ExchangeRecord::parse).transpose()?;
                self.apply_exchange(
                    host,
                    name,
                    record.zip(document.map(|document| document.version)),
                    changes,
                );
            }
            // After an announcement, the cache may be ahead of the coordinator's server.
            PathKind::Bindings(id, number)
                if !synced
                    && document.is_some_and(|read| self.has_newer_page(id, number, read)) => {}
            PathKind::Bindings(id, number) => {
                let record = bytes.map(BindingsRecord::parse).transpose()?;
                let page = record.zip(document).map(|(record, document)| {
                    Page::new(record, document.version, document.bytes.len())
                });
                self.apply_bindings((id, number), page, changes);
            }
            PathKind::Deleted(id) => {
                if document.is_some() {
                    self.delete(id, changes);
                }
                match bytes.map(TombstoneRecord::parse).transpose()? {
                    Some(record) => self.tombstones.insert(id, pending_stores(&record)),
                    None => self.tombstones.remove(&id),
                };
            }
            PathKind::Controller => {
                let record = bytes.map(ControllerRecord::parse).transpose()?;
                self.controller = record.map(|record| record.incarnation);
            }
            PathKind::Policies(host) => {
                let record = bytes.map(PoliciesRecord::parse).transpose()?;
                match document {
                    Some(document) => self.policy_documents.insert(host.clone(), document.clone()),
                    None => self.policy_documents.remove(&host),
                };
                let affected = self.policies.replace(&host, record);
                self.apply_policies_to(&host, &affected, changes);
            }
            PathKind::Parameters(host) => {
                let record = bytes.map(ParametersRecord::parse).transpose()?;
                self.apply_parameters(host, record.unwrap_or_default(), changes);
            }
            PathKind::VirtualHost(host) => {
                let record = bytes.map(VirtualHostRecord::parse).transpose()?;
                self.apply_virtual_host(host, record.map(|record| record.options), changes);
            }
            PathKind::VirtualHostDeletion(host) => self.users.apply_deletion(host, bytes.is_some()),
            PathKind::User(name) => self.users.apply_user(name, bytes)?,
            PathKind::Login => self.users.apply_login(bytes)?,
            PathKind::Store(broker) => {
                let record = bytes.map(StoreRecord::parse).transpose()?;
                match record {
                    Some(_) => self.joined.insert(broker),
                    None => self.joined.remove(&broker),
                };
                match record.as_ref().filter(|record| !record.set_aside.is_empty()) {
                    Some(record) => drop(self.set_aside.insert(broker, record.set_aside.clone())),
                    None => drop(self.set_aside.remove(&broker)),
                }
                match record.map(|record| record.former).filter(|former| !former.is_empty()) {
                    Some(former) => drop(self.former_stores.insert(broker, former)),
                    None => drop(self.former_stores.remove(&broker)),
                }
            }
            PathKind::Cluster => {
                let record = bytes.map(ClusterRecord::parse).transpose()?;
                changes.format |= self.format.set(record.map_or(0, |record| record.format));
            }
            PathKind::Settings => {
                let settings = bytes.map(SettingsRecord::parse).transpose()?;
                self.apply_routing_setting(settings.as_ref(), changes);
                self.apply_settings(settings, changes);
            }
            PathKind::BrokerId(_) => {}
        }
        Ok(())
    }

    fn apply_broker(
        &mut self,
        incarnation: BrokerIncarnation,
        record: Option<BrokerRecord>,
        changes: &mut Changes,
    ) {
        let Some(record) = record.map(Arc::new) else {
            changes.brokers |= self.brokers.remove(&incarnation).is_some();
            self.newest.retain(|_, newest| *newest != incarnation);
            return;
        };
        let before = self.brokers.insert(incarnation, Arc::clone(&record));
        changes.brokers |= before.as_ref() != Some(&record);
        if before.is_none() {
            self.newest.insert(incarnation.broker, incarnation);
            self.last_addresses.insert(incarnation.broker, record.client_address.clone());
            self.racks.set(incarnation.broker, record.rack.as_deref());
            self.derive_states_of(incarnation, changes);
        }
    }

    fn apply_name(
        &mut self,
        host: &VirtualHost,
        name: QueueName,
        queue: Option<QueueId>,
        changes: &mut Changes,
    ) {
        let before = self.names.get(host).and_then(|names| names.get(&name)).copied();
        if before == queue {
            return;
        }
        self.lasting_updates +=
            u64::from(before.iter().chain(&queue).any(|id| !QueueKind::of(*id).is_ephemeral()));
        if let Some(before) = before {
            // Otherwise its bindings would route to the next queue with that name.
            self.unbind(before);
        }
        match queue {
            Some(queue) => {
                self.names.entry(host.clone()).or_default().insert(name.clone(), queue);
                self.routing.add_queue(host, name, queue);
                self.bind(queue);
            }
            None => {
                self.routing.remove_queue(host, &name);
                if let Some(names) = self.names.get_mut(host) {
                    names.remove(&name);
                    if names.is_empty() {
                        self.names.remove(host);
                    }
                }
            }
        }
        self.bump_routing_version(changes);
    }

    fn apply_definition(
        &mut self,
        id: QueueId,
        definition: Option<(QueueDefinition, Version)>,
        changes: &mut Changes,
    ) {
        let Some((definition, version)) = definition else {
            if QueueKind::of(id).is_ephemeral() {
                return self.delete(id, changes);
            }
            // The state is deleted together with the definition, and decides whether the queue is
            // gone.
            if self.queues.contains_key(&id) {
                changes.missing.insert(id);
            }
            return;
        };
        let entry = self.queues.entry(id).or_default();
        if std::mem::replace(&mut entry.definition_version, version) != version {
            changes.queues.insert(id);
        }
        let definition = Arc::new(definition);
        if entry.as_declared.as_ref() == Some(&definition) {
            return;
        }
        let (under_policy, policy) = self.policies.queue(&definition);
        self.by_message_id.update(&under_policy);
        (entry.definition, entry.policy) = (Some(under_policy), policy);
        entry.as_declared = Some(definition);
        changes.queues.insert(id);
        self.derive_state(id, changes);
        self.unbind(id);
        self.bind(id);
        self.bump_routing_version(changes);
    }

    fn apply_state(
        &mut self,
        id: QueueId,
        state: Option<(QueueState, Version)>,
        synced: bool,
        changes: &mut Changes,
    ) {
        let Some((state, version)) = state else {
            changes.missing.insert(id);
            return;
        };
        let entry = self.queues.entry(id).or_default();
        match &entry.state {
            Some((_, before)) if version < *before => {
                // An ordinary read may be stale. An older version after a sync means that the
                // ensemble itself was rolled back.
                if synced {
                    error!(
                        queue.id = %id, seen = before.0, read = version.0,
                        "the coordinator has an older state of this queue than was seen before: it \
                         was restored from an old backup. Restore its newer state, or start all \
                         brokers with an empty chroot and run `bellwether cluster rebuild`"
                    );
                    changes.missing.insert(id);
                }
                return;
            }
            Some((_, before)) if version == *before => {
                // No change, but the shard that requested a synced read is waiting for the result.
                if synced {
                    changes.queues.insert(id);
                }
                return;
            }
            Some((before, _)) => {
                changes.leaders |= before.leader != state.leader || before.epoch != state.epoch;
            }
            None => changes.leaders = true,
        }
        let before = entry.state.replace((state.clone(), version)).map(|(before, _)| before);
        let same = before
            .as_ref()
            .is_some_and(|before| before.replicas == state.replicas && before.isr == state.isr);
        if !same {
            self.count_load(before.as_ref(), Some(&state));
            // A stream's readers choose among its in-sync replicas.
            changes.leaders |= QueueKind::of(id).is_stream();
        }
        // The members' announcements may have arrived before this version.
        changes.leaders |= self.has_stopped(id, &state, version);
        changes.queues.insert(id);
    }

    fn apply_exchange(
        &mut self,
        host: VirtualHost,
        name: ExchangeName,
        record: Option<(ExchangeRecord, Version)>,
        changes: &mut Changes,
    ) {
        let key = (host, name);
        let before = self.exchanges.remove(&key).map(|(record, _)| record);
        let now = record.as_ref().map(|(record, _)| record);
        let (host, name) = &key;
        let (options, hash) = (now.map(|record| &record.options), now.and_then(hash_of));
        let delays =
            |record: Option<&ExchangeRecord>| is_delayed(record.and_then(|it| it.amqp.as_ref()));
        let caches = |record: Option<&ExchangeRecord>| {
            is_deduplicating(record.and_then(|it| it.amqp.as_ref()))
        };
        let downstream = |record: Option<&ExchangeRecord>| downstream_of(record?.amqp.as_ref());
        if options != before.as_ref().map(|record| &record.options)
            || delays(now) != delays(before.as_ref())
            || caches(now) != caches(before.as_ref())
            || downstream(now) != downstream(before.as_ref())
            || hash != before.as_ref().and_then(hash_of)
        {
            match options.map(|options| self.policies.exchange(host, name, options).0) {
                Some(options) => self.routing.set_exchange(host, name.clone(), options, hash),
                None => self.routing.remove_exchange(host, name),
            }
            self.routing.set_delay_queue(host, name, delay_queue_of(name).filter(|_| delays(now)));
            self.routing.set_cache_queue(host, name, delay_queue_of(name).filter(|_| caches(now)));
            self.routing.set_downstream(host, name, downstream(now));
            self.bump_routing_version(changes);
        }
        self.apply_exchange_bindings(host, name, [before.as_ref(), now], changes);
        match now.is_some_and(|record| record.options.auto_delete && record.used) {
            true => self.auto_delete.insert(key.clone()),
            false => self.auto_delete.remove(&key),
        };
        if let Some(record) = record {
            self.exchanges.insert(key, record);
        }
    }

    /// Whether an auto-delete exchange has lost its last binding.
    pub fn is_auto_deletable(&self, host: &VirtualHost, name: &ExchangeName) -> bool {
        self.auto_delete.contains(&(host.clone(), name.clone()))
            && self.routing.bindings_from(host, name).next().is_none()
    }

    /// Whether an auto-delete exchange still has a binding.
    pub fn is_auto_delete_in_use(&self, host: &VirtualHost, name: &ExchangeName) -> bool {
        self.auto_delete.contains(&(host.clone(), name.clone()))
            && !self.is_auto_deletable(host, name)
    }

    /// All auto-delete exchanges that have lost their last binding.
    pub fn auto_deletable_exchanges(&self) -> Vec<(VirtualHost, ExchangeName)> {
        let unbound = |(host, name): &&(VirtualHost, ExchangeName)| {
            self.routing.bindings_from(host, name).next().is_none()
        };
        self.auto_delete.iter().filter(unbound).cloned().collect()
    }

    fn delete(&mut self, id: QueueId, changes: &mut Changes) {
        changes.deleted.insert(id);
        changes.missing.remove(&id);
        changes.queues.remove(&id);
        let Some(entry) = self.queues.remove(&id) else { return };
        if entry.definition.is_some() {
            self.recent_deletes.record(id);
        }
        changes.leaders = true;
        if QueueKind::of(id).is_ephemeral() {
            self.uncount_paths(&entry);
        } else {
            self.count_load(entry.state.as_ref().map(|(state, _)| state), None);
        }
        self.unbind(id);
        self.drop_bindings(id);
        if let Some(definition) = entry.definition {
            self.by_message_id.remove(&definition);
            let (host, name) = (&definition.virtual_host, &definition.name);
            if self.names.get(host).and_then(|names| names.get(name)) == Some(&id) {
                self.apply_name(host, name.clone(), None, changes);
            }
        }
        self.bump_routing_version(changes);
    }

    /// Handles a queue that has neither a state nor a tombstone. The entry stays, without a leader,
    /// because nothing proves that it was deleted.
    pub fn mark_missing(&mut self, id: QueueId, changes: &mut Changes) {
        if let Some(entry) = self.queues.get_mut(&id) {
            let before = entry.state.take();
            changes.leaders |= before.is_some();
            if let Some((state, _)) = before {
                self.count_load(Some(&state), None);
            }
        }
    }

    pub(super) fn bump_routing_version(&mut self, changes: &mut Changes) {
        self.routing_version += 1;
        changes.routing = true;
    }

    /// The number of tombstones that each broker has yet to acknowledge.
    pub fn pending_tombstone_acks(&self) -> Vec<(BrokerId, u64)> {
        let mut waited: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for (broker, _) in self.tombstones.values().flatten().flat_map(|stores| stores.iter()) {
            *waited.entry(*broker).or_default() += 1;
        }
        waited.into_iter().collect()
    }

    /// The leadership of a queue.
    pub fn leader(&self, id: QueueId) -> Leadership {
        if QueueKind::of(id).is_reply() {
            let broker = self.broker_by_id(reply::broker(id));
            let lead = broker
                .map(|record| LeaderTerm { incarnation: record.incarnation, epoch: Epoch(1) });
            return lead.map_or(Leadership::Deleted, Leadership::Led);
        }
        let Some(entry) = self.queues.get(&id) else { return Leadership::Deleted };
        match &entry.state {
            Some((state, version)) if self.has_stopped(id, state, *version) => Leadership::Stopped,
            Some((QueueState { leader: Some(incarnation), epoch, .. }, _)) => {
                Leadership::Led(LeaderTerm { incarnation: *incarnation, epoch: *epoch })
            }
            _ => Leadership::Vacant,
        }
    }

    /// Whether the state names a leader that is live.
    pub fn is_led(&self, state: &QueueState) -> bool {
        state.leader.is_some_and(|leader| self.brokers.contains_key(&leader))
    }

    /// Whether no member of the ISR can lead. A member that is merely down may return, so it counts
    /// only once it is retired. An announcement holds for one version of the state, so an outdated
    /// one never stops a queue whose replica has been rebuilt since.
    fn has_stopped(&self, id: QueueId, state: &QueueState, version: Version) -> bool {
        let is_lost = |member: &Member| match self.broker_by_id(member.broker) {
            Some(record) => record.unusable_replicas.get(&id) == Some(&version),
            None => self.retired.contains(&member.broker),
        };
        !self.is_led(state)
            && QueueKind::of(id).is_replicated()
            && !state.isr.is_empty()
            && state.isr.iter().all(is_lost)
    }

    /// The record of the newest registered incarnation of this broker.
    pub fn broker_by_id(&self, id: BrokerId) -> Option<&Arc<BrokerRecord>> {
        let newest = self.newest.get(&id).and_then(|newest| self.brokers.get(newest));
        newest.or_else(|| self.brokers.values().find(|record| record.incarnation.broker == id))
    }

    /// A queue's effective definition, its state and the state's version.
    pub fn queue(&self, id: QueueId) -> Option<(&Arc<QueueDefinition>, &QueueState, Version)> {
        let entry = self.queues.get(&id)?;
        let (state, version) = entry.state.as_ref()?;
        Some((entry.definition.as_ref()?, state, *version))
    }

    /// Whether any queue's state names `broker` as leader.
    pub fn leads_any_queue(&self, broker: BrokerId) -> bool {
        let mut leaders = self.queues.values().filter_map(|entry| entry.state.as_ref()?.0.leader);
        leaders.any(|leader| leader.broker == broker)
    }

    /// The version of a queue's definition.
    pub fn definition_version(&self, id: QueueId) -> Version {
        self.queues.get(&id).map(|entry| entry.definition_version).unwrap_or_default()
    }

    /// The paths of cached documents that are not in `listed`.
    pub fn unlisted_paths(&self, listed: &HashSet<Path>) -> Vec<Path> {
        let names = self
            .names
            .iter()
            .flat_map(|(host, names)| names.keys().map(move |name| paths::name(host, name)));
        let exchanges = self.exchanges.keys().map(|(host, name)| paths::exchange(host, name));
        let bindings = self.bindings.iter().flat_map(|(id, stored)| {
            stored.pages().map(|(number, _)| paths::bindings_page(*id, number))
        });
        let states = self.queues.keys().map(|id| existence_path(*id));
        let brokers = self.brokers.keys().map(|incarnation| paths::live_broker(*incarnation));
        let drained = self.drained.keys().map(|broker| paths::drained(*broker));
        let stores = self.joined.iter().map(|broker| paths::store(*broker));
        let tombstones = self.tombstones.keys().map(|id| paths::deleted(*id));
        names
            .chain(exchanges)
            .chain(bindings)
            .chain(states)
            .chain(brokers)
            .chain(drained)
            .chain(stores)
            .chain(tombstones)
            .chain(self.users.paths())
            .chain(self.policies.paths())
            .chain(self.parameters.keys().map(paths::parameters))
            .chain(self.virtual_hosts.keys().map(paths::virtual_host))
            .filter(|path| !listed.contains(path))
            .collect()
    }
}

mod bindings;
mod by_message_id;
mod effective;
mod ephemeral;
mod load;
mod queue_bindings;
mod replication;
