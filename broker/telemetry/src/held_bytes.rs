//! The bytes of one consumer's unsettled deliveries, for its connection's [`Overshoot`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bellwether_protocol::message::MessageBlock;

use super::overshoot::{FullHost, Overshoot};

/// Dropping it releases them all.
#[derive(Debug)]
pub struct HeldBytes {
    overshoot: Arc<Overshoot>,
    /// By id, those delivered while the virtual host was full. With an average, acks of small
    /// messages would earn the bytes of large ones that are requeued.
    sizes: BTreeMap<u64, u64>,
    other_messages: u64,
    other_bytes: u64,
}

impl HeldBytes {
    #[must_use]
    pub fn new(overshoot: Arc<Overshoot>) -> HeldBytes {
        HeldBytes { overshoot, sizes: BTreeMap::new(), other_messages: 0, other_bytes: 0 }
    }

    pub fn add(&mut self, first_id: u64, messages: &MessageBlock, is_host_full: bool) {
        if !is_host_full {
            self.other_messages += u64::from(messages.count());
            self.other_bytes += messages.len() as u64;
            return self.overshoot.hold(messages.len() as u64);
        }
        for (id, message) in (first_id..).zip(messages.iter()) {
            let bytes = message.size().max(1) as u64;
            self.overshoot.hold(bytes);
            self.overshoot.release(self.sizes.insert(id, bytes).unwrap_or(0));
        }
    }

    /// `acked_in` is set for an ack while the virtual host is full.
    pub fn remove(&mut self, ids: Range<u64>, acked_in: Option<&FullHost>) {
        let mut others = ids.end.saturating_sub(ids.start);
        let mut bytes = 0;
        while let Some((&id, size)) = self.sizes.range(ids.start..).next()
            && id < ids.end
        {
            bytes += size;
            others -= 1;
            self.sizes.remove(&id);
        }
        let share = match others >= self.other_messages {
            true => self.other_bytes,
            false => self.other_bytes / self.other_messages * others,
        };
        self.other_messages = self.other_messages.saturating_sub(others);
        self.other_bytes -= share;
        bytes += share;
        if let Some(host) = acked_in.filter(|_| bytes > 0) {
            self.overshoot.note_acked(host, bytes);
        }
        self.overshoot.release(bytes);
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.overshoot.release(self.other_bytes + self.sizes.values().sum::<u64>());
    }
}
