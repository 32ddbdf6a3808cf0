//! A full broker's process: the production shard and journal, and a replacement for the broker's
//! tasks that fills the mailbox, runs turns and routes the shard's requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::{
    BrokerRecord, FEATURE_LEVEL, QueueBehavior, QueueDefinition, QueueState, UnknownFields,
};
use bellwether_journal::{DiskLevel, ReadError, SteppedJournal};
use bellwether_protocol::client::{DeadLetters, Lifetime, Overflow, QueueClass, QueueLimits};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_queue as queue;
use bellwether_queue::Queue;
use bellwether_replication as replication;
use bellwether_replication::{CasOutcome, Replica, Timing};
use bellwether_shard::cluster_time::{ClusterTime, Timeline};
use bellwether_shard::shard::dead_letter_port::TransferRequest;
use bellwether_shard::shard::input::{
    ForceLeaderRequest, Leases, LiveBrokers, PeerEvent, QueueUpdate, ShardInput,
};
use bellwether_shard::shard::{
    Environment, Guards, IoCompletion, ReadPurpose, Shard, WakeReason, WaveThreshold,
};
use bellwether_telemetry::health::Health;
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::oneshot;

use super::clients::{Consumer, Origin};
use super::facts::{DiskMonitor, Reported};
use super::journal::Store;
use super::links::Link;
use super::ports::{Requests, SimBackgroundIo, SimClockAndIds, SimPeers, SimRelays, SimTransfers};
use super::snapshot_arrival::Arrivals;
use super::snapshots::OutgoingSnapshot;
use crate::client_protocol::ClientId;
use crate::disk::{Disk, FreeSpace};
use crate::ports::{Fact, Input, Output};
use crate::random::Random;
use crate::serving::DELAYS;
use crate::workload::{FIRST_STREAM_SEED, Workload};

/// A full broker process.
pub struct FullBroker {
    pub(super) incarnation: Option<BrokerIncarnation>,
    pub(super) shard: Shard,
    pub(super) journal: SteppedJournal,
    store: Store,
    /// Inputs for the shard's next turn.
    pub(super) mailbox: VecDeque<ShardInput>,
    answers: Vec<IoCompletion>,
    /// A turn is already scheduled.
    turn_is_asked: bool,
    pub(super) asked: Arc<Requests>,
    clock: Arc<SimClockAndIds>,
    pub(crate) cluster_time: Arc<ClusterTime>,
    /// Set if the rack floor is on.
    pub(crate) racks: Option<Racks>,
    pub(super) leases: Arc<Leases>,
    /// By broker and side.
    pub(super) links: BTreeMap<(BrokerId, u8), Link>,
    /// The duration of a lease grant.
    pub(super) lease_grant: Duration,
    pub(super) ask_again_at: Instant,
    pub(super) next_ask: u64,
    pub(super) origins: BTreeMap<ClientId, Arc<Origin>>,
    pub(super) consumers: BTreeMap<u64, Consumer>,
    pub(super) probes: Vec<(Epoch, super::probes::Probe)>,
    pub(super) outgoing: Vec<OutgoingSnapshot>,
    pub(super) arrivals: Arrivals,
    /// The latest state version received. The catalog never goes back to an older one.
    known: Option<Version>,
    /// Incarnations that a state named as leader. `gone` holds those that have ended.
    named: BTreeSet<BrokerIncarnation>,
    gone: BTreeSet<BrokerIncarnation>,
    /// Incarnations whose records report a stalled or full disk.
    unready: BTreeSet<BrokerIncarnation>,
    slow: Vec<BrokerIncarnation>,
    pub(super) reported: Reported,
    pub(super) disk_monitor: DiskMonitor,
    /// The store id of the log that the shadow disk mirrors.
    pub(super) shadowed: Option<StoreId>,
    /// A snapshot was being installed at the end of the last turn.
    pub(super) installing: bool,
    pub(super) now: Instant,
    /// The one queue of the history.
    pub(super) queue: QueueId,
    pub(super) workload: Workload,
}

impl FullBroker {
    /// Starts a process from the contents of `store`. `stores` is the start of its range of fresh
    /// store ids. `installed` means that a snapshot may have replaced the log when the last process
    /// died.
    pub(crate) fn start(
        now: Instant,
        (broker, workload): (BrokerId, &Workload),
        timing: Timing,
        store: Store,
        stores: u128,
        disk: &mut Disk,
        installed: bool,
    ) -> FullBroker {
        let (queue, asked) = (workload.queue(), Arc::new(Requests::default()));
        let clock = Arc::new(SimClockAndIds::new(now, stores));
        let cluster_time = Arc::new(ClusterTime::new(now));
        let (logs, recovered, journal) = store.open(broker, now, Arc::clone(&asked));
        let metrics = Arc::new(Metrics::default());
        let leases = Arc::new(Leases::new(Arc::clone(&metrics)));
        let environment = Environment {
            member: Member { broker, store: store.id },
            timing,
            started: now,
            clock_and_ids: clock.clone(),
            cluster_time: cluster_time.clone(),
            retry_floors: Arc::default(),
            routing_gate: Arc::default(),
            links: None,
            sessions: None,
            peers: Arc::new(SimPeers(Arc::clone(&asked))),
            dead_letters: Arc::new(SimTransfers(Arc::clone(&asked))),
            relays: Arc::new(SimRelays(Arc::clone(&asked))),
            leases: leases.clone(),
            metrics,
            traces: None,
            health: Arc::new(Health::default()),
        };
        let background_io = Box::new(SimBackgroundIo(Arc::clone(&asked)));
        let mut shard = Shard::new(logs, Arc::new(environment), background_io, 1);
        for log in recovered {
            shard.recover(log);
        }
        let has_log = shard.logs().contains(queue);
        let store_was = disk.coming_store().filter(|_| disk.has_log());
        let known_corrupt = (has_log && disk.is_known_corrupt()).then(|| shard.logs().store(queue));
        let mut full_broker = FullBroker {
            incarnation: None,
            shard,
            journal,
            store,
            mailbox: VecDeque::new(),
            answers: Vec::new(),
            turn_is_asked: false,
            asked,
            clock,
            cluster_time,
            racks: None,
            leases,
            links: BTreeMap::new(),
            lease_grant: timing.lease_grant,
            ask_again_at: now,
            next_ask: 0,
            origins: BTreeMap::new(),
            consumers: BTreeMap::new(),
            probes: Vec::new(),
            outgoing: Vec::new(),
            arrivals: Arrivals::default(),
            known: None,
            named: BTreeSet::new(),
            gone: BTreeSet::new(),
            unready: BTreeSet::new(),
            slow: Vec::new(),
            reported: Reported::default(),
            disk_monitor: DiskMonitor::begin(now),
            shadowed: known_corrupt.or(store_was),
            installing: installed,
            now,
            queue,
            workload: workload.clone(),
        };
        if let Some(machine) = full_broker.shard.machine(queue) {
            full_broker.reported.applied = machine.applied();
        }
        if let Some(what) = full_broker.lost_by_the_journal(disk).filter(|_| !installed) {
            full_broker.asked.emit(Output::Fact(Fact::Lost { what }));
        }
        full_broker.check_retained_messages();
        full_broker.note_durable(disk);
        full_broker
    }

    /// Lowers the wave threshold if the seed's hundreds digit is 7, 8 or 9. The simulated cluster
    /// has one queue, so it never reaches the default.
    pub(crate) fn choose_waves(&mut self, seed: u64) {
        let publishes = match seed / 100 % 10 {
            7 | 8 => 1,
            9 => 2,
            _ => return,
        };
        // The histories of lower seeds, which the tests pin, hold every publish.
        let quiet_publishes = if seed < FIRST_STREAM_SEED { 0 } else { 20 };
        self.shard.set_wave_threshold(WaveThreshold { publishes, queues: 1, quiet_publishes });
    }

    /// Tells the broker what its wall clock shows.
    pub(crate) fn read_wall_clock(&self, now: Instant, unix_time: Duration) {
        self.clock.set_wall(Timeline::new(now, unix_time.as_millis() as u64));
        self.cluster_time.observe_own(unix_time, now, now);
    }

    /// Crashes the process. Returns its store, and whether it was installing a snapshot.
    pub(crate) fn crash(mut self, random: &mut Random) -> (Store, bool) {
        let installs = self.shard.installs(self.queue);
        if random.chance(50) {
            // The crash interrupts the write of the submitted entries.
            self.journal.begin_sync(self.now);
        }
        (self.store.crashed(random), installs)
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    pub(crate) fn incarnation(&self) -> Option<BrokerIncarnation> {
        self.incarnation
    }

    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.shard.replica(self.queue)
    }

    pub(crate) fn machine(&self) -> Option<&Queue> {
        self.shard.machine(self.queue)
    }

    pub(crate) fn take_guards(&mut self) -> Option<(replication::Guards, queue::Guards)> {
        self.shard.take_guards(self.queue)
    }

    pub(crate) fn take_shell_guards(&mut self) -> Guards {
        self.shard.take_shell_guards()
    }

    /// Whether the journal reports too little free space.
    pub(crate) fn is_full(&self) -> bool {
        !matches!(self.shard.logs().disk_level(), DiskLevel::Ok | DiskLevel::Starved)
    }

    pub(crate) fn set_free_space(&self, free_space: FreeSpace) {
        self.store.set_free_space(free_space);
    }

    pub(crate) fn installs(&self) -> bool {
        self.shard.installs(self.queue)
    }

    /// Puts an input into the mailbox, for the next turn.
    pub(crate) fn post(&mut self, input: ShardInput) {
        self.mailbox.push_back(input);
    }

    /// Takes the transfers that the shard has submitted.
    pub(crate) fn take_transfers(&self) -> Vec<TransferRequest> {
        std::mem::take(&mut self.asked.lock().transfers)
    }

    /// Handles one input.
    pub(crate) fn handle_input(
        &mut self,
        now: Instant,
        disk: &mut Disk,
        input: Input,
    ) -> Vec<Output> {
        self.now = now;
        self.clock.set(now);
        match input {
            Input::Tick => self.tick(disk),
            Input::Turn => {
                self.turn_is_asked = false;
                self.turn(disk, WakeReason::Event);
            }
            Input::Synced => {
                self.disk_monitor.syncing_since = None;
                self.journal.finish_sync();
                self.begin_sync();
            }
            Input::StoreFailed => {
                self.store.fail_next_sync();
                // Fail at once, even without pending writes, because the world now treats the store
                // as failed.
                self.journal.close(now);
                self.disk_monitor.syncing_since = None;
            }
            Input::Read { number } => {
                let job = self.asked.lock().set_asides.remove(&number);
                if let Some((ticket, job)) = job {
                    let result = job.run();
                    self.answers.push(IoCompletion::SetAside { queue: self.queue, ticket, result });
                }
                let waiting = self.asked.lock().reads.remove(&number);
                if let Some((queue, purpose, request)) = waiting {
                    self.answers.push(match request {
                        Some(request) => {
                            let (result, held) = (request.run(), Default::default());
                            IoCompletion::Read { queue, purpose, result, held }
                        }
                        None => IoCompletion::RetryRead { queue, purpose },
                    });
                }
            }
            Input::Cas { version, state, outcome } => {
                if let CasOutcome::Done { version } = outcome {
                    self.known = self.known.max(Some(version));
                }
                self.name_successor(state.leader);
                self.answers.push(IoCompletion::Cas { queue: self.queue, version, state, outcome });
            }
            Input::LogLost(_) => {
                let what = "bits have turned".to_owned();
                let error = ReadError::Damaged { segment: 0, position: 0, what };
                let (purpose, result) = (ReadPurpose::Browse, Err(error));
                let held = Default::default();
                self.answers.push(IoCompletion::Read { queue: self.queue, purpose, result, held });
            }
            Input::State { state, version, synced } => self.state_read(state, version, synced),
            Input::Gone(incarnation) => self.is_gone(incarnation),
            Input::Unreachable(peer) => self.peer(PeerEvent::Unreachable { peer }),
            Input::Dead(peer) => self.peer(PeerEvent::Dead { peer }),
            Input::Incarnation(incarnation) => {
                self.incarnation = incarnation;
                self.asked.lock().incarnation = incarnation;
                self.mailbox.push_back(ShardInput::Incarnation(incarnation));
                self.brokers_changed();
            }
            Input::Connected(connected) => {
                self.mailbox.push_back(ShardInput::CoordinatorConnected(connected));
            }
            Input::Up { peer, side, connection } => self.up(peer, side, connection),
            Input::Down { peer, side, connection } => self.down(peer, side, connection),
            Input::Frame { peer, side, connection, frame } => {
                self.frame(peer, side, connection, frame);
            }
            Input::SnapshotAsked { from, epoch, fetch } => self.snapshot_asked(from, epoch, fetch),
            Input::Snapshot { fetch, image, .. } => self.snapshot(fetch, image),
            Input::Client { client, request } => self.request(client, request),
            Input::ClientLost { client } => self.client_lost(client),
            Input::ShutDown => {
                self.mailbox.push_back(ShardInput::ShutDown { reply: oneshot::channel().0 });
            }
            Input::HandOver => {
                let reply = oneshot::channel().0;
                self.mailbox.push_back(ShardInput::HandOver { begin: true, reply });
            }
            Input::Force { state, version, gone, order } => {
                self.known = self.known.max(Some(version));
                self.named.extend(state.leader);
                let (queue, reply) = (self.queue, oneshot::channel().0);
                let order = ForceLeaderRequest { queue, state, version, gone, order, reply };
                self.mailbox.push_back(ShardInput::Force(Box::new(order)));
            }
            // The journal compacts by itself.
            Input::Clean => {}
        }
        self.ask_for_a_turn();
        std::mem::take(&mut self.asked.lock().out)
    }

    fn peer(&mut self, update: PeerEvent) {
        self.mailbox.push_back(ShardInput::Peer(update));
    }

    fn ask_for_a_turn(&mut self) {
        let unsent = std::mem::take(&mut self.asked.lock().unsent);
        for (version, state) in unsent {
            let outcome = CasOutcome::NotSent;
            self.answers.push(IoCompletion::Cas { queue: self.queue, version, state, outcome });
        }
        for (broker, epoch) in std::mem::take(&mut self.asked.lock().awaited) {
            let answer =
                ShardInput::ConsumersAwaited { queue: self.queue, epoch, broker, answered: true };
            self.mailbox.push_back(answer);
        }
        let woken = self.asked.woken.load(Relaxed);
        let waits = woken || !self.mailbox.is_empty() || !self.answers.is_empty();
        if waits && !self.turn_is_asked {
            self.turn_is_asked = true;
            self.asked.emit(Output::Turn);
        }
    }

    fn tick(&mut self, disk: &mut Disk) {
        self.request_lease_grants();
        self.poll_disk();
        self.sockets_drain();
        self.outboxes_drain();
        self.continue_arrival();
        self.discard_if_stuck();
        self.turn(disk, WakeReason::Tick);
    }

    /// Runs one turn of the shard. Ticks get their own turns, as in the production shard task.
    fn turn(&mut self, disk: &mut Disk, woken: WakeReason) {
        self.asked.woken.store(false, Relaxed);
        let led = self.shard.leads(self.queue);
        let before = std::mem::take(&mut self.asked.lock().out);
        let answers = std::mem::take(&mut self.answers);
        let inputs = match woken {
            WakeReason::Tick => VecDeque::new(),
            WakeReason::Event => std::mem::take(&mut self.mailbox),
        };
        let at_risk = self.unapplied_of_corrupt(disk);
        let holdings = self.holdings();
        self.shard.turn(self.now, woken, answers, inputs);
        self.note_durable(disk);
        let confirmed = std::mem::take(&mut self.asked.lock().confirmed);
        let mut facts = self.facts(at_risk, led, confirmed);
        facts.extend(self.overtaking(&holdings).map(Output::Fact));
        let mut asked = self.asked.lock();
        let during = std::mem::replace(&mut asked.out, before);
        asked.out.extend(facts);
        asked.out.extend(during);
        drop(asked);
        self.write_to_clients();
        self.collect_probes();
        self.give_snapshots();
        self.begin_sync();
    }

    fn begin_sync(&mut self) {
        if self.journal.begin_sync(self.now) {
            self.disk_monitor.syncing_since = Some(self.now);
            self.asked.emit(Output::Sync);
        }
    }

    /// Passes a state to the shard. Like the catalog, this never goes back to an older version.
    fn state_read(&mut self, state: QueueState, version: Version, synced: bool) {
        if self.known > Some(version) {
            return;
        }
        self.known = Some(version);
        self.named.extend(state.leader);
        let mut definition = definition_of(&state, &self.workload);
        definition.behavior.replication.min_racks = if self.racks.is_some() { 2 } else { 1 };
        let definition = Arc::new(definition);
        let update =
            QueueUpdate::State { definition, declared: Version(0), state, version, synced };
        self.mailbox.push_back(ShardInput::Queues(vec![update]));
    }

    /// A list of live brokers that still waits in the mailbox lacks a newly named leader. The
    /// coordinator's watch would send a newer list.
    fn name_successor(&mut self, leader: Option<BrokerIncarnation>) {
        let is_new = leader.is_some_and(|leader| self.named.insert(leader));
        if is_new && self.mailbox.iter().any(|input| matches!(input, ShardInput::Brokers(_))) {
            self.brokers_changed();
        }
    }

    fn is_gone(&mut self, incarnation: BrokerIncarnation) {
        self.gone.insert(incarnation);
        self.brokers_changed();
    }

    /// Sets the brokers whose records report a stalled or full disk.
    pub(crate) fn unready(&mut self, unready: &[BrokerIncarnation]) {
        if !self.unready.iter().eq(unready) {
            self.unready = unready.iter().copied().collect();
            self.brokers_changed();
        }
    }

    /// Sets the brokers whose records call them slow.
    pub(crate) fn set_slow_brokers(&mut self, slow: &[BrokerIncarnation]) {
        if self.slow != slow {
            self.slow = slow.to_vec();
            self.brokers_changed();
        }
    }

    pub(crate) fn change_racks(&mut self, racks: Racks) {
        self.racks = Some(racks);
        self.brokers_changed();
    }

    fn brokers_changed(&mut self) {
        let known: BTreeSet<_> = self
            .named
            .iter()
            .chain(&self.incarnation)
            .chain(&self.unready)
            .chain(&self.slow)
            .copied()
            .collect();
        let live = known.difference(&self.gone);
        let brokers = live
            .map(|incarnation| BrokerRecord {
                slow: self.slow.contains(incarnation).then(String::new),
                ..record_of(*incarnation, self.unready.contains(incarnation))
            })
            .collect();
        self.mailbox.push_back(ShardInput::Brokers(Arc::new(LiveBrokers {
            is_finalized: true,
            escapes_sparkplug: false,
            brokers,
            is_loaded: true,
            membership: crate::hosting::MEMBERSHIP,
            racks: self.racks.clone().unwrap_or_default(),
            has_all_queues: false,
        })));
    }

    /// The epoch that this broker serves as leader.
    pub(crate) fn serves(&self) -> Option<Epoch> {
        self.shard.serves(self.queue)
    }
}

fn definition_of(state: &QueueState, workload: &Workload) -> QueueDefinition {
    // Queues with three or more replicas use retry delays.
    let retries = (state.replicas.len() > 2).then_some(DELAYS);
    let Workload { max_length, max_bytes, max_age_ms, .. } = *workload;
    let mut limits = QueueLimits { retries, max_length, max_bytes, ..QueueLimits::default() };
    if workload.is_stage {
        limits.overflow = Overflow::RejectPublish;
    }
    QueueDefinition {
        queue: workload.queue(),
        virtual_host: VirtualHost::default(),
        name: QueueName::new("q").expect("the name is valid"),
        replicas_wanted: state.replicas.len() as u8,
        min_isr: state.min_isr,
        class: QueueClass::Standard,
        single_active_consumer: false,
        limits,
        dead_letters: DeadLetters::default(),
        lifetime: Lifetime::default(),
        used: false,
        amqp: None,
        owner: None,
        default_delivery_limit: false,
        inherited_type: None,
        reads_deduplication: false,
        earlier_values: Default::default(),
        further: Vec::new(),
        absent_stores: Vec::new(),
        paused: false,
        placement: None,
        behavior: QueueBehavior {
            group_by: workload.group_by.clone(),
            deduplication: workload.has_resends.then(crate::resends::settings),
            max_age_ms,
            ..Default::default()
        },
        unknown: UnknownFields::new(),
    }
}

/// A broker record. `disk_stalls` also stands for a full disk, because readers treat both alike.
fn record_of(incarnation: BrokerIncarnation, disk_stalls: bool) -> BrokerRecord {
    BrokerRecord {
        incarnation,
        store: StoreId(uuid::Uuid::nil()),
        client_address: format!("b{}", incarnation.broker.0),
        peer_address: String::new(),
        host: String::new(),
        version: String::new(),
        rack: None,
        peer_tls: false,
        disk_stalls,
        disk_full: false,
        slow: None,
        clock_skew_ms: None,
        clock_disputed: false,
        has_rack_floor: false,
        open_ports: Vec::new(),
        stream_addresses: Default::default(),
        import_problems: Vec::new(),
        unusable_replicas: Default::default(),
        feature_level: FEATURE_LEVEL,
        unknown: UnknownFields::new(),
    }
}
