//! Space: how much memory and disk the state takes, and what an addition would cost.

use super::Machine;
use crate::limits::{Resource, Size};
use crate::session::ENTRY_BYTES;
use crate::store::Summary;
use crate::{Message, Published};

impl Machine {
    /// The memory that the tables of waiting messages have allocated. It differs between nodes, and
    /// takes a visit of every session.
    #[must_use]
    pub fn allocated_backlog_bytes(&self) -> u64 {
        let of_entries = self.state.sessions.values().map(|it| it.backlog.entries.memory());
        of_entries.sum::<u64>() + self.state.store.table().memory()
    }

    /// The memory that the state would take unpacked. Writing a snapshot takes time in proportion.
    #[must_use]
    pub fn unpacked_bytes(&self) -> u64 {
        let store = &self.state.store;
        let of_messages = store.size().memory + store.expendable_size().memory;
        of_messages + self.index.bytes + self.index.entry_bytes
    }

    /// It leaves out what only expendable entries need.
    pub(super) fn size(&self) -> Size {
        let mut size = self.size_of_messages();
        size.memory += self.index.bytes;
        size
    }

    pub(super) fn limit(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Memory => self.state.limits.state_bytes,
            Resource::Disk => self.state.disk.bytes_max,
        }
    }

    /// Whether the state stays within `ceiling` if it grows by `bytes`.
    pub(super) fn fits(&self, resource: Resource, bytes: u64, ceiling: u64) -> bool {
        bytes == 0 || self.size()[resource] + bytes <= ceiling
    }

    /// The memory that trimming cannot free: that of sessions and retained messages.
    pub(super) fn fixed_memory(&self) -> u64 {
        self.index.bytes + self.retained.usage.total().memory
    }

    /// What the state would grow by if a backlog took this message.
    pub(super) fn entry_cost(&self, published: &Published) -> Size {
        let mut size = self.state.store.cost(published);
        size.memory += ENTRY_BYTES;
        size
    }

    /// What the retained messages would grow by with this one.
    pub(super) fn retained_growth(&self, message: &Message) -> Size {
        let replaced = self.retained_at(&message.topic);
        let freed = replaced.map(|it| it.summary.size()).unwrap_or_default();
        Summary::of(message, None).size().saturating_sub(freed)
    }
}
