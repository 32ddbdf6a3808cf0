//! The simulated cluster: brokers, disks, network, ensemble and clients, all driven by one schedule
//! and one random number generator.

use std::collections::BTreeMap;

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Member};
use bellwether_protocol::names::ProducerName;

use crate::checker::InvariantChecker;
use crate::client_protocol::ClientId;
use crate::clients::{Client, Consumer, Kind, Numbers, Producer};
use crate::coordinator::{Cas, Ensemble};
use crate::counts::{Counts, Mishap};
use crate::disk::Image;
use crate::events::SimEvent;
use crate::forgetful_disk::Forgetful;
use crate::mode::Mode;
use crate::network::Connection;
use crate::nodes::{Node, member_of};
use crate::ports::Fact;
use crate::random::Random;
use crate::reader::Reader;
use crate::recovery_rule::RecoveryRule;
use crate::running::Running;
use crate::schedule::Schedule;
use crate::sites::Sites;
use crate::stream_rule::StreamRule;
use crate::trace::Line;
use crate::wall_clocks::WallClocks;

/// The size of a history's cluster. Its field names feed the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Brokers that start with a replica.
    pub brokers: usize,
    /// Brokers that start without one.
    pub spares: usize,
    pub min_isr: u8,
    pub producers: u32,
    pub consumers: u32,
}

/// The session timeout of the simulated ensemble, in microseconds.
pub(crate) const SESSION_TIMEOUT_US: u64 = 2_000_000;

/// The maximum clock drift, 5%, in parts per million. Real clocks drift a hundredth of that. A
/// lease tolerates a clock that is 50% faster, because a leader counts only two thirds of a grant.
const CLOCK_PPM_MAX: u64 = 50_000;

/// The percentage of histories that use the embedded coordinator.
const EMBEDDED_PERCENT: u64 = 30;

/// One history in eight has messages that expire.
const EXPIRING_EVERY: u64 = 8;

/// The complete state of a simulation.
pub struct World {
    pub seed: u64,
    pub shape: Shape,
    /// Whether the brokers run the production shards.
    pub(crate) full_broker: bool,
    pub(crate) random: Random,
    pub(crate) schedule: Schedule<SimEvent>,
    pub nodes: Vec<Node>,
    pub(crate) forgetful: Option<Forgetful>,
    /// Set from an outage on.
    pub(crate) recovery: Option<RecoveryRule>,
    /// Whether an operator has forced an election.
    pub(crate) was_forced: bool,
    /// Plain brokers do not verify their logs after a restart.
    pub(crate) trusts_logs: bool,
    /// Whether this is a history of [`crate::minority`].
    pub(crate) has_minority_fault: bool,
    /// Whether brokers count stalls.
    pub(crate) watches_stalls: bool,
    pub(crate) wall_clocks: Option<WallClocks>,
    pub(crate) sites: Option<Sites>,
    pub(crate) connections: BTreeMap<u64, Connection>,
    pub(crate) next_connection: u64,
    /// For each ordered pair of brokers: the number of frames sent, and the last that arrived.
    pub(crate) frames: BTreeMap<(usize, usize), (u64, u64)>,
    /// Ordered pairs that cannot be dialed before a time.
    pub(crate) blocked: BTreeMap<(usize, usize), u64>,
    /// For each ordered pair without a connection: the redial rounds since it had one.
    pub(crate) unlinked_rounds: BTreeMap<(usize, usize), u32>,
    pub(crate) ensemble: Ensemble,
    pub(crate) ensemble_down: bool,
    /// CASes in flight that expect the current version. They may be applied even if their sender
    /// has crashed.
    pub(crate) in_flight: Vec<Cas>,
    pub(crate) clients: Vec<Client>,
    /// For each client: its connection number, and when its lanes to and from the broker are free.
    pub(crate) client_links: Vec<(u64, u64, u64)>,
    /// For each client: the node and generation that has not yet seen its last connection close.
    pub(crate) client_losses: Vec<Option<(usize, u64)>>,
    /// For each client: the earliest time at which it reconnects.
    pub(crate) clients_away_until_us: Vec<u64>,
    pub(crate) numbers: Numbers,
    pub(crate) next_incarnation: u64,
    pub(crate) next_store: u128,
    pub checker: InvariantChecker,
    pub counts: Counts,
    /// Faults have ended: producers publish nothing new, and consumers settle everything.
    pub(crate) quiet: bool,
    /// Percent of syncs that are slow without any fault. A few of those last long enough to stall.
    pub(crate) slow_syncs_percent: u64,
    /// The trace, if one is recorded.
    pub(crate) trace: Option<Vec<Line>>,
    pub happened: u64,
    /// Set if the cluster is a stage of a [`crate::pipeline`], whose own checker gets the facts.
    pub(crate) stage_facts: Option<Vec<Fact>>,
}

impl World {
    #[must_use]
    pub fn new(seed: u64, keep_trace: bool) -> World {
        let mut random = Random::new(seed);
        let brokers = if random.chance(20) { 2 } else { 3 };
        let min_isr = match (brokers, random.between(0, 9)) {
            (2, 0..5) | (_, 0..2) => 1,
            (3, 2) => 3,
            _ => 2,
        };
        let mut shape = Shape {
            brokers,
            spares: usize::from(random.chance(50)) + usize::from(random.chance(20)),
            min_isr,
            producers: random.between(1, 3) as u32,
            consumers: random.between(1, 5) as u32,
        };
        let sites = crate::sites::is_used(seed).then(|| Sites::draw(&mut random, &mut shape));
        let Shape { brokers, min_isr, .. } = shape;
        let all = brokers + shape.spares;
        let mut nodes: Vec<Node> = (0..all).map(|node| Node::new(node as u128 + 1)).collect();
        for node in &mut nodes {
            node.clock_ppm = random.between(0, 2 * CLOCK_PPM_MAX) as i64 - CLOCK_PPM_MAX as i64;
        }
        let embedded = random.chance(EMBEDDED_PERCENT);
        let isr = (0..brokers).map(|node| member_of(node, &nodes[node].disk)).collect();
        let mut world = World {
            seed,
            shape,
            full_broker: false,
            random,
            schedule: Schedule::new(),
            nodes,
            forgetful: None,
            recovery: None,
            was_forced: false,
            trusts_logs: false,
            has_minority_fault: false,
            watches_stalls: false,
            wall_clocks: None,
            sites,
            connections: BTreeMap::new(),
            next_connection: 0,
            frames: BTreeMap::new(),
            blocked: BTreeMap::new(),
            unlinked_rounds: BTreeMap::new(),
            ensemble: Ensemble::new(isr, min_isr, embedded),
            ensemble_down: false,
            in_flight: Vec::new(),
            clients: Vec::new(),
            client_links: Vec::new(),
            client_losses: Vec::new(),
            clients_away_until_us: Vec::new(),
            numbers: Numbers::new(seed % EXPIRING_EVERY == 6),
            next_incarnation: 0,
            next_store: 100,
            checker: InvariantChecker::default(),
            counts: Counts::default(),
            quiet: false,
            slow_syncs_percent: 2,
            trace: keep_trace.then(Vec::new),
            happened: 0,
            stage_facts: None,
        };
        for (broker, node) in (1..).map(BrokerId).zip(&world.nodes) {
            world.checker.schedules.set_drift(broker, node.clock_ppm);
            let fast = node.clock_ppm > 0;
            world.counts.mishap(if fast { Mishap::ClocksFast } else { Mishap::ClocksSlow });
        }
        world.begin();
        world
    }

    fn begin(&mut self) {
        for number in 0..self.shape.producers {
            // The last of several producers is unnamed, and never resends.
            let named = self.shape.producers == 1 || number + 1 < self.shape.producers;
            let name =
                named.then(|| ProducerName::new(format!("p{number}")).expect("the name is valid"));
            self.add_client(Kind::Producer(Producer::new(name)));
        }
        for _ in 0..self.shape.consumers {
            let prefetch = self.random.between(1, 12) as u32;
            self.add_client(Kind::Consumer(Consumer::new(prefetch)));
        }
        for node in 0..self.nodes.len() {
            let delay = self.random.between(0, 50_000);
            self.schedule.after(delay, SimEvent::Restart { node });
        }
        self.schedule.after(1_000, SimEvent::Tick);
        self.schedule.after(1_500, SimEvent::Redial);
        self.schedule.after(1_700, SimEvent::Expiries);
        self.schedule.after(1_000_000, SimEvent::Fault);
    }

    /// Replaces the consumers with readers of a stream.
    pub(crate) fn use_stream(&mut self) {
        self.checker.stream = StreamRule::new(&self.numbers.workload);
        self.numbers.some_expire = false;
        for client in self.clients.iter_mut().filter(|client| !client.is_producer()) {
            client.kind =
                Kind::Reader(Box::new(Reader::new(&mut self.random, &self.numbers.workload)));
        }
    }

    pub(crate) fn use_resends(&mut self) {
        self.checker.has_resends = true;
        for client in &mut self.clients {
            if let Kind::Producer(producer) = &mut client.kind {
                producer.first_name = producer.name.clone();
            }
        }
    }

    fn add_client(&mut self, kind: Kind) {
        let index = self.clients.len();
        self.clients.push(Client { id: ClientId(index as u32), broker: None, kind });
        self.client_links.push((0, 0, 0));
        self.clients_away_until_us.push(0);
        self.client_losses.push(None);
        self.schedule.after(2_000, SimEvent::ClientTurn(index));
    }

    /// Runs until `until_us` or the first violation.
    pub fn run_until(&mut self, until_us: u64) {
        while self.checker.violation.is_none() {
            let Some(event) = self.schedule.next(until_us) else { return };
            self.happened += 1;
            self.handle_event(event);
        }
    }

    /// Describes what has not recovered yet after the faults ended, if anything.
    #[must_use]
    pub fn unsettled(&self) -> Option<String> {
        let Some((incarnation, process)) = self.serving() else {
            return Some("nobody serves the queue".to_owned());
        };
        let (applied, end) = (process.applied(), self.checker.end());
        if applied != end {
            return Some(format!("{incarnation} has applied up to {applied} of {end}"));
        }
        if self.checker.waiting() > 0 {
            return Some(format!("{} messages are not settled", self.checker.waiting()));
        }
        if let Some(what) = self.checker.stream.unsettled() {
            return Some(what);
        }
        if let Some(client) =
            self.clients.iter().find(|client| !client.is_done(&self.checker.stream))
        {
            return Some(format!("client {} waits for an answer", client.id.0));
        }
        let state = self.ensemble.state();
        let in_sync = |broker: &BrokerId| state.isr.iter().any(|member| member.broker == *broker);
        let fully_replicated =
            state.replicas.iter().all(in_sync) && state.isr.len() == state.replicas.len();
        (!fully_replicated).then(|| {
            format!("the ISR is {:?}, but the replicas are {:?}", state.isr, state.replicas)
        })
    }

    /// Runs the checks that are possible only at the end of a history.
    pub(crate) fn run_final_checks(&mut self, mode: Mode) {
        (0..self.nodes.len()).for_each(|node| self.gather_counts(node));
        self.counts.leader_changes = self.checker.leaders().saturating_sub(1);
        self.counts.features = self.checker.features().map(|feature| (feature, 1)).collect();
        if self.checker.violation.is_some() {
            return;
        }
        let unsettled = match mode {
            Mode::Safety => None,
            Mode::Liveness => self.unsettled(),
        };
        self.check_forgetful_disk();
        self.check_taint_has_a_cause();
        let mut checker = std::mem::take(&mut self.checker);
        checker.nothing_is_lost();
        let isr = self.ensemble.state().isr.iter();
        checker.is_on_the_disks(
            isr.filter_map(|member| Some((member.broker, self.disk_of(*member)?))),
        );
        let leader = self
            .serving()
            .and_then(|(incarnation, process)| Some((incarnation, process.machine()?)));
        if let Some((incarnation, queue)) = leader {
            checker.counts_agree(incarnation, queue, mode);
        }
        let machines = self.nodes.iter().filter_map(|node| node.process.as_ref()?.machine());
        machines.for_each(|queue| checker.index_agrees(queue));
        if let Some(what) = unsettled {
            let bound = crate::SETTLE_US / 1_000_000;
            checker.did_not_settle(format!("{bound} s after the last fault {what}"));
        }
        self.checker = checker;
    }

    /// The durable contents of a member's disk, if it still has that store and the data is usable.
    pub(crate) fn disk_of(&self, member: Member) -> Option<&Image> {
        let index = member.broker.0 as usize - 1;
        let node = &self.nodes[index];
        let intact =
            !node.store_failed && node.disk.holds() && self.forgetful_node() != Some(index);
        (intact && node.disk.store() == Some(member.store)).then(|| node.disk.synced())
    }

    /// The leader that the ensemble names, if that broker is serving.
    #[must_use]
    pub fn serving(&self) -> Option<(BrokerIncarnation, &Running)> {
        let leader = self.ensemble.state().leader?;
        let node = self.nodes.iter().find(|node| node.incarnation == Some(leader))?;
        let process = node.process.as_ref()?;
        (process.serves() == Some(self.ensemble.state().epoch)).then_some((leader, process))
    }

    /// The epoch that the ensemble holds.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.ensemble.state().epoch.0
    }
}
