//! Cluster metadata and coordination: the interface to ZooKeeper, the documents stored there, and
//! the pure rules for leader election and replica placement. This is the only crate that uses the
//! ZooKeeper client.

pub mod balance;
pub mod coordinator;
pub mod election;
pub mod embedded;
pub mod paths;
pub mod placement;
pub mod racks;
pub mod reassignment;
pub mod rebuild;
pub mod records;
pub mod recovery;
mod session;
pub mod state_loss;
pub mod stuck;
pub mod tombstone;
pub mod users;
pub mod zookeeper;

pub use coordinator::WRITE_BYTES_MAX;
