//! A broker's standing: what it does once its coordinator session has ended.
//!
//! | From | To | When |
//! |---|---|---|
//! | Serving | Resyncing | It learns during a hold that its session has ended |
//! | Serving | Left behind | A peer tells it so without a hold |
//! | Resyncing | Serving | It has read the tree, and then caught up |
//! | Resyncing | Left behind | The coordinator does not answer, or [`RESYNC_MAX`] has passed |
//! | Left behind | Serving | It has read the tree, or no serving peer answers |

use std::time::{Duration, Instant};

use super::{HOLD_MAX, Observation, SessionState, TICK};

/// The longest that a broker resyncs. A large or distant tree takes seconds to read, and the only
/// alternative is to close the connections, with the publishes that wait in them.
pub const RESYNC_MAX: Duration = Duration::from_secs(30);

/// A broker that is left behind returns once no serving peer has answered for this long.
pub(super) const RETURN_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Serving,
    /// It keeps its clients and holds their publishes, while it registers and reads the tree.
    Resyncing {
        began: Instant,
        /// When it was last in contact with the coordinator.
        contact_at: Instant,
    },
    /// It sends its clients away.
    LeftBehind {
        /// When a serving peer last answered.
        answered_at: Instant,
    },
}

impl Standing {
    pub fn resyncing(now: Instant) -> Standing {
        Standing::Resyncing { began: now, contact_at: now }
    }

    /// A serving peer has answered. `is_expelled` means that this broker's session has ended.
    pub fn on_report(&mut self, now: Instant, is_expelled: bool, is_holding: bool) {
        *self = match *self {
            // The peers answer a broker that wakes sooner than it can open a session.
            Standing::Serving if is_expelled && is_holding => Standing::resyncing(now),
            Standing::Serving if is_expelled => Standing::LeftBehind { answered_at: now },
            Standing::LeftBehind { .. } => Standing::LeftBehind { answered_at: now },
            Standing::Serving | Standing::Resyncing { .. } => *self,
        };
    }

    pub fn tick(&mut self, now: Instant, seen: &Observation, has_stalled: bool) {
        let is_current = seen.session == SessionState::Current;
        *self = match *self {
            Standing::Serving => Standing::Serving,
            Standing::Resyncing { .. } if has_stalled => Standing::resyncing(now),
            Standing::Resyncing { began, contact_at } => {
                let is_connected = seen.session != SessionState::Disconnected;
                let has_contact = is_connected || seen.has_coordinator_answered;
                let contact_at = if has_contact { now } else { contact_at };
                let has_failed = now >= contact_at + HOLD_MAX - TICK || now >= began + RESYNC_MAX;
                match (has_failed, is_current) {
                    (false, _) => Standing::Resyncing { began, contact_at },
                    (true, false) => Standing::LeftBehind { answered_at: now },
                    (true, true) => Standing::Serving,
                }
            }
            Standing::LeftBehind { .. } if is_current => Standing::Serving,
            Standing::LeftBehind { .. } if has_stalled => Standing::LeftBehind { answered_at: now },
            Standing::LeftBehind { answered_at } if now >= answered_at + RETURN_AFTER => {
                Standing::Serving
            }
            Standing::LeftBehind { .. } => *self,
        };
    }
}
