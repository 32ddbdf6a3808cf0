//! Replica hosting in a plain broker: creates the replica when the queue's state assigns one, and
//! removes it when the state machine says so.

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{Member, StoreId};
use bellwether_queue::Queue;
use bellwether_replication::{Event, LogState, Membership, Replica};

use crate::disk::{Disk, Image, Write};
use crate::process::{Process, STORE_FAILED};

/// No broker is ever retired. Most count as live, so that a short `replace-after` applies.
pub(crate) const MEMBERSHIP: Membership =
    Membership { retired: Vec::new(), is_majority_live: true, is_standalone: false };

impl Process {
    /// Creates the state machine for a log that an earlier process may have held.
    pub(crate) fn open_replica(&mut self, log: LogState) {
        let replica = Replica::new(self.identity.clone(), self.timing, log);
        self.replica = if self.trusts_logs { replica } else { replica.unverified() };
        self.replica.set_membership(&MEMBERSHIP);
        self.replica.set_rack_floor(self.racks.as_ref());
    }

    /// Whether this broker hosts a replica of the queue.
    pub fn hosts(&self) -> bool {
        self.hosts
    }

    /// Whether the state lists this broker as a replica, or its store as an ISR member. The initial
    /// ISR members have empty logs.
    pub(crate) fn is_asked_to_host(&self, disk: &Disk, state: &QueueState) -> bool {
        let broker = self.identity.member.broker;
        let is_here = |member: &Member| Some(member.store) == disk.coming_store();
        state.replicas.contains(&broker)
            || state.isr.iter().any(|member| member.broker == broker && is_here(member))
    }

    /// Creates an empty replica.
    pub(crate) fn create_replica(&mut self, disk: &mut Disk) {
        self.hosts = true;
        if let Some(store) = disk.coming_store() {
            self.identity.member.store = store;
        }
        self.machine = Queue::new();
        self.log = Image::default();
        self.open_replica(LogState::default());
        self.step(disk, Event::Connected(self.connected));
        self.step(disk, Event::Incarnation(self.incarnation));
        if self.store_failed {
            self.step(disk, Event::StoreFailed { why: STORE_FAILED.to_owned() });
        }
    }

    /// Removes the replica.
    pub(crate) fn remove_replica(&mut self, disk: &mut Disk) {
        self.next_store += 1;
        let store = StoreId(uuid::Uuid::from_u128(self.next_store));
        self.write(disk, Write::Drop(store));
        self.hosts = false;
        self.installing = false;
        self.fetch += 1;
        self.stop_leading();
    }
}
