//! The steps of a deletion history.

use std::collections::HashSet;
use std::time::Duration;

use bellwether_coordinator::tombstone::{
    TombstoneUpdate, acknowledge, lost, matches_store, reconcile, without_given_up,
};
use bellwether_protocol::ids::{BrokerId, QueueId, StoreId};
use uuid::Uuid;

use super::disks::Disk;
use super::ensemble::Sent;
use super::{DISKS_MAX, Metadata, Process, World};

/// Maximum number of writes in flight.
const SENT_MAX: usize = 12;
/// Maximum number of unapplied metadata reads per broker.
const UNAPPLIED_MAX: usize = 3;
/// Maximum number of queues at one time.
const QUEUES_MAX: usize = 6;

impl World {
    /// Runs one random step.
    pub fn step(&mut self) {
        self.now += match self.random.between(0, 99) {
            0..3 => Duration::from_secs(self.random.between(100, 700)),
            _ => Duration::from_secs(self.random.between(0, 3)),
        };
        let at = self.random.between(0, self.brokers.len() as u64 - 1) as usize;
        match self.random.between(0, 99) {
            0..6 => self.declare(),
            6..14 => self.delete(),
            14..32 => self.read_metadata(at),
            32..46 => self.apply_metadata(at),
            46..54 => self.syncs(at),
            54..62 => self.acknowledge_tombstones(at),
            62..70 => self.run_controller(),
            70..84 => self.some_write_arrives(),
            84..88 => {
                let crashes = self.random.chance(70);
                self.stop(at, crashes);
            }
            88..94 => self.start(at),
            94..96 => self.swap(at),
            96 => self.wipe(at),
            97 => self.retire(at),
            98 => self.controller_changes(),
            _ => self.moves(),
        }
        self.checker.check(&self.ensemble, &self.brokers);
    }

    /// Runs a broker's routine work without delays.
    pub fn run_broker(&mut self, at: usize) {
        self.read_metadata(at);
        for _ in 0..=UNAPPLIED_MAX {
            self.apply_metadata(at);
        }
        self.syncs(at);
        self.acknowledge_tombstones(at);
    }

    fn replicas(&mut self) -> Vec<BrokerId> {
        let mut all: Vec<BrokerId> = self.brokers.iter().map(|broker| broker.id).collect();
        let count = self.random.between(1, all.len().min(3) as u64) as usize;
        let from = self.random.between(0, all.len() as u64 - 1) as usize;
        all.rotate_left(from);
        all.truncate(count);
        all
    }

    fn declare(&mut self) {
        if self.ensemble.queues.len() >= QUEUES_MAX {
            return;
        }
        self.next += 1;
        let (queue, replicas) = (QueueId(Uuid::from_u128(self.next)), self.replicas());
        self.log_step(format!("queue {} is declared on {replicas:?}", queue.0.as_u128()));
        self.ensemble.declare(queue, replicas);
    }

    fn some_queue(&mut self) -> Option<QueueId> {
        let all: Vec<QueueId> = self.ensemble.queues.keys().copied().collect();
        self.random.pick(&all).copied()
    }

    /// Reassigns a queue. Its old replicas stay on the disks of brokers that are down.
    fn moves(&mut self) {
        let Some(queue) = self.some_queue() else { return };
        let replicas = self.replicas();
        self.log_step(format!("queue {} moves to {replicas:?}", queue.0.as_u128()));
        self.ensemble.declare(queue, replicas);
    }

    /// Reads which stores may hold a replica, and sends the delete transaction, which arrives
    /// later.
    fn delete(&mut self) {
        let Some(queue) = self.some_queue().filter(|_| self.sent.len() < SENT_MAX) else { return };
        let Some((replicas, version)) = self.ensemble.queues.get(&queue).cloned() else { return };
        let tombstone = self.ensemble.tombstone_of(queue);
        let version_of = |broker: &BrokerId| {
            (*broker, self.ensemble.stores.get(broker).map(|(_, version)| *version))
        };
        let dirs = replicas.iter().map(version_of).collect();
        let delete = Sent::Delete { queue, version, dirs, tombstone };
        self.log_step(format!("sent: {delete}"));
        self.sent.push(delete);
    }

    fn some_write_arrives(&mut self) {
        if self.sent.is_empty() {
            return;
        }
        let which = self.random.between(0, self.sent.len() as u64 - 1) as usize;
        let sent = self.sent.swap_remove(which);
        self.arrives(sent);
    }

    pub fn arrives(&mut self, sent: Sent) {
        let step = format!("arrives: {sent}");
        let deleted = match &sent {
            Sent::Delete { queue, .. } => Some(*queue),
            Sent::Tombstone { .. } | Sent::Store { .. } | Sent::Forget { .. } => None,
        };
        if self.ensemble.apply(sent) {
            self.log_step(step);
            if let Some(queue) = deleted {
                self.outcome.deleted += 1;
                self.checker.deleted(queue);
            }
        }
    }

    fn read_metadata(&mut self, at: usize) {
        let broker = &self.brokers[at];
        let id = broker.id;
        if !broker.runs {
            return;
        }
        let process = self.processes.entry(id).or_default();
        if process.metadata.len() >= UNAPPLIED_MAX {
            return;
        }
        let queues = &self.ensemble.queues;
        let mine = queues.iter().filter(|(_, (replicas, _))| replicas.contains(&id));
        process.metadata.push_back(Metadata {
            mine: mine.map(|(queue, _)| *queue).collect(),
            existing: queues.keys().copied().collect(),
            deleted: self.ensemble.tombstones.keys().copied().collect(),
        });
    }

    /// Applies the oldest metadata read: creates assigned replicas, and drops only those that have
    /// a tombstone or were reassigned.
    fn apply_metadata(&mut self, at: usize) {
        let id = self.brokers[at].id;
        let Some(process) = self.processes.get_mut(&id).filter(|_| self.brokers[at].runs) else {
            return;
        };
        let Some(metadata) = process.metadata.pop_front() else { return };
        process.known_deleted.extend(&metadata.deleted);
        let known_deleted = process.known_deleted.clone();
        let disk = self.brokers[at].mounted();
        disk.written.extend(metadata.mine.difference(&known_deleted));
        for queue in disk.replica_ids() {
            if known_deleted.contains(&queue) {
                self.checker.dropped(queue);
                disk.written.remove(&queue);
            } else if metadata.existing.contains(&queue) && !metadata.mine.contains(&queue) {
                // The queue is fully replicated elsewhere, so this replica is removed.
                disk.written.remove(&queue);
            }
        }
    }

    fn syncs(&mut self, at: usize) {
        if self.brokers[at].runs {
            self.brokers[at].mounted().sync();
        }
    }

    fn acknowledge_tombstones(&mut self, at: usize) {
        let (id, store) = (self.brokers[at].id, self.brokers[at].store());
        let Some(process) = self.processes.get(&id).filter(|_| self.brokers[at].runs) else {
            return;
        };
        let disk = &self.brokers[at].disks[0];
        let mut tombstone_acks = Vec::new();
        for queue in process.known_deleted.iter().filter(|queue| disk.is_durably_without(**queue)) {
            let Some((record, version)) = self.ensemble.tombstones.get(queue) else { continue };
            let stores = record.stores.iter().flatten();
            if stores
                .into_iter()
                .any(|listed| matches_store((listed.broker, listed.store), id, store))
            {
                let update = acknowledge(record, id, store);
                tombstone_acks.push(Sent::Tombstone { queue: *queue, version: *version, update });
            }
        }
        tombstone_acks.truncate(SENT_MAX.saturating_sub(self.sent.len()));
        self.sent.extend(tombstone_acks);
    }

    /// Runs one controller round, if any broker is live to act as controller.
    pub fn run_controller(&mut self) {
        if self.ensemble.live.is_empty() || self.sent.len() >= SENT_MAX {
            return;
        }
        let (now, stores) = (self.began + self.now, self.ensemble.known());
        let live = self
            .ensemble
            .live
            .iter()
            .map(|(broker, (_, incarnation))| (*broker, *incarnation))
            .collect();
        let listed: HashSet<(BrokerId, Option<StoreId>)> = self
            .ensemble
            .tombstones
            .values()
            .flat_map(|(record, _)| record.stores.iter().flatten())
            .map(|one| (one.broker, one.store))
            .collect();
        self.replaced.update(&lost(listed.iter().copied(), &stores, &live), now);
        let replaced = &self.replaced;
        let given_up = |broker, store| replaced.is_given_up((broker, store), now);
        let gone = |broker: BrokerId| {
            self.ensemble.retired.contains(&broker) && !self.ensemble.live.contains_key(&broker)
        };
        for (queue, (record, version)) in &self.ensemble.tombstones {
            let update = reconcile(record, &stores, gone, given_up);
            if update != TombstoneUpdate::Unchanged {
                self.checker.gives_up(*queue, record, &update, gone, &self.brokers, self.now);
                self.sent.push(Sent::Tombstone { queue: *queue, version: *version, update });
            }
        }
        for (broker, (record, version)) in &self.ensemble.stores {
            let (broker, version) = (*broker, *version);
            if gone(broker) && !listed.iter().any(|(listed, _)| *listed == broker) {
                self.checker.forgets(broker, None, &self.brokers, self.now);
                self.sent.push(Sent::Forget { broker, version });
            } else if let Some(next) = without_given_up(record, given_up, &listed) {
                for store in record.former.iter().filter(|store| !next.former.contains(store)) {
                    self.checker.forgets(broker, Some(*store), &self.brokers, self.now);
                }
                self.sent.push(Sent::Store { broker, version, record: next });
            }
        }
    }

    /// Fails the controller over. The new one has not observed any replaced store yet.
    fn controller_changes(&mut self) {
        self.replaced = Default::default();
    }

    pub fn stop(&mut self, at: usize, crashes: bool) {
        let broker = &mut self.brokers[at];
        if !broker.runs {
            return;
        }
        broker.runs = false;
        let id = broker.id;
        let disk = broker.mounted();
        if crashes {
            disk.lose_power()
        } else {
            disk.sync()
        }
        disk.last_live = self.now;
        self.ensemble.live.remove(&id);
        self.processes.remove(&id);
        self.log_step(format!("broker {id} stops, crashes={crashes}"));
    }

    pub fn start(&mut self, at: usize) {
        if self.brokers[at].runs {
            return;
        }
        let (id, store) = (self.brokers[at].id, self.brokers[at].store());
        self.log_step(format!("broker {id} starts with disk {}", store.0.as_u128()));
        self.checker.comes_back(&self.ensemble, &self.brokers[at].disks[0]);
        self.brokers[at].runs = true;
        self.ensemble.register(id, store);
        self.processes.insert(id, Process::default());
    }

    /// Mounts another disk, either an earlier one or a new one.
    fn swap(&mut self, at: usize) {
        self.stop(at, true);
        self.outcome.swapped += 1;
        if self.brokers[at].disks.len() < DISKS_MAX && self.random.chance(50) {
            self.next += 1;
            let disk = Disk::new(StoreId(Uuid::from_u128(self.next)));
            self.brokers[at].disks.insert(0, disk);
        } else {
            self.brokers[at].disks.rotate_left(1);
        }
        if self.random.chance(70) {
            self.start(at);
        }
    }

    /// Destroys the mounted disk.
    fn wipe(&mut self, at: usize) {
        self.stop(at, true);
        self.outcome.wiped += 1;
        self.next += 1;
        self.brokers[at].disks[0] = Disk::new(StoreId(Uuid::from_u128(self.next)));
        let id = self.brokers[at].id;
        self.log_step(format!("the disk of broker {id} is lost"));
    }

    fn retire(&mut self, at: usize) {
        let id = self.brokers[at].id;
        if !self.ensemble.retired.remove(&id) && self.random.chance(30) {
            self.log_step(format!("broker {id} is retired"));
            self.outcome.retired += 1;
            self.ensemble.retired.insert(id);
        }
    }
}
