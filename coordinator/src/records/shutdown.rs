//! The record of an orderly shutdown: where the last leader's confirms ended (G25).

use bellwether_protocol::ids::{Epoch, Offset};
use serde::{Deserialize, Serialize};

use super::{LogPoint, QueueState, UnknownFields};

/// The final offset of a leader that stopped without a successor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shutdown {
    /// The epoch that it led.
    pub epoch: Epoch,
    /// Nothing beyond this point was confirmed. Its epoch is older if the leader committed nothing.
    pub last: LogPoint,
    pub unknown: UnknownFields,
}

impl QueueState {
    /// The record of an orderly shutdown, if nobody has led or salvaged the queue since. A broker of
    /// release 0.1.4 preserves the record through its elections, so its presence proves nothing.
    #[must_use]
    pub fn shutdown(&self) -> Option<&Shutdown> {
        let shutdown = self.history.shutdown.as_ref()?;
        let is_salvaged = self.history.forced_epoch() > self.epoch;
        (shutdown.epoch == self.epoch && !is_salvaged).then_some(shutdown)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ShutdownJson {
    epoch: u64,
    last_epoch: u64,
    end: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl From<&Shutdown> for ShutdownJson {
    fn from(shutdown: &Shutdown) -> ShutdownJson {
        let (last_epoch, end) = shutdown.last;
        ShutdownJson {
            epoch: shutdown.epoch.0,
            last_epoch: last_epoch.0,
            end: end.0,
            unknown: shutdown.unknown.clone(),
        }
    }
}

impl From<ShutdownJson> for Shutdown {
    fn from(json: ShutdownJson) -> Shutdown {
        let last = (Epoch(json.last_epoch), Offset(json.end));
        Shutdown { epoch: Epoch(json.epoch), last, unknown: json.unknown }
    }
}
