//! Rounds of eviction. Choosing the victims visits every session, so each round frees more than it
//! must, and a round that runs out of victims is followed by a pause.

use serde::{Deserialize, Serialize};

use crate::Machine;
use crate::limits::Resource;

/// A round frees one further part in this many of the limit.
const ROUND_DIVISOR: u64 = 128;

/// The shortest pause, and the entries and subscriptions whose visit adds a millisecond to it.
const PAUSE_MS: u64 = 100;
const VISITS_PER_MS: u64 = 1_000;

/// What needs the space that a trim frees.
#[derive(Clone, Copy)]
pub(crate) enum TrimFor {
    Anything,
    /// A connected session that is far behind. Offline backlogs keep `spared` bytes.
    LaggingSession {
        spared: u64,
    },
}

/// The log times at which the pauses end. Trims for lagging sessions run out of victims first, so
/// they have their own pause. This is a stored format.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Pauses {
    trims_until_ms: u64,
    lagging_trims_until_ms: u64,
    pub(super) sessions_until_ms: u64,
}

impl Pauses {
    pub(super) fn trim_from_ms(&self, purpose: TrimFor) -> u64 {
        match purpose {
            TrimFor::Anything => self.trims_until_ms,
            TrimFor::LaggingSession { .. } => self.lagging_trims_until_ms,
        }
    }

    pub(super) fn pause_trims(&mut self, purpose: TrimFor, until_ms: u64) {
        match purpose {
            TrimFor::Anything => self.trims_until_ms = until_ms,
            TrimFor::LaggingSession { .. } => self.lagging_trims_until_ms = until_ms,
        }
    }
}

impl Machine {
    /// What a round frees beyond the need.
    pub(super) fn round_bytes(&self, resource: Resource) -> u64 {
        self.limit(resource) / ROUND_DIVISOR
    }

    pub(super) fn pause_end_ms(&self) -> u64 {
        let visits = self.index.entries + self.index.subscriptions;
        self.state.now_ms + PAUSE_MS + visits / VISITS_PER_MS
    }
}
