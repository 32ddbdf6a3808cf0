//! A deterministic simulator that runs the production state machines in a cluster with random
//! faults. One seed produces one history, the same on every machine. Nothing sleeps, so seconds of
//! simulated time take milliseconds.
//!
//! The replication state machine, the queue state machine and the log format are production code.
//! In [`full_broker`] histories, so are the shards and journals. The rest is simulated: disks that
//! stall, fail and lose unsynced data; connections that delay, freeze and break; an ensemble that
//! loses responses and expires sessions; processes that are killed, paused and restarted; and
//! clients. The [`checker::InvariantChecker`] verifies the guarantees throughout.
//!
//! *Invariant:* no real clock, file, socket or hash order influences a history.

pub mod checker;
mod client_connections;
pub mod client_protocol;
pub mod clients;
pub mod clock_rule;
pub mod coordinator;
pub mod counts;
pub mod degraded;
pub mod deletion;
pub mod disk;
mod dispatch;
mod embedded;
pub mod events;
mod faults;
mod forgetful_disk;
pub mod freshness;
pub mod full_broker;
pub mod group_rule;
pub mod guards;
mod hosting;
pub mod large_logs;
mod links;
mod log_maintenance;
pub mod minority;
pub mod mode;
pub mod network;
pub mod nodes;
mod operator;
pub mod outage;
mod partition;
pub mod pipeline;
pub mod ports;
pub mod process;
pub mod random;
pub mod reader;
pub mod recovery_rule;
pub mod resends;
pub mod running;
pub mod schedule;
pub mod schedule_rule;
mod serving;
pub mod set_aside_rule;
pub mod sites;
mod stall_reports;
mod stalling;
pub mod stream_rule;
mod streaming;
pub mod takeover_rule;
pub mod topics;
mod trace;
mod unclean_election;
pub mod wall_clocks;
pub mod workload;
pub mod world;

use checker::Violation;
use counts::Counts;
use mode::Mode;
pub use trace::trace;
use world::{Shape, World};

/// Simulated time with faults, in microseconds. With a 2 s session timeout, 15 s is long enough for
/// several leaders, and short enough for a thousand histories a minute.
const FAULTS_US: u64 = 15_000_000;

/// Simulated time allowed for recovery, in microseconds. The slowest recovery steps wait for the 2
/// s session timeout.
pub const SETTLE_US: u64 = 30_000_000;

/// The minimum client requests, faults and leader changes of a meaningful history.
pub const OPERATIONS_MIN: u64 = 200;
pub const FAULTS_MIN: u64 = 5;
pub const LEADER_CHANGES_MIN: u64 = 1;

/// Trace lines that a failing test prints.
const TRACE_LINES: usize = 120;

/// The outcome of one history.
///
/// `sim-soak` computes its digest from the `Debug` form, so renaming a field or variant of this
/// type, or of any type in it, changes the digest.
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
    /// The number of unclean elections. `lost` counts the confirmed messages that they lost.
    pub forced: u64,
    pub lost: u64,
    /// The guards and faults that the history exercised.
    pub counts: Counts,
    /// The time from the last fault to full recovery, in microseconds.
    pub settled_after_us: Option<u64>,
    /// A checksum of all disks at the end.
    pub disks: u32,
    pub violation: Option<Violation>,
}

impl Outcome {
    /// Whether the history had too few requests, faults or leader changes to be meaningful.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.counts.operations < OPERATIONS_MIN
            || self.counts.faults() < FAULTS_MIN
            || self.counts.leader_changes < LEADER_CHANGES_MIN
    }
}

/// Runs the history of `seed` with plain brokers.
#[must_use]
pub fn run_history(seed: u64, mode: Mode) -> Outcome {
    let mut world = World::new(seed, false);
    let settled_after_us = run(&mut world, mode);
    outcome(&world, mode, settled_after_us)
}

/// Like [`run_history`], but restarted brokers trust their logs, as before release 0.1.4. It shows
/// that the simulator finds the loss that verification prevents.
#[must_use]
pub fn run_history_trusting_logs(seed: u64, mode: Mode) -> Outcome {
    let mut world = World::new(seed, false);
    world.trusts_logs = true;
    let settled_after_us = run(&mut world, mode);
    outcome(&world, mode, settled_after_us)
}

fn run(world: &mut World, mode: Mode) -> Option<u64> {
    if outage::is_used(world.seed) {
        world.run_outage();
        // The reverted disks can be checked only once they have caught up.
        let settled = settle(world, world.schedule.now_us());
        world.check_loss_is_reported();
        world.run_final_checks(Mode::Liveness);
        return settled;
    }
    world.run_until(FAULTS_US);
    let settled = match mode {
        Mode::Safety => None,
        Mode::Liveness => settle(world, FAULTS_US),
    };
    world.run_final_checks(mode);
    settled
}

/// Ends the faults and returns how long the cluster took to recover.
fn settle(world: &mut World, from_us: u64) -> Option<u64> {
    if world.checker.violation.is_some() {
        return None;
    }
    world.heal();
    let mut until = from_us;
    while until < from_us + SETTLE_US && world.checker.violation.is_none() {
        if world.unsettled().is_none() {
            return Some(until - from_us);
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
        confirmed: world.checker.confirmed(),
        deliveries: world.checker.deliveries,
        redeliveries: world.checker.redeliveries,
        claims: world.checker.claims,
        forced: world.checker.forced,
        lost: world.checker.lost,
        counts: world.counts.clone(),
        settled_after_us,
        disks: world.disks(),
        violation: world.checker.violation.clone(),
    }
}

/// Runs the history of `seed` and asserts that every guarantee holds.
///
/// # Panics
/// With the trace, if a guarantee is violated.
pub fn run_and_check(seed: u64, mode: Mode) -> Outcome {
    let outcome = run_history(seed, mode);
    if outcome.violation.is_some() {
        panic!("\n{}", trace(seed, mode, TRACE_LINES).join("\n"));
    }
    outcome
}
