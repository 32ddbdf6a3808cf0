//! The cluster's stores (data directories) and the controller's tombstone maintenance: adds store
//! lists to tombstones written by older versions, stops waiting for retired brokers, and lets a
//! store stand in for the one it replaced.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    AbsentStore, BrokerRecord, DrainRecord, RecordError, StoreRecord,
};
use bellwether_coordinator::tombstone::{
    ReplacedStores, Stores, lost, reconcile, without_given_up,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, Incarnation, QueueId, StoreId};
use tracing::{debug, info};

use super::tombstone_ack::{BATCH, rewrite};
use crate::cache::Catalog;
use crate::cache::tree::PendingStores;

/// The most absent stores that a queue's definition lists, at 110 bytes each.
const ABSENT_STORES_MAX: usize = 16;

/// The store of each broker, read after a sync.
pub(super) struct KnownStores {
    pub stores: Stores,
    /// The store records with their versions.
    records: BTreeMap<BrokerId, (StoreRecord, Version)>,
    /// The incarnation of each live broker.
    live: BTreeMap<BrokerId, Incarnation>,
}

impl KnownStores {
    /// Reads all stores. A broker registers itself and its store in one write, so the result
    /// includes every broker that could have been assigned a replica earlier.
    ///
    /// # Errors
    /// The coordinator did not answer, or a document cannot be parsed. A store left out of a
    /// tombstone could bring deleted data back (G8), so a broker that does not know every store
    /// deletes nothing.
    pub async fn read(
        catalog: &Catalog,
        session: &Arc<dyn Coordinator>,
    ) -> Result<KnownStores, ReadError> {
        session.sync().await?;
        let mut known = KnownStores {
            stores: Stores {
                counted: catalog.tree().replica_holders().collect(),
                ..Stores::default()
            },
            records: BTreeMap::new(),
            live: BTreeMap::new(),
        };
        for document in documents(session, paths::all_stores()).await? {
            let record = StoreRecord::parse(&document.bytes).map_err(unreadable)?;
            known.stores.present.insert(record.broker, record.store);
            known.stores.former.insert(record.broker, record.former.clone());
            known.records.insert(record.broker, (record, document.version));
        }
        for document in documents(session, paths::live_brokers()).await? {
            let record = BrokerRecord::parse(&document.bytes).map_err(unreadable)?;
            // Older versions write no store record.
            known.stores.present.insert(record.incarnation.broker, record.store);
            known.live.insert(record.incarnation.broker, record.incarnation.incarnation);
        }
        Ok(known)
    }
}

fn unreadable(error: RecordError) -> ReadError {
    ReadError::Denied(format!(
        "{error}: a newer broker version wrote it. This broker cannot determine every disk that may \
         hold the queue, so nothing was done; use a broker of that version, or upgrade this one"
    ))
}

impl KnownStores {
    /// The stores of the brokers that are not registered. The store records were read first, so a
    /// broker that has registered since has a later version.
    pub fn absent(&self) -> Vec<AbsentStore> {
        let offline = self.records.iter().filter(|(broker, _)| !self.live.contains_key(broker));
        let absent = offline.filter_map(|(broker, (record, version))| {
            let registered_as = record.registered_as?;
            Some(AbsentStore {
                broker: *broker,
                store: record.store,
                version: *version,
                registered_as,
            })
        });
        absent.take(ABSENT_STORES_MAX).collect()
    }

    /// Write steps that succeed only if the broker's store record is unchanged, or still absent.
    pub fn unchanged(&self, broker: BrokerId) -> Vec<Write> {
        let path = paths::store(broker);
        match self.records.get(&broker) {
            Some((_, version)) => vec![Write::Check { path, version: *version }],
            None => Write::absent(path).into(),
        }
    }
}

impl super::Declarations {
    /// The stores that cannot get a replica of a queue that is declared next, until their brokers
    /// return. The coordinator is asked only while tombstones wait for an offline broker.
    pub(super) async fn absent_stores(
        &self,
        deadline: tokio::time::Instant,
    ) -> Result<Vec<AbsentStore>, ErrorBody> {
        let is_any_awaited = {
            let tree = self.catalog.tree();
            let mut awaited = tree.tombstones.values().flatten().flat_map(|stores| stores.iter());
            awaited.any(|(broker, _)| tree.broker_by_id(*broker).is_none())
        };
        if !is_any_awaited {
            return Ok(Vec::new());
        }
        let catalog = &self.catalog;
        let read = |session| async move { KnownStores::read(catalog, &session).await };
        Ok(catalog.read_with_retry(deadline, read).await?.absent())
    }
}

async fn documents(
    session: &Arc<dyn Coordinator>,
    dir: Path,
) -> Result<Vec<bellwether_coordinator::coordinator::Document>, ReadError> {
    let children: Vec<Path> =
        session.children(&dir).await?.iter().map(|child| dir.child(child)).collect();
    Ok(session.read_many(&children).await?.into_iter().flatten().collect())
}

/// The controller's upkeep of tombstones and store records.
pub struct TombstoneMaintenance {
    catalog: Catalog,
    /// The replaced stores that tombstones still list.
    replaced: ReplacedStores,
}

impl TombstoneMaintenance {
    /// Starts the wait for each replaced store from zero.
    #[must_use]
    pub fn new(catalog: Catalog) -> TombstoneMaintenance {
        TombstoneMaintenance { catalog, replaced: ReplacedStores::default() }
    }

    /// Runs one batch of tombstone maintenance. Does not sync if there is no work.
    ///
    /// # Errors
    /// The coordinator did not answer. The caller retries later.
    pub async fn run_batch(&mut self, now: Instant) -> Result<(), ReadError> {
        let (none, retired) = {
            let tree = self.catalog.tree();
            (tree.tombstones.is_empty() && tree.former_stores.is_empty(), tree.retired.clone())
        };
        let Some(session) = self.catalog.connected() else { return Ok(()) };
        // A broker stays retired for good, and a sync on every poll would fill ZooKeeper's log.
        let removable = retired.iter().filter(|broker| !self.catalog.has_set_aside_files(**broker));
        let stores: Vec<Path> = removable.map(|broker| paths::store(*broker)).collect();
        if none && session.read_many(&stores).await?.iter().all(Option::is_none) {
            return Ok(());
        }
        let known = KnownStores::read(&self.catalog, &session).await?;
        let gone = retired_and_offline(&session, &known, retired).await?;
        let to_update = self.tombstones_to_update(&known, &gone, now);
        let update = |record: &_| {
            let given_up = |broker, store| self.replaced.is_given_up((broker, store), now);
            reconcile(record, &known.stores, |broker| gone.contains(&broker), given_up)
        };
        let done = rewrite(&session, &to_update, update).await;
        if !done.is_empty() {
            info!(tombstones = done.len(), gone = ?gone, "updated the stores that tombstones wait for");
        }
        self.remove_retired_stores(&session, &known, &gone).await;
        self.remove_former_stores(&session, &known, now).await;
        Ok(())
    }

    /// A batch of tombstones that need an update.
    fn tombstones_to_update(
        &mut self,
        known: &KnownStores,
        gone: &BTreeSet<BrokerId>,
        now: Instant,
    ) -> Vec<QueueId> {
        let tree = self.catalog.tree();
        let listed = tree.tombstones.values().flatten().flat_map(|stores| stores.iter().copied());
        let lost = lost(listed, &known.stores, &known.live);
        self.replaced.update(&lost, now);
        let wants = |waiting: &PendingStores| match waiting {
            None => true,
            Some(stores) => stores.iter().any(|listed| {
                let given_up = |store| self.replaced.is_given_up((listed.0, store), now);
                gone.contains(&listed.0) || listed.1.is_some_and(given_up)
            }),
        };
        let to_update = tree.tombstones.iter().filter(|(_, waiting)| wants(waiting));
        to_update.map(|(queue, _)| *queue).take(BATCH).collect()
    }

    /// Deletes the store records of retired, offline brokers that no tombstone lists. The delete is
    /// conditional on the version, so it cannot undo the registration of a broker that comes back.
    async fn remove_retired_stores(
        &self,
        session: &Arc<dyn Coordinator>,
        known: &KnownStores,
        gone: &BTreeSet<BrokerId>,
    ) {
        let waited: HashSet<BrokerId> = self
            .catalog
            .tree()
            .pending_tombstone_acks()
            .into_iter()
            .map(|(broker, _)| broker)
            .collect();
        for broker in gone.iter().filter(|broker| !waited.contains(broker)) {
            let Some((record, version)) = known.records.get(broker) else { continue };
            // Only an operator gives up set-aside files (G23).
            if !record.set_aside.is_empty() {
                continue;
            }
            let path = paths::store(*broker);
            match session.write(vec![Write::Delete { path, version: Some(*version) }]).await {
                Ok(_) => info!(
                    broker = broker.0,
                    "no longer waiting for the data directory of a retired broker"
                ),
                Err(error) => {
                    debug!(broker = broker.0, %error, "failed to remove the store record of a retired broker")
                }
            }
        }
    }

    /// Removes former stores that were given up and that no tombstone lists, so later deletes do
    /// not wait for them. A concurrent registration changes the version and makes the write fail.
    async fn remove_former_stores(
        &self,
        session: &Arc<dyn Coordinator>,
        known: &KnownStores,
        now: Instant,
    ) {
        let listed: HashSet<(BrokerId, Option<StoreId>)> = {
            let tree = self.catalog.tree();
            tree.tombstones.values().flatten().flat_map(|stores| stores.iter().copied()).collect()
        };
        for (broker, (record, version)) in &known.records {
            let given_up = |broker, store| self.replaced.is_given_up((broker, store), now);
            let Some(next) = without_given_up(record, given_up, &listed) else { continue };
            let bytes = next.to_bytes();
            let write = Write::Set { path: paths::store(*broker), bytes, version: *version };
            match session.write(vec![write]).await {
                Ok(_) => info!(
                    broker = broker.0,
                    "gave up a broker's former data directory: it must be emptied before it is used again"
                ),
                Err(error) => {
                    debug!(broker = broker.0, %error, "failed to remove a broker's former store from its record")
                }
            }
        }
    }
}

/// The retired brokers that are offline. Reads their records again, because a retirement can be
/// undone.
async fn retired_and_offline(
    session: &Arc<dyn Coordinator>,
    known: &KnownStores,
    retired: BTreeSet<BrokerId>,
) -> Result<BTreeSet<BrokerId>, ReadError> {
    let retired: Vec<BrokerId> =
        retired.into_iter().filter(|broker| !known.live.contains_key(broker)).collect();
    let all: Vec<Path> = retired.iter().map(|broker| paths::drained(*broker)).collect();
    let documents = session.read_many(&all).await?;
    let is_retired = |document: Option<bellwether_coordinator::coordinator::Document>| {
        document
            .and_then(|document| DrainRecord::parse(&document.bytes).ok())
            .is_some_and(|record| record.retired)
    };
    let still =
        retired.into_iter().zip(documents).filter(|(_, document)| is_retired(document.clone()));
    Ok(still.map(|(broker, _)| broker).collect())
}
