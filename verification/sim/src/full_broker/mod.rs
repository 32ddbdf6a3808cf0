//! Full-broker simulation (`sim-soak --whole`): the production shards and journals, under the same
//! faults and invariant checker as plain brokers. `bellwether_shard::shard` runs the state
//! machines, logs, streams, deliveries and snapshots, and `bellwether_journal` writes the segments.
//!
//! The disk (with torn writes, and syncs that stall or fail), the peer and client connections, the
//! ensemble and the catalog are simulated.
//!
//! Differences from a plain broker:
//!
//! - The mailbox and background I/O are delayed and reordered. Reads take up to 3 s in every third
//!   history.
//! - After a power loss, any unsynced sectors survive, not only a prefix, and file names may revert
//!   to their last sync.
//! - On a full disk, appends use up the reserve and then wait. A process starts with free space,
//!   unless its disk is full for good: see [`crate::large_logs`].
//! - Some histories use scheduled messages and groups, or a stream: see [`crate::workload`].
//! - Some histories have wrong wall clocks: see [`crate::wall_clocks`].
//! - Some histories deduplicate by message id: see [`crate::resends`].
//! - A bit flip makes a read report corruption, so the first read finds it, not the startup.
//!
//! After a restart, the broker must still hold every batch that its journal reported durable. The
//! final check relies on those reports and does not reread the disks.

mod clients;
mod facts;
mod journal;
mod links;
mod ports;
mod probes;
mod process;
mod requeue_order;
mod set_aside;
mod shadow;
mod snapshot_arrival;
mod snapshots;

pub use journal::Store;
pub use process::FullBroker;

use crate::mode::Mode;
use crate::workload::Workload;
use crate::world::World;
use crate::{Outcome, TRACE_LINES};

/// Runs the history of `seed` with full brokers.
#[must_use]
pub fn run_history(seed: u64, mode: Mode) -> Outcome {
    let _named = ReplayHint(seed, mode);
    let mut world = world_of(seed, false);
    let settled_after_us = crate::run(&mut world, mode);
    crate::outcome(&world, mode, settled_after_us)
}

/// The trace of `seed` with full brokers, with at most `lines_max` steps.
#[must_use]
pub fn trace(seed: u64, mode: Mode, lines_max: usize) -> Vec<String> {
    crate::trace::run_and_trace(world_of(seed, true), mode, lines_max)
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

fn world_of(seed: u64, keep_trace: bool) -> World {
    let mut world = World::new(seed, keep_trace);
    world.full_broker = true;
    world.numbers.workload = Workload::of(seed);
    world.numbers.some_expire |= world.numbers.workload.some_expire;
    world.checker.groups.is_grouped = world.numbers.workload.has_groups();
    if world.numbers.workload.is_stream {
        world.use_stream();
    }
    if world.numbers.workload.has_resends {
        world.use_resends();
    }
    if crate::wall_clocks::is_used(seed) {
        world.use_wall_clocks();
    }
    world
}

/// Prints the seed and mode if production code panics during the history.
struct ReplayHint(u64, Mode);

impl Drop for ReplayHint {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("replay with: sim-soak --whole --seed {} --mode {}", self.0, self.1);
        }
    }
}
