//! Deletion histories: tombstones under the production rules, while brokers and disks come and go.
//!
//! They check guarantee G8. A disk that holds a deleted queue must always find its tombstone,
//! because otherwise a deleted queue looks the same as one that a restored ensemble has lost. Only
//! deleted queues may be dropped.
//!
//! Production code (`bellwether_coordinator::tombstone`) decides which stores a tombstone lists,
//! and when they are acknowledged or given up. The rest is simulated: delayed ensemble writes,
//! delayed metadata updates, and disks that are swapped, restored, wiped or lose unsynced data.

mod checker;
mod disks;
mod ensemble;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bellwether_coordinator::tombstone::ReplacedStores;
use bellwether_protocol::ids::{BrokerId, QueueId, StoreId};
use uuid::Uuid;

use crate::checker::Violation;
use crate::random::Random;
use checker::InvariantChecker;
use disks::{Broker, Disk};
use ensemble::{Ensemble, Sent};

/// Steps per history.
const STEPS: u32 = 1_500;
/// Fault-free rounds within which the last tombstone must be removed.
const RECOVERY_ROUNDS: u32 = 60;
/// Maximum number of disks per broker, including the mounted one.
const DISKS_MAX: usize = 4;

/// The outcome of one deletion history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionOutcome {
    pub seed: u64,
    /// Counts of queues deleted, disks swapped or restored, disks lost and brokers retired.
    pub deleted: u64,
    pub swapped: u64,
    pub wiped: u64,
    pub retired: u64,
    /// Replicas on disks that tombstones had stopped waiting for. A broker keeps and reports these.
    pub orphans: u64,
    pub violation: Option<Violation>,
}

/// Metadata that a broker has read but not yet applied.
struct Metadata {
    /// The queues assigned to this broker.
    mine: BTreeSet<QueueId>,
    /// All existing queues.
    existing: BTreeSet<QueueId>,
    deleted: BTreeSet<QueueId>,
}

/// The in-memory state of a running broker.
#[derive(Default)]
struct Process {
    metadata: VecDeque<Metadata>,
    known_deleted: BTreeSet<QueueId>,
}

struct World {
    random: Random,
    began: Instant,
    now: Duration,
    ensemble: Ensemble,
    brokers: Vec<Broker>,
    processes: BTreeMap<BrokerId, Process>,
    sent: Vec<Sent>,
    replaced: ReplacedStores,
    next: u128,
    checker: InvariantChecker,
    outcome: DeletionOutcome,
    trace: Vec<String>,
}

/// Runs the deletion history of `seed`.
#[must_use]
pub fn run_deletions(seed: u64) -> DeletionOutcome {
    simulate(seed).outcome
}

/// Runs the deletion history of `seed` and asserts that every guarantee holds.
///
/// # Panics
/// With the trace, if a guarantee is violated.
pub fn run_deletions_and_check(seed: u64) -> DeletionOutcome {
    let world = simulate(seed);
    if let Some(violation) = &world.outcome.violation {
        let from = world.trace.len().saturating_sub(300);
        let trace = world.trace[from..].join("\n");
        panic!(
            "{trace}\nseed {seed}: guarantee {} was violated: {}",
            violation.guarantee, violation.what
        );
    }
    world.outcome
}

fn simulate(seed: u64) -> World {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step();
        if world.is_violated() {
            return world;
        }
    }
    world.recover();
    world.outcome.orphans = world.checker.orphans();
    world
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let count = random.between(2, 4) as u32;
        let brokers: Vec<Broker> = (1..=count)
            .map(|id| Broker {
                id: BrokerId(id),
                disks: vec![Disk::new(StoreId(Uuid::from_u128(id.into())))],
                runs: false,
            })
            .collect();
        World {
            random,
            began: Instant::now(),
            now: Duration::ZERO,
            ensemble: Ensemble::default(),
            brokers,
            processes: BTreeMap::new(),
            sent: Vec::new(),
            replaced: ReplacedStores::default(),
            next: 100,
            checker: InvariantChecker::default(),
            outcome: DeletionOutcome { seed, ..DeletionOutcome::default() },
            trace: Vec::new(),
        }
    }

    fn is_violated(&mut self) -> bool {
        self.outcome.violation = self.checker.violation();
        self.outcome.violation.is_some()
    }

    /// Ends the faults and mounts each surviving disk long enough to remove all deleted queues.
    fn recover(&mut self) {
        self.log_step("faults are over".to_owned());
        for at in 0..self.brokers.len() {
            self.ensemble.retired.remove(&self.brokers[at].id);
        }
        for turn in 0..DISKS_MAX {
            for at in 0..self.brokers.len() {
                self.stop(at, false);
                if turn > 0 && self.brokers[at].disks.len() > 1 {
                    self.brokers[at].disks.rotate_left(1);
                }
                self.start(at);
            }
            for _ in 0..RECOVERY_ROUNDS {
                self.now += Duration::from_secs(30);
                (0..self.brokers.len()).for_each(|at| self.run_broker(at));
                self.run_controller();
                while let Some(sent) = self.sent.pop() {
                    self.arrives(sent);
                }
                if self.is_violated() {
                    return;
                }
            }
        }
        self.checker.check_recovered(&self.ensemble, &self.brokers);
        self.is_violated();
    }

    fn log_step(&mut self, line: String) {
        self.trace.push(format!("{:>6}  {line}", self.now.as_secs()));
    }
}
