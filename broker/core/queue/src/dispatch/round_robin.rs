//! Round-robin scheduling of the consumers that have capacity, by consumer priority.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A consumer's position in the round robin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    priority: i16,
    number: u64,
}

/// The consumers that can be served, each listed once. A higher priority goes first. Within a
/// priority, the lowest ticket is served next and then takes a new ticket.
///
/// *Invariant:* no level is empty.
#[derive(Debug, Default)]
pub(crate) struct RoundRobin {
    levels: BTreeMap<Reverse<i16>, BTreeMap<u64, u64>>,
    next_number: u64,
}

impl RoundRobin {
    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// The next consumer's key, and the number of consumers with its priority.
    pub fn first(&self) -> Option<(u64, usize)> {
        let (_, level) = self.levels.first_key_value()?;
        let (_, &key) = level.first_key_value()?;
        Some((key, level.len()))
    }

    /// Adds a consumer at the back of its priority level.
    pub fn join(&mut self, priority: i16, key: u64) -> Ticket {
        let number = self.next_number;
        self.next_number += 1;
        self.levels.entry(Reverse(priority)).or_default().insert(number, key);
        Ticket { priority, number }
    }

    pub fn leave(&mut self, ticket: Ticket) {
        let Some(level) = self.levels.get_mut(&Reverse(ticket.priority)) else { return };
        level.remove(&ticket.number);
        if level.is_empty() {
            self.levels.remove(&Reverse(ticket.priority));
        }
    }
}
