//! Messages in the log: how far it may be trimmed, and its compaction. The steward appends the old
//! messages that are still needed again with [`Command::Move`], which frees the records around them.
//!
//! [`Command::Move`]: crate::Command::Move

use serde::{Deserialize, Serialize};

use super::Machine;
use super::eviction::Pauses;
use crate::message::OVERHEAD_BYTES;
use crate::store::fingerprint;
use crate::{Content, MessageId, Place, Published};

/// How long a [`crate::Command::Pin`] lasts.
pub const PIN_MS: u64 = 120_000;

/// The most pins. A further one extends the last.
const PINS_MAX: usize = 64;

/// The most inline messages that one round moves.
const INLINE_PER_ROUND: usize = 8192;

/// A stored format.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Disk {
    pub bytes_max: u64,
    pub pauses: Pauses,
    /// The last id that was given before the first [`crate::Command::UseDisk`].
    pub last_old_id: u64,
    pins: Vec<Pin>,
}

/// Keeps the records that a backup is reading.
#[derive(Clone, Serialize, Deserialize)]
struct Pin {
    from: u64,
    until_ms: u64,
}

impl Machine {
    /// The lowest offset that a backup needs at the log time `now_ms`.
    #[must_use]
    pub fn pinned_from(&self, now_ms: u64) -> Option<u64> {
        self.state.disk.pins.iter().filter(|pin| now_ms < pin.until_ms).map(|pin| pin.from).min()
    }

    /// Some of the messages that are inline although the log could hold them, oldest first.
    #[must_use]
    pub fn inline_messages(&self) -> Vec<Published> {
        let count = if self.uses_disk() { INLINE_PER_ROUND } else { 0 };
        self.movable_inline().take(count).map(|id| self.state.store.get(id)).collect()
    }

    /// The offset below which the messages should be moved next, if the log may be trimmed to `limit`.
    #[must_use]
    pub fn compaction_end(&self, limit: u64) -> Option<u64> {
        self.state.store.sections.compaction_end(limit)
    }

    /// The messages whose records are below `end`, in the log's order.
    #[must_use]
    pub fn messages_below(&self, end: u64) -> Vec<Published> {
        let below = self.state.store.table().below(end);
        let mut found: Vec<_> = below.map(|(id, it, _)| Published::new(id, it, None)).collect();
        found.sort_unstable_by_key(Published::place);
        found
    }

    /// The messages that are in the log now, oldest first. The list stays packed until it is read.
    pub fn messages_in_log(&self) -> impl Iterator<Item = Published> + Send + Sync + use<> {
        let all = self.state.store.table().clone().into_all();
        all.filter(|(_, it, _)| it.place.is_some()).map(|(id, it, _)| Published::new(id, it, None))
    }

    pub fn set_cache_capacity(&mut self, bytes: u64) {
        self.state.store.cache.set_capacity(bytes);
    }

    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.state.store.cache.bytes()
    }

    /// Whether old inline messages still take memory. Nothing is evicted because of those.
    pub(super) fn is_migrating(&self) -> bool {
        self.movable_inline().next().is_some_and(|id| id.0 <= self.state.disk.last_old_id)
    }

    pub(super) fn move_message(&mut self, id: MessageId, content: &Content, to: Place) {
        if !self.state.wills.contains(&id) {
            // The size of a batch includes this only once.
            self.state.store.sections.add_written(OVERHEAD_BYTES as u64);
            self.state.store.relocate(id, Some(to), fingerprint(content));
        }
    }

    pub(super) fn lose_message(&mut self, id: MessageId, at: Place) {
        if self.state.store.find(id).is_some_and(|message| message.place() == Some(at)) {
            self.state.store.relocate(id, None, 0);
        }
    }

    pub(super) fn pin(&mut self, mut from: u64) {
        let now_ms = self.state.now_ms;
        let pins = &mut self.state.disk.pins;
        pins.retain(|pin| now_ms < pin.until_ms && pin.from < from);
        if pins.len() >= PINS_MAX
            && let Some(last) = pins.pop()
        {
            from = last.from;
        }
        pins.push(Pin { from, until_ms: now_ms + PIN_MS });
    }

    fn movable_inline(&self) -> impl Iterator<Item = MessageId> {
        self.state.store.inline().keys().copied().filter(|id| !self.state.wills.contains(id))
    }
}
