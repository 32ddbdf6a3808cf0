//! The messages that one producer sent to one queue.
//!
//! The newest messages keep their offsets. An older message shrinks to a bit if it is settled, and
//! is kept as an exception otherwise, so a history can be of any length.

use std::collections::{BTreeMap, VecDeque};

use super::bits::Bits;

/// The number of newest messages that keep their offsets. It far exceeds a publish window, a
/// prefetch and a consumer's requeues together, so exceptions are rare.
pub(super) const NEWEST_KEPT: usize = 1 << 16;

/// What is known about the offset from which a message was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    NotDelivered,
    At(u64),
    /// The message was delivered and settled, and its offset has since been evicted.
    Forgotten,
}

/// Two messages whose offsets are not in publish order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Swapped {
    /// The number and offset of the message that was published first but has the higher offset.
    pub earlier: (u64, u64),
    pub later: (u64, u64),
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// By message number from `first`: the offset plus one, or 0 if not delivered.
    newest: VecDeque<u32>,
    first: u64,
    /// Messages below `first` that were unsettled when evicted, or first delivered after that.
    exceptions: BTreeMap<u64, u32>,
    /// The number and offset of the message below `first` with the highest offset.
    highest: Option<(u64, u64)>,
    pub settled: Bits,
    pub perhaps_settled: Bits,
}

impl Stream {
    pub fn may_be_settled(&self, number: u64) -> bool {
        self.settled.contains(number) || self.perhaps_settled.contains(number)
    }

    /// The highest number that was delivered, or 0.
    pub fn last_delivered(&self) -> u64 {
        (self.first + self.newest.len() as u64).saturating_sub(1)
    }

    pub fn place(&self, number: u64) -> Place {
        let kept = match number.checked_sub(self.first) {
            Some(at) => self.newest.get(at as usize),
            None => self.exceptions.get(&number),
        };
        match kept.and_then(|kept| kept.checked_sub(1)) {
            Some(offset) => Place::At(u64::from(offset)),
            None if number < self.first && self.settled.contains(number) => Place::Forgotten,
            None => Place::NotDelivered,
        }
    }

    /// Records a message's first delivery, and returns the reorderings that are already evident.
    pub fn keep(&mut self, number: u64, offset: u64) -> Vec<Swapped> {
        let kept =
            u32::try_from(offset + 1).expect("the harness never makes four billion messages");
        let Some(at) = number.checked_sub(self.first) else {
            self.exceptions.insert(number, kept);
            // Check whether a message published later has a lower offset.
            return self
                .highest
                .filter(|(later, before)| *later > number && *before < offset)
                .map(|later| Swapped { earlier: (number, offset), later })
                .into_iter()
                .collect();
        };
        let at = at as usize;
        if at >= self.newest.len() {
            self.newest.resize(at + 1, 0);
        }
        self.newest[at] = kept;
        let mut swapped = Vec::new();
        while self.newest.len() > NEWEST_KEPT {
            swapped.extend(self.forget_oldest());
        }
        swapped
    }

    /// Returns the remaining reorderings at the end of the history.
    pub fn last_swapped(&mut self) -> Vec<Swapped> {
        let mut swapped = Vec::new();
        while !self.newest.is_empty() {
            swapped.extend(self.forget_oldest());
        }
        swapped
    }

    /// The number of offsets in memory.
    #[cfg(test)]
    pub fn held(&self) -> usize {
        self.newest.len() + self.exceptions.len()
    }

    fn forget_oldest(&mut self) -> Option<Swapped> {
        let kept = self.newest.pop_front()?;
        let number = self.first;
        self.first += 1;
        let offset = u64::from(kept.checked_sub(1)?);
        if !self.settled.contains(number) {
            self.exceptions.insert(number, kept);
        }
        match self.highest {
            Some(earlier) if earlier.1 > offset => {
                Some(Swapped { earlier, later: (number, offset) })
            }
            _ => {
                self.highest = Some((number, offset));
                None
            }
        }
    }
}
