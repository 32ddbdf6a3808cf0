//! A simulator: the machines that ship, in a cluster where chance decides what fails and when. One seed is
//! one history, the same on every machine. Nothing in it waits: seconds of simulated time take milliseconds.
//!
//! What is real: the replication machine, the queue machine, the log; with [`whole`] brokers also the shards and journals around
//! them. What is simulated: disks that stall, fail, and lose what was
//! not synced, connections that delay, freeze and break, an ensemble that loses answers and ends sessions, processes
//! that are killed, stopped and started, clients. A [`witness::Witness`] holds all of it against the promises.
//!
//! *Invariant:* no clock, file, socket or hash order has a say in what happens.

pub mod burials;
mod carrying;
pub mod clients;
pub mod coordinator;
pub mod counts;
pub mod disk;
mod embedded;
mod faults;
mod forcing;
pub mod guards;
pub mod happenings;
mod hosting;
mod keeping;
mod links;
pub mod lives;
pub mod mode;
pub mod network;
pub mod nodes;
mod partition;
pub mod ports;
pub mod process;
pub mod random;
pub mod schedule;
mod serving;
mod stalling;
mod story;
mod streaming;
mod visits;
pub mod whole;
pub mod witness;
pub mod words;
pub mod world;

use counts::Counts;
use mode::Mode;
pub use story::story;
use witness::Violation;
use world::{Shape, World};

/// Simulated time with faults: 15 s, in microseconds. Sessions end after 2 s: long enough for several leaders, and short enough for a
/// thousand histories a minute.
const FAULTS_US: u64 = 15_000_000;

/// Simulated time to come to rest in: 30 s. Sessions end after 2 s, and whatever waits for something waits for that.
pub const SETTLE_US: u64 = 30_000_000;

/// What a history has to have for it to count, at least: requests of clients, faults, and leaderships that changed.
pub const OPERATIONS_MIN: u64 = 200;
pub const FAULTS_MIN: u64 = 5;
pub const LEADER_CHANGES_MIN: u64 = 1;

/// Lines of a story that a failing test prints.
const STORY_LINES: usize = 120;

/// What became of one history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    pub mode: Mode,
    pub shape: Shape,
    pub happened: u64,
    pub epochs: u64,
    pub confirmed: u64,
    pub deliveries: u64,
    pub redeliveries: u64,
    /// Messages that consumers kept when their leader changed.
    pub claims: u64,
    /// Leaders forced by an operator, and confirmed messages that were given up with that.
    pub forced: u64,
    pub lost: u64,
    /// What it exercised.
    pub counts: Counts,
    /// From the end of faults until everything had come to rest, in microseconds.
    pub settled_after_us: Option<u64>,
    /// Every byte on the disks at the end, in one number.
    pub disks: u32,
    pub violation: Option<Violation>,
}

impl Outcome {
    /// Whether too little happened for it to show anything.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.counts.operations < OPERATIONS_MIN
            || self.counts.faults() < FAULTS_MIN
            || self.counts.leader_changes < LEADER_CHANGES_MIN
    }
}

/// Lives through the history of a seed.
#[must_use]
pub fn live_through(seed: u64, mode: Mode) -> Outcome {
    let mut world = World::new(seed, false);
    let settled_after_us = run(&mut world, mode);
    outcome(&world, mode, settled_after_us)
}

fn run(world: &mut World, mode: Mode) -> Option<u64> {
    world.run_until(FAULTS_US);
    let settled = match mode {
        Mode::Safety => None,
        Mode::Liveness => settle(world),
    };
    world.judge(mode);
    settled
}

/// Faults end; answers how long it took until everything had come to rest.
fn settle(world: &mut World) -> Option<u64> {
    if world.witness.violation.is_some() {
        return None;
    }
    world.heal();
    let mut until = FAULTS_US;
    while until < FAULTS_US + SETTLE_US && world.witness.violation.is_none() {
        if world.unsettled().is_none() {
            return Some(until - FAULTS_US);
        }
        until += 100_000;
        world.run_until(until);
    }
    None
}

fn outcome(world: &World, mode: Mode, settled_after_us: Option<u64>) -> Outcome {
    Outcome {
        seed: world.seed,
        mode,
        shape: world.shape,
        happened: world.happened,
        epochs: world.epoch(),
        confirmed: world.witness.confirmed(),
        deliveries: world.witness.deliveries,
        redeliveries: world.witness.redeliveries,
        claims: world.witness.claims,
        forced: world.witness.forced,
        lost: world.witness.lost,
        counts: world.counts.clone(),
        settled_after_us,
        disks: world.disks(),
        violation: world.witness.violation.clone(),
    }
}

/// Lives through a seed's history and panics with its story if a promise was broken.
///
/// # Panics
/// When a promise was broken.
pub fn must_hold(seed: u64, mode: Mode) -> Outcome {
    let outcome = live_through(seed, mode);
    if outcome.violation.is_some() {
        panic!("\n{}", story(seed, mode, STORY_LINES).join("\n"));
    }
    outcome
}
