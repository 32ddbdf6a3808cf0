//! The limits of a topic log's state. They are part of that state, so all nodes drop the same
//! messages.

use std::ops::{AddAssign, Index, SubAssign};

use serde::{Deserialize, Serialize};

const MIB: u64 = 1024 * 1024;

/// The most subscriptions of one session.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;

/// The limits that an operator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The most messages that wait for one session.
    pub session_messages: u64,
    /// Their most bytes. The last message may exceed it.
    pub session_bytes: u64,
    /// The most memory of the state.
    pub state_bytes: u64,
}

impl Limits {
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

/// The two things that the state can run out of.
#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Memory,
    Disk,
}

/// Bytes of each resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub memory: u64,
    pub disk: u64,
}

impl Resource {
    pub const ALL: [Resource; 2] = [Resource::Memory, Resource::Disk];
}

impl Size {
    pub fn of_memory(memory: u64) -> Size {
        Size { memory, disk: 0 }
    }

    pub fn saturating_sub(self, other: Size) -> Size {
        Size {
            memory: self.memory.saturating_sub(other.memory),
            disk: self.disk.saturating_sub(other.disk),
        }
    }
}

impl Index<Resource> for Size {
    type Output = u64;

    fn index(&self, resource: Resource) -> &u64 {
        match resource {
            Resource::Memory => &self.memory,
            Resource::Disk => &self.disk,
        }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.memory += other.memory;
        self.disk += other.disk;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Size) {
        self.memory -= other.memory;
        self.disk -= other.disk;
    }
}
