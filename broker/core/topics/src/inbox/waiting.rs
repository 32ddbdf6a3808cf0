//! The deliveries that a connection has not sent. A long backlog or a large set of retained
//! messages takes one slot, which [`crate::Machine::refill`] expands page by page.

use std::collections::VecDeque;
use std::ops::Range;

use super::item::{Body, Holder, ITEM_BYTES, Item, Progress};
use super::shrink_if_empty;
use crate::retained::Scan;

#[derive(Debug)]
pub(crate) enum Slot {
    Item(Item),
    /// The backlog's entries with these sequence numbers.
    Backlog(Range<u64>),
    /// This many of the places that a clean session has kept.
    Kept(u64),
    Retained(Box<Scan>),
}

#[derive(Default)]
pub(crate) struct Waiting {
    slots: VecDeque<Slot>,
    /// The size of the loaded messages that can be read again.
    stored_bytes: u64,
    /// The size of everything else in the slots.
    unstored_bytes: u64,
    /// Whether it may hold a resumed delivery that lacks only its PUBREL.
    has_releases: bool,
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    pub fn unstored_bytes(&self) -> u64 {
        self.unstored_bytes
    }

    pub fn memory(&self) -> u64 {
        self.stored_bytes + self.unstored_bytes + ITEM_BYTES * self.len() as u64
    }

    pub fn front(&self) -> Option<&Slot> {
        self.slots.front()
    }

    pub fn ends_with_backlog(&self) -> bool {
        matches!(self.slots.back(), Some(Slot::Backlog(_)))
    }

    #[inline]
    pub fn push_back(&mut self, slot: Slot) {
        if let (Slot::Backlog(next), Some(Slot::Backlog(last))) = (&slot, self.slots.back_mut())
            && last.end == next.start
        {
            last.end = next.end;
            return;
        }
        if let (Slot::Kept(next), Some(Slot::Kept(last))) = (&slot, self.slots.back_mut()) {
            *last += next;
            return;
        }
        *self.counter(&slot) += slot.bytes();
        self.slots.push_back(slot);
    }

    pub fn push_front(&mut self, slot: Slot) {
        self.has_releases |= matches!(&slot, Slot::Item(it) if it.progress == Progress::Received);
        *self.counter(&slot) += slot.bytes();
        self.slots.push_front(slot);
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<Slot> {
        let slot = self.slots.pop_front()?;
        shrink_if_empty(&mut self.slots);
        *self.counter(&slot) -= slot.bytes();
        Some(slot)
    }

    /// Changes the items at the front, for as long as `change` returns true.
    pub fn change_front(&mut self, mut change: impl FnMut(&mut Item) -> bool) {
        for slot in &mut self.slots {
            let Slot::Item(item) = slot else { return };
            let is_stored = item.holder != Holder::Nothing;
            let counter = if is_stored { &mut self.stored_bytes } else { &mut self.unstored_bytes };
            *counter -= item.loaded_bytes();
            let goes_on = change(item);
            *counter += item.loaded_bytes();
            if !goes_on {
                return;
            }
        }
    }

    /// Removes the deliveries that lack only their PUBREL.
    pub fn take_releases(&mut self) -> Vec<Item> {
        let mut releases = Vec::new();
        if self.has_releases {
            for slot in std::mem::take(self).slots {
                match slot {
                    Slot::Item(item) if item.progress == Progress::Received => releases.push(item),
                    other => self.push_back(other),
                }
            }
        }
        releases
    }

    /// Frees the messages that can be read again.
    pub fn unload(&mut self) {
        for slot in std::mem::take(self).slots {
            self.push_back(match slot {
                Slot::Item(item) => match item.holder {
                    Holder::Backlog { seq, .. } if !item.is_kept => Slot::Backlog(seq..seq + 1),
                    Holder::Backlog { .. } | Holder::RetainedTopic => {
                        Slot::Item(Item { body: Body::Stored, ..item })
                    }
                    Holder::Nothing => Slot::Item(item),
                },
                other => other,
            });
        }
    }

    /// Drops the QoS 0 messages that exist only here, and returns their number.
    pub fn drop_qos_0(&mut self) -> u64 {
        let mut dropped = 0;
        for slot in std::mem::take(self).slots {
            match slot {
                Slot::Item(it) if it.holder == Holder::Nothing && it.terms.qos == 0 => dropped += 1,
                other => self.push_back(other),
            }
        }
        dropped
    }

    /// The number of messages that end with the connection.
    pub fn ending_with_it(&self) -> u64 {
        let count = |slot: &Slot| match slot {
            Slot::Item(item) => u64::from(item.is_kept || item.seq().is_none()),
            Slot::Kept(count) => *count,
            Slot::Backlog(_) | Slot::Retained(_) => 0,
        };
        self.slots.iter().map(count).sum()
    }

    /// Whether the connection has sent all but its newest kept places.
    pub fn has_caught_up(&self) -> bool {
        self.len() <= 1 && matches!(self.front(), Some(Slot::Kept(_)) | None)
    }

    fn counter(&mut self, slot: &Slot) -> &mut u64 {
        let is_stored = matches!(slot, Slot::Item(item) if item.holder != Holder::Nothing);
        if is_stored { &mut self.stored_bytes } else { &mut self.unstored_bytes }
    }
}

impl Slot {
    fn bytes(&self) -> u64 {
        match self {
            Slot::Item(item) => item.loaded_bytes(),
            Slot::Backlog(_) | Slot::Kept(_) => 0,
            Slot::Retained(scan) => scan.bytes(),
        }
    }
}
