//! The simulated ensemble: versioned documents for queues, broker data directories and tombstones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bellwether_coordinator::records::{StoreRecord, TombstoneRecord, UnknownFields};
use bellwether_coordinator::tombstone::{Stores, TombstoneUpdate, registered};
use bellwether_protocol::ids::{BrokerId, Incarnation, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};

/// A document and its version. Versions come from one counter, so no two writes share one.
type Versioned<T> = (T, u64);

/// The ensemble's documents.
#[derive(Debug, Default)]
pub struct Ensemble {
    writes: u64,
    /// The brokers assigned to each queue.
    pub queues: BTreeMap<QueueId, Versioned<Vec<BrokerId>>>,
    pub stores: BTreeMap<BrokerId, Versioned<StoreRecord>>,
    /// The store and incarnation of each live broker.
    pub live: BTreeMap<BrokerId, (StoreId, Incarnation)>,
    pub tombstones: BTreeMap<QueueId, Versioned<TombstoneRecord>>,
    pub retired: BTreeSet<BrokerId>,
}

/// A write in flight. It may be applied later, even if its sender has crashed.
#[derive(Clone, Debug)]
pub enum Sent {
    Tombstone {
        queue: QueueId,
        version: u64,
        update: TombstoneUpdate,
    },
    /// One transaction that replaces the queue with a tombstone, if the queue and these brokers'
    /// store records still have the versions that were read.
    Delete {
        queue: QueueId,
        version: u64,
        dirs: Vec<(BrokerId, Option<u64>)>,
        tombstone: TombstoneRecord,
    },
    Store {
        broker: BrokerId,
        version: u64,
        record: StoreRecord,
    },
    Forget {
        broker: BrokerId,
        version: u64,
    },
}

/// Formats the listed stores as `broker/disk`. `broker/any` matches any disk of that broker.
fn listed(record: &TombstoneRecord) -> String {
    let stores = record.stores.iter().flatten().map(|listed| match listed.store {
        Some(store) => format!("{}/{}", listed.broker, store.0.as_u128()),
        None => format!("{}/any", listed.broker),
    });
    stores.collect::<Vec<_>>().join(" ")
}

impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sent::Tombstone { queue, update, .. } => {
                write!(f, "the tombstone of queue {} ", queue.0.as_u128())?;
                match update {
                    TombstoneUpdate::Unchanged => write!(f, "stays"),
                    TombstoneUpdate::Rewrite(record) => write!(f, "waits for {}", listed(record)),
                    TombstoneUpdate::Delete => write!(f, "goes"),
                }
            }
            Sent::Delete { queue, tombstone, .. } => {
                write!(
                    f,
                    "a delete of queue {}, waiting for {}",
                    queue.0.as_u128(),
                    listed(tombstone)
                )
            }
            Sent::Store { broker, record, .. } => {
                let former: Vec<_> = record.former.iter().map(|store| store.0.as_u128()).collect();
                write!(f, "the former disks of broker {broker} are {former:?}")
            }
            Sent::Forget { broker, .. } => write!(f, "the disks of broker {broker} are forgotten"),
        }
    }
}

impl Ensemble {
    fn next(&mut self) -> u64 {
        self.writes += 1;
        self.writes
    }

    pub fn declare(&mut self, queue: QueueId, replicas: Vec<BrokerId>) {
        let version = self.next();
        self.queues.insert(queue, (replicas, version));
    }

    /// Marks a broker live and records its store, in one write.
    pub fn register(&mut self, broker: BrokerId, store: StoreId) {
        let before = self.stores.get(&broker).map(|(record, _)| record.clone());
        let version = self.next();
        self.stores.insert(broker, (registered(before, broker, store), version));
        self.live.insert(broker, (store, Incarnation(version)));
    }

    /// The stores as a deleting broker or the controller reads them.
    pub fn known(&self) -> Stores {
        let mut known = Stores::default();
        for (broker, (record, _)) in &self.stores {
            known.present.insert(*broker, record.store);
            known.former.insert(*broker, record.former.clone());
        }
        known.present.extend(self.live.iter().map(|(broker, (store, _))| (*broker, *store)));
        let replicas = self.queues.values().flat_map(|(replicas, _)| replicas);
        known.counted.extend(replicas);
        known
    }

    pub fn tombstone_of(&self, queue: QueueId) -> TombstoneRecord {
        TombstoneRecord {
            queue,
            virtual_host: VirtualHost::default(),
            name: QueueName::new("orders").expect("the name is valid"),
            stores: Some(self.known().possible_holders()),
            unknown: UnknownFields::new(),
        }
    }

    /// Applies a write if all its expected versions match. Returns whether it was applied.
    pub fn apply(&mut self, sent: Sent) -> bool {
        match sent {
            Sent::Tombstone { queue, version, update } => {
                if self.tombstones.get(&queue).map(|(_, at)| *at) != Some(version) {
                    return false;
                }
                match update {
                    TombstoneUpdate::Unchanged => {}
                    TombstoneUpdate::Rewrite(record) => {
                        let version = self.next();
                        self.tombstones.insert(queue, (record, version));
                    }
                    TombstoneUpdate::Delete => drop(self.tombstones.remove(&queue)),
                }
                true
            }
            Sent::Delete { queue, version, dirs, tombstone } => {
                let same = |(broker, at): &(BrokerId, Option<u64>)| {
                    self.stores.get(broker).map(|(_, now)| *now) == *at
                };
                if self.queues.get(&queue).map(|(_, at)| *at) != Some(version)
                    || !dirs.iter().all(same)
                {
                    return false;
                }
                self.queues.remove(&queue);
                let version = self.next();
                self.tombstones.insert(queue, (tombstone, version));
                true
            }
            Sent::Store { broker, version, record } => {
                if self.stores.get(&broker).map(|(_, at)| *at) != Some(version) {
                    return false;
                }
                let version = self.next();
                self.stores.insert(broker, (record, version));
                true
            }
            Sent::Forget { broker, version } => {
                if self.stores.get(&broker).map(|(_, at)| *at) != Some(version) {
                    return false;
                }
                self.stores.remove(&broker);
                true
            }
        }
    }
}
