//! Full sessions: a hub's answers to the topic log's leader. Under an operator's `reject-publish`,
//! no publisher gets a confirm for a message that a session drops at its cap (guarantee G20).
//!
//! The leader asks at the append, so the hub has not read the latest messages. `in_flight.rs` counts
//! those that the leader has decided. The others can fill a session unnoticed, and the admitted ones
//! then exceed its cap by at most that cap again. `check.rs` takes what cannot be decided here.

pub(super) mod check;
mod in_flight;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_topics::{Content, Machine};
use parking_lot::Mutex;

use super::hub::Hub;
use check::Progress;
use in_flight::InFlight;

/// How long the leader's shard waits for the state. The reader yields it after its next record.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// The most deliveries that one decision visits, because the leader's shard waits for it.
const DELIVERIES_PER_DECISION_MAX: usize = 64 * 1024;

/// The most deliveries in flight that a hub counts.
const IN_FLIGHT_MAX: usize = 256 * 1024;

/// What a hub keeps for the refusals of its log.
#[derive(Default)]
pub(super) struct FullSessions {
    in_flight: Mutex<InFlight>,
    is_leader_waiting: AtomicBool,
    progress: Progress,
}

impl FullSessions {
    /// Whether the reader must end its turn, because the leader needs the state.
    pub fn is_leader_waiting(&self) -> bool {
        self.is_leader_waiting.load(Ordering::Relaxed)
    }

    /// Notes that the hub has applied the records below `offset`. The caller holds the state's
    /// lock, so that no decision counts a message twice.
    pub fn advance(&self, offset: u64) {
        self.in_flight.lock().release_below(offset);
        self.progress.advance(offset);
    }

    /// Waits until the hub has applied the records below `offset`.
    pub async fn await_applied(&self, offset: u64) {
        self.progress.await_applied(offset).await;
    }
}

/// See [`bellwether_shard::shard::full_sessions::SessionPort::decide`].
pub(super) fn decide(hub: &Hub, contents: &[Content], first: u64) -> Option<Vec<bool>> {
    if hub.is_outdated() {
        return None;
    }
    let sessions = &hub.full_sessions;
    sessions.is_leader_waiting.store(true, Ordering::Relaxed);
    let machine = hub.machine_within(LOCK_TIMEOUT);
    sessions.is_leader_waiting.store(false, Ordering::Relaxed);
    let machine = machine?;
    if !machine.keeps_admitted() || is_near_shared_limit(hub, &machine) {
        return None;
    }
    let mut rooms = Vec::with_capacity(contents.len());
    let mut deliveries = 0;
    for content in contents {
        let of_message = machine.rooms_for(content);
        deliveries += of_message.len();
        if deliveries > DELIVERIES_PER_DECISION_MAX {
            return None;
        }
        rooms.push(of_message);
    }
    let mut in_flight = sessions.in_flight.lock();
    // A new leader reuses the offsets of records that were never committed.
    in_flight.release_from(first);
    if in_flight.deliveries() + deliveries > IN_FLIGHT_MAX {
        return None;
    }
    let messages = contents.iter().zip(rooms).zip(first..);
    let is_refused =
        messages.map(|((content, rooms), offset)| !in_flight.add(offset, content.bytes(), rooms));
    Some(is_refused.collect())
}

/// Whether a session could miss a message although it is below its own cap.
fn is_near_shared_limit(hub: &Hub, machine: &Machine) -> bool {
    let totals = machine.shared_totals(&hub.account.sharing());
    let is_near = |used: u64, limit: u64| used > limit / 4 * 3;
    is_near(totals.bytes, totals.bytes_max) || is_near(totals.disk_bytes, totals.disk_bytes_max)
}
