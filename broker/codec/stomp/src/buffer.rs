//! The messages of a subscription that has no queue. The buffer gives them a queue's prefetch and
//! order: a requeued message returns to its position, and is marked as redelivered (G5, G6).

use std::collections::BTreeMap;
use std::ops::Range;

/// Messages that are ready or unsettled. The caller limits [`Buffer::bytes`].
#[derive(Debug)]
pub struct Buffer<M> {
    /// By position.
    ready: BTreeMap<u64, Entry<M>>,
    /// By delivery id, with their positions.
    delivered: BTreeMap<u64, (u64, Entry<M>)>,
    prefetch: usize,
    last_position: u64,
    last_delivery: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Entry<M> {
    message: M,
    bytes: usize,
    redelivered: bool,
}

impl<M> Buffer<M> {
    pub fn new(prefetch: Option<u32>) -> Buffer<M> {
        Buffer {
            ready: BTreeMap::new(),
            delivered: BTreeMap::new(),
            prefetch: prefetch.map_or(usize::MAX, |count| count as usize),
            last_position: 0,
            last_delivery: 0,
            bytes: 0,
        }
    }

    pub fn push(&mut self, message: M, bytes: usize) {
        self.last_position += 1;
        self.bytes += bytes;
        self.ready.insert(self.last_position, Entry { message, bytes, redelivered: false });
    }

    /// Drops the expired messages at the front, and returns their number. As in a queue, a message
    /// does not expire while its consumer holds it.
    pub fn expire(&mut self, has_expired: impl Fn(&M) -> bool) -> u64 {
        let mut count = 0;
        while let Some(first) = self.ready.first_entry()
            && has_expired(&first.get().message)
        {
            self.bytes -= first.remove().bytes;
            count += 1;
        }
        count
    }

    /// Delivers the next message. Returns its id, the message, and whether it was delivered before.
    pub fn take(&mut self) -> Option<(u64, &M, bool)> {
        if self.delivered.len() >= self.prefetch {
            return None;
        }
        let next = self.ready.pop_first()?;
        self.last_delivery += 1;
        let (_, entry) = self.delivered.entry(self.last_delivery).or_insert(next);
        Some((self.last_delivery, &entry.message, entry.redelivered))
    }

    pub fn settle(&mut self, ids: Range<u64>, requeue: bool) {
        for (position, entry) in ids.filter_map(|id| self.delivered.remove(&id)) {
            if requeue {
                self.ready.insert(position, Entry { redelivered: true, ..entry });
            } else {
                self.bytes -= entry.bytes;
            }
        }
    }

    /// Whether it would deliver a new message at once.
    pub fn is_waiting(&self) -> bool {
        self.ready.is_empty() && self.delivered.len() < self.prefetch
    }

    /// The messages that wait for their delivery.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
