//! Source queues: the producers that stand for a queue that transfers messages.
//!
//! The leader forgets a source once that queue is deleted. A resend may still be in transit, so the
//! table keeps one fence for all of them. While it lasts, the leader accepts an unknown source only
//! if that queue exists (G7).

use bellwether_protocol::ids::{Offset, QueueId, Seq};
use bellwether_protocol::names::ProducerName;
use uuid::Uuid;

use super::{Fence, Producers};

/// The key of that fence. No process has this number.
const DELETED_SOURCES: u64 = u64::MAX;

impl Producers {
    /// The sources whose last message is older than `before_ms`: the queue, and the offset and time
    /// of that message.
    pub fn idle_sources(&self, before_ms: u64) -> impl Iterator<Item = (QueueId, Offset, u64)> {
        let idle = self.iter().take_while(move |(_, known)| known.time_ms < before_ms);
        idle.filter_map(|(name, known)| Some((source_of(name)?, known.last_offset, known.time_ms)))
    }

    pub fn has_forgotten_sources(&self) -> bool {
        self.remains.fences.contains_key(&DELETED_SOURCES)
    }

    /// Whether the enqueue at `used` is still the last one of a source.
    pub(super) fn is_source(&self, used: Offset) -> bool {
        self.by_use.get(&used).and_then(source_of).is_some()
    }

    pub(super) fn forget_sources(&mut self, sources: &[Offset], now_ms: u64) {
        for used in sources {
            if self.is_source(*used) {
                self.remove(*used);
                let fence = Fence { floor: Seq(0), time_ms: now_ms };
                self.remains.fences.insert(DELETED_SOURCES, fence);
            }
        }
    }
}

/// The queue that publishes under `name`, if any.
pub(crate) fn source_of(name: &ProducerName) -> Option<QueueId> {
    if !name.is_of_transfers() {
        return None;
    }
    let id = Uuid::try_parse(name.as_str().strip_prefix(name.owner())?).ok()?;
    // Brokers' own producers and restored dead letters have version 0, which no queue has.
    (id.get_version_num() != 0).then_some(QueueId(id))
}
