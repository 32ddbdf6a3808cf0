//! Backpressure while the broker is short of memory. Senders lose their credit, and the connection
//! is still read, so that its receivers can go on.

use std::collections::BTreeSet;

use bellwether_amqp10::Transfer;

use super::context::Slot;
use bellwether_frontends_common::{AtLimit, Connection};

/// The messages that a blocked connection may still publish, because they crossed the withdrawal of
/// their credit. The next one stops the reading.
const GRACE_BYTES: u64 = 128 * 1024;

#[derive(Default)]
pub(super) struct Alarm {
    /// The links that get credit again when the connection may publish.
    withheld: BTreeSet<Slot>,
    /// The bytes published since the connection was blocked.
    excess_bytes: u64,
}

impl Alarm {
    /// Whether a message may begin. If not, the connection is woken when it may.
    pub fn admits(
        &self,
        first: &Transfer,
        is_link_settled: bool,
        connection: &mut Connection,
    ) -> bool {
        let is_settled = is_link_settled || first.settled == Some(true);
        connection.set_at_limit(if is_settled { AtLimit::Wait } else { AtLimit::Refuse });
        let has_grace =
            is_short_of_memory(connection) && !first.more && self.excess_bytes < GRACE_BYTES;
        connection.may_publish() || has_grace && !connection.waits_for_room_or_routes()
    }

    pub fn count_publish(&mut self, bytes: u64, connection: &Connection) {
        self.excess_bytes = if connection.is_blocked() { self.excess_bytes + bytes } else { 0 };
    }

    pub fn withholds_credit(&mut self, slot: Slot, connection: &mut Connection) -> bool {
        let withholds = is_short_of_memory(connection) && !connection.may_publish();
        if withholds {
            self.withheld.insert(slot);
        }
        withholds
    }

    /// The links whose credit is no longer withheld.
    pub fn take_released(&mut self, connection: &Connection) -> BTreeSet<Slot> {
        if connection.is_blocked() { BTreeSet::new() } else { std::mem::take(&mut self.withheld) }
    }
}

fn is_short_of_memory(connection: &Connection) -> bool {
    connection.client.admission.has_memory_alarm()
}
