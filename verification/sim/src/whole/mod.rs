//! Whole brokers: the shards that ship, with their journals, in the same world with the same faults and the same witness. Of a
//! broker nothing is left to a stand-in but the sockets: the composition of machines, logs, streams, deliveries and snapshots is
//! `bellwether_broker::shard`, and what is on the disk are the segments that `bellwether_journal` writes.
//!
//! What is simulated: the disk (with writes that are torn, and syncs that stall or fail), the connections between brokers, the
//! ensemble with the catalog that reads it, and the clients' connections.
//!
//! Differences from a plain broker:
//!
//! - The mailbox and background I/O are delayed and reordered. Reads take up to 3 s in every third
//!   history.
//! - After a power loss, any unsynced sectors survive, not only a prefix, and file names may revert
//!   to their last sync.
//! - On a full disk, appends use up the reserve and then wait. A process always starts with free
//!   space.
//! - A bit flip makes a read report corruption, so the first read finds it, not the startup.
//!
//! After a restart, the broker must still hold every batch that its journal reported durable. The
//! final check relies on those reports and does not reread the disks.

mod clients;
mod facts;
mod journal;
mod links;
mod ports;
mod process;
mod requeue_order;
mod shadow;
mod snapshots;

pub use journal::Store;
pub use process::Whole;

use crate::mode::Mode;
use crate::world::World;
use crate::{Outcome, STORY_LINES};

/// Lives through the history of a seed with whole brokers.
#[must_use]
pub fn live_through(seed: u64, mode: Mode) -> Outcome {
    let _named = Named(seed, mode);
    let mut world = world_of(seed, false);
    let settled_after_us = crate::run(&mut world, mode);
    crate::outcome(&world, mode, settled_after_us)
}

/// The story of a seed with whole brokers, of `lines_max` steps at most.
#[must_use]
pub fn story(seed: u64, mode: Mode, lines_max: usize) -> Vec<String> {
    crate::story::told(world_of(seed, true), mode, lines_max)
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

fn world_of(seed: u64, keep_story: bool) -> World {
    let mut world = World::new(seed, keep_story);
    world.whole = true;
    world
}

/// Says which history it was when what ships panics in it.
struct Named(u64, Mode);

impl Drop for Named {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "this was in the history of: sim-soak --whole --seed {} --mode {}",
                self.0, self.1
            );
        }
    }
}
