//! The limits of a topic log's state. They are part of that state, so all nodes drop the same
//! messages.

use serde::{Deserialize, Serialize};

const MIB: u64 = 1024 * 1024;

/// The most subscriptions of one session.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;

/// A backlog counts as large from this size on.
pub(crate) const LARGE_BACKLOG_BYTES: u64 = MIB;

/// The limits that an operator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The most messages that wait for one session.
    pub session_messages: u64,
    /// Their most bytes. The last message may exceed it.
    pub session_bytes: u64,
    /// The most memory of all sessions, waiting messages and retained messages.
    pub state_bytes: u64,
}

/// What asks for memory, with the eighths of [`Limits::state_bytes`] at which it is refused.
/// Abandoned sessions therefore cannot lock out the clients that work.
#[derive(Clone, Copy)]
pub(crate) enum Claim {
    /// A large backlog of a disconnected session.
    Low = 5,
    /// A retained message whose publisher can still be refused.
    Medium = 6,
    /// Any other large or disconnected backlog, an accepted retained message, or a published will.
    High = 7,
    /// A session, a subscription, or a small backlog of a connected session.
    Essential = 8,
}

impl Limits {
    pub(crate) fn of(&self, claim: Claim) -> u64 {
        self.state_bytes / 8 * claim as u64
    }

    pub(crate) fn is_session_full(&self, messages: usize, bytes: u64) -> bool {
        messages as u64 >= self.session_messages || bytes >= self.session_bytes
    }
}

impl Default for Limits {
    /// The limits of a new log. Nodes replay with them, so they never change.
    fn default() -> Limits {
        Limits { session_messages: 100_000, session_bytes: 64 * MIB, state_bytes: 256 * MIB }
    }
}
