//! Fair eviction from the producer table: counts producers per owner and picks the next one to
//! evict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use bellwether_protocol::ids::Offset;
use bellwether_protocol::names::ProducerName;

/// Producers by owner, and owners by producer count. Derived only from the producer table, so all
/// replicas agree.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerShares {
    /// For each owner, the offset of the last enqueue of each of its producers.
    by_owner: HashMap<Box<str>, BTreeSet<Offset>>,
    /// For each owner, its producer count and its least recently used producer. Offsets are unique,
    /// so no two owners share an entry.
    by_size: BTreeSet<(usize, Reverse<Offset>)>,
}

impl OwnerShares {
    pub fn of(by_use: &BTreeMap<Offset, ProducerName>) -> OwnerShares {
        let mut shares = OwnerShares::default();
        for (used, name) in by_use {
            shares.insert(name.owner(), *used);
        }
        shares
    }

    pub fn insert(&mut self, owner: &str, used: Offset) {
        self.change(owner, |offsets| {
            offsets.insert(used);
        });
    }

    pub fn remove(&mut self, owner: &str, used: Offset) {
        self.change(owner, |offsets| {
            offsets.remove(&used);
        });
    }

    /// The least recently used producer of the owner with the most producers. Between owners with
    /// equal counts, the less recently used producer goes first.
    pub fn next_to_evict(&self) -> Option<Offset> {
        self.by_size.last().map(|(_, Reverse(used))| *used)
    }

    fn change(&mut self, owner: &str, change: impl FnOnce(&mut BTreeSet<Offset>)) {
        if !self.by_owner.contains_key(owner) {
            self.by_owner.insert(owner.into(), BTreeSet::new());
        }
        let Some(offsets) = self.by_owner.get_mut(owner) else { return };
        let size = |offsets: &BTreeSet<Offset>| {
            offsets.first().map(|oldest| (offsets.len(), Reverse(*oldest)))
        };
        let before = size(offsets);
        change(offsets);
        let after = size(offsets);
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.by_size.remove(&before);
        }
        match after {
            Some(after) => drop(self.by_size.insert(after)),
            None => drop(self.by_owner.remove(owner)),
        }
    }
}
