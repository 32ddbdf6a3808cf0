//! Rebuilding the coordinator's tree from the brokers, after it was lost or rolled back.
//!
//! 1. Every broker keeps a [`copy`] of the tree on its disk. Its writes advance the counters of the
//!    tree's [`generation`], which order the copies and reveal a rollback.
//! 2. A broker that finds the tree empty or outdated ([`verdict`]) does not register. On request it
//!    uploads a [`report`]: its copy and the positions of its logs.
//! 3. The operator's command makes a [`plan`] from the reports, fences the brokers, and
//!    [`install`]s the next generation.
//!
//! A broker that has run on another copy of the tree finds that out from the tree's [`history`]. It
//! waits alone until the operator lets it [`rejoin`].
//!
//! *Invariant:* no broker registers in a tree that is marked as outdated or is partly written.

pub mod copy;
pub mod generation;
pub mod history;
pub mod install;
mod leaders;
pub mod listing;
mod merge;
pub mod plan;
pub mod rejoin;
mod replica;
pub mod report;
pub mod superseded;
#[cfg(test)]
mod tests;
pub mod verdict;

use bellwether_protocol::ids::{BrokerId, ClusterId};

use crate::coordinator::{ReadError, WriteError};
use crate::records::RecordError;

/// How often a command checks whether the brokers have answered.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

/// Why a step of a rebuild failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebuildError {
    #[error(
        "this tree is current: no broker has found it empty or outdated. A stray broker needs \
         `bellwether cluster rejoin` instead"
    )]
    Current,
    #[error("broker {0} is not waiting here: check its id and the chroot, and start it first")]
    NotWaiting(BrokerId),
    #[error("broker {0} is not stray: its log says why it waits")]
    NotStray(BrokerId),
    #[error("no broker is waiting here: check the chroot, and start the brokers first")]
    NobodyWaits,
    #[error("clusters {0} and {1} both use this chroot: give each cluster its own")]
    OtherCluster(ClusterId, ClusterId),
    #[error(
        "another cluster with the same id uses this chroot: stop its brokers, and start the others \
         with an empty chroot"
    )]
    OtherLineage,
    #[error("broker {0} is still registered: stop it, or wait until its session has expired")]
    StillLive(BrokerId),
    #[error("broker {0} has not answered: read its log")]
    Silent(BrokerId),
    #[error("no waiting broker has a copy of the metadata: restore ZooKeeper's latest state")]
    NoCopy,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

fn to_json(value: &impl serde::Serialize) -> bytes::Bytes {
    serde_json::to_vec(value).expect("numbers, ids and lists are always valid JSON").into()
}

fn from_json<T: serde::de::DeserializeOwned>(
    what: &'static str,
    bytes: &[u8],
) -> Result<T, RecordError> {
    serde_json::from_slice(bytes).map_err(|error| RecordError { what, reason: error.to_string() })
}
