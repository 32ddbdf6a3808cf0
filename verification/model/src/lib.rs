//! A model of the replication protocol, small enough for a checker to visit every reachable state.
//!
//! [`protocol`] is the protocol itself; read it beside the replication crate's docs. [`world`]
//! defines the state, and [`guarantees`] what must hold in every state. [`liveness`] checks that a
//! leader emerges when faults end, and [`partitions`] when links stay broken. [`searches`] lists
//! the bounds. [`mutants`] removes guards one at a time to show that each property can fail.
//! [`checked`] passes all of this to the checker. `damage` lets one disk lose synced data, and
//! `verification` has the rules that make the queue survive it.
//!
//! # What the abstraction may hide
//!
//! - The model is not the production code. Only the simulator can find where the code deviates.
//! - A report arrives instantly, and is counted later or never. Receiving a report only enables
//!   more steps, so late and lost reports appear as late or missing confirms. The same applies to
//!   what a leader streams and a follower appends.
//! - Log reconciliation, with all its rounds, is one step. Responses to older requests are not
//!   modelled.
//! - A request with an old version is never sent, and one that becomes outdated disappears. The
//!   coordinator would refuse both.
//! - A crash loses all unsynced data or none. A partial loss equals a follower that had appended
//!   less.
//! - A leader tracks one store per broker. A report from another disk replaces the previous report.
//! - With coarse steps, a follower never holds unsynced data, and a leader confirms at once. The
//!   "small steps" search does not use them.
//! - A lease grant expires for both sides at the same moment. Clock drift and grants that cover
//!   many queues are not modelled.
//! - A damaged log can revert only to the tail that it truncated last, and keeps its store id.
//! - A candidate knows at once which members have new disks.
//! - Also not modelled: snapshots, logs that are known to be corrupt, failed stores that stay
//!   mounted, replica reassignment, unclean elections, restored ensembles, producer retries,
//!   consumers and what they hold. A new queue with a deleted queue's name is a different queue,
//!   whose logs have another id.

pub mod checked;
mod damage;
pub mod guarantees;
pub mod liveness;
pub mod log;
pub mod mutants;
pub mod partitions;
pub mod protocol;
pub mod rules;
pub mod searches;
mod symmetry;
pub mod trace;
mod verification;
pub mod world;
