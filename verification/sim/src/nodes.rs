//! Broker nodes: the state that outlives a process, and how a process starts and registers an
//! incarnation.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, Member, StoreId};
use bellwether_replication::{Identity, Timing};

use crate::coordinator::Cas;
use crate::counts::Mishap;
use crate::degraded::Degradation;
use crate::disk::Disk;
use crate::events::SimEvent;
use crate::forgetful_disk::Backup;
use crate::full_broker::{FullBroker, Store};
use crate::ports::Input;
use crate::process::{Process, QUEUE};
use crate::running::Running;
use crate::stalling::Stall;
use crate::world::World;

/// A broker: its disk, and its process if it runs.
pub struct Node {
    pub disk: Disk,
    pub process: Option<Running>,
    /// The store left by a full broker's last process, and whether it was installing a snapshot.
    pub(crate) store: Option<(Store, bool)>,
    /// An earlier state that the disk may revert to.
    pub(crate) backup: Option<Backup>,
    /// Identifies the current process. Events addressed to an earlier one are dropped.
    pub generation: u64,
    /// The last registered incarnation, even if it has ended.
    pub incarnation: Option<BrokerIncarnation>,
    /// Whether the broker is connected to the ensemble. `link` numbers those connections.
    pub connected: bool,
    pub link: u64,
    /// CASes that await a response.
    pub(crate) open_cas: Vec<Cas>,
    pub(crate) disk_slow_until_us: u64,
    pub(crate) degradation: Degradation,
    pub(crate) stall: Option<Stall>,
    /// Identifies the latest disk-full fault.
    pub(crate) filling: u64,
    /// A sync failed: the disk counts as lost.
    pub(crate) store_failed: bool,
    /// The process is paused by a signal. Its inputs wait in `backlog`.
    pub paused: bool,
    pub(crate) backlog: VecDeque<Input>,
    /// The last seen incarnation of each peer.
    pub(crate) known: BTreeMap<usize, BrokerIncarnation>,
    /// The clock's drift from simulated time, in parts per million.
    pub(crate) clock_ppm: i64,
}

impl World {
    /// The time on a broker's own drifting clock.
    pub(crate) fn now_of(&self, node: usize) -> Instant {
        self.schedule.by_clock(self.nodes[node].clock_ppm)
    }

    /// Collects a broker's guard counters, which would be lost with its process.
    pub(crate) fn gather_counts(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        if let Some((replica, queue)) = process.take_guards() {
            self.counts.machines(&replica, &queue);
        }
        if let Running::FullBroker(process) = process {
            self.counts.shards(&process.take_shell_guards());
        }
    }

    /// A checksum of all disks, which depends only on the seed.
    pub(crate) fn disks(&self) -> u32 {
        let sums = self.nodes.iter().map(|node| node.checksum().to_be_bytes());
        sums.fold(0, |all, sum| crc32c::crc32c_append(all, &sum))
    }

    pub(crate) fn node_of(&self, incarnation: BrokerIncarnation) -> Option<usize> {
        self.nodes
            .iter()
            .position(|node| node.process.is_some() && node.incarnation == Some(incarnation))
    }

    pub(crate) fn restart(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            return;
        }
        let now = self.now_of(node);
        // Reserve more store ids than one process can use in a history.
        let stores = self.next_store;
        self.next_store += 1_000;
        let replace_after = self.has_short_replace_after().then_some(Duration::from_millis(500));
        let racks = self.sites.as_ref().map(|sites| sites.racks.clone());
        let it = &mut self.nodes[node];
        let identity = Identity { queue: QUEUE, member: member_of(node, &it.disk), started: now };
        // A short delay gives each history many leadership moves.
        let rebalance_delay = Duration::from_millis(500);
        let mut timing = Timing { rebalance_delay, replace_after, ..Timing::default() };
        if !self.watches_stalls {
            // The grace only gives the stall watch time.
            timing.last_follower_grace = Duration::ZERO;
        }
        if it.disk.verify_at_start(&mut self.random) {
            self.counts.mishap(Mishap::DamageAtStart);
        }
        it.process = Some(if self.full_broker {
            let broker = identity.member.broker;
            let empty = || (Store::empty(broker, identity.member.store), false);
            let (store, installed) = it.store.take().unwrap_or_else(empty);
            let disk = &mut it.disk;
            let broker = (broker, &self.numbers.workload);
            let mut full_broker =
                FullBroker::start(now, broker, timing, store, stores, disk, installed);
            full_broker.set_free_space(disk.free_space());
            full_broker.choose_waves(self.seed);
            full_broker.racks = racks;
            Running::FullBroker(Box::new(full_broker))
        } else {
            let began = self.schedule.began();
            let mut process = Process::start((began, now), identity, timing, &it.disk, stores);
            process.trusts_logs = self.trusts_logs;
            process.racks = racks;
            process.open_replica(process.replica.log().clone());
            process.delivery_limit = if self.numbers.some_expire { 2 } else { 0 };
            Running::Plain(Box::new(process))
        });
        it.generation += 1;
        it.connected = false;
        it.paused = false;
        it.backlog.clear();
        it.known.clear();
        it.open_cas.clear();
        let generation = it.generation;
        self.log_step(|| format!("b{} starts", node + 1));
        self.start_wall_clock(node);
        self.report_corruption(node);
        let delay = self.random.delay(60_000);
        self.schedule.after(delay, SimEvent::Register { node, generation });
    }

    /// Registers a new incarnation, after closing the session of the previous one.
    pub(crate) fn register(&mut self, node: usize, generation: u64) {
        if self.nodes[node].generation != generation || self.nodes[node].process.is_none() {
            return;
        }
        if self.ensemble_down || self.nodes[node].paused {
            let delay = self.random.delay(100_000);
            return self.schedule.after(delay, SimEvent::Register { node, generation });
        }
        if let Some(old) = self.nodes[node].incarnation {
            self.ensemble.end_session(old);
        }
        self.next_incarnation += 1;
        let broker = BrokerId(node as u32 + 1);
        let incarnation =
            BrokerIncarnation { broker, incarnation: Incarnation(self.next_incarnation) };
        self.ensemble.advance_time(self.schedule.now_us());
        self.ensemble.register(incarnation);
        self.nodes[node].incarnation = Some(incarnation);
        self.nodes[node].connected = true;
        self.nodes[node].link += 1;
        self.log_step(|| format!("b{} registers as incarnation b{incarnation}", node + 1));
        self.feed(node, Input::Connected(true));
        self.feed(node, Input::Incarnation(Some(incarnation)));
        self.send_read(node);
        self.ensemble_changed();
    }

    /// A fresh store id, as for a replaced disk.
    pub(crate) fn new_store(&mut self) -> StoreId {
        self.next_store += 1;
        StoreId(uuid::Uuid::from_u128(self.next_store))
    }
}

impl Node {
    pub(crate) fn new(store: u128) -> Node {
        Node {
            disk: Disk::new(StoreId(uuid::Uuid::from_u128(store))),
            process: None,
            store: None,
            backup: None,
            generation: 0,
            incarnation: None,
            connected: false,
            link: 0,
            open_cas: Vec::new(),
            disk_slow_until_us: 0,
            degradation: Degradation::default(),
            stall: None,
            filling: 0,
            store_failed: false,
            paused: false,
            backlog: VecDeque::new(),
            known: BTreeMap::new(),
            clock_ppm: 0,
        }
    }

    fn checksum(&self) -> u32 {
        let left = self.store.as_ref().map(|(store, _)| store);
        let store = match &self.process {
            Some(Running::FullBroker(process)) => Some(process.store()),
            Some(Running::Plain(_)) | None => left,
        };
        store.map_or_else(|| self.disk.checksum(), Store::checksum)
    }
}

pub(crate) fn member_of(node: usize, disk: &Disk) -> Member {
    // A corrupt replica is in no ISR, so its store id does not matter until it is rebuilt.
    let store = disk.store().unwrap_or(StoreId(uuid::Uuid::nil()));
    Member { broker: BrokerId(node as u32 + 1), store }
}
