//! The paths of the documents that entered the cache last. A document that does not come from a
//! read may be older than what the cache holds, so it is checked against them first.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use bellwether_coordinator::coordinator::Path;
use rustc_hash::FxBuildHasher;

/// Updates that are remembered: those of four full reads of the watcher.
const REMEMBERED_MAX: usize = 4_096;

/// Paths are kept as hashes. A collision only costs a read.
#[derive(Debug, Default)]
pub(crate) struct RecentUpdates {
    /// Oldest first.
    hashes: VecDeque<u64>,
    position: u64,
    /// What happened before this position is unknown.
    known_from: u64,
}

impl RecentUpdates {
    /// A counter for [`RecentUpdates::may_have_changed_since`].
    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn record(&mut self, path: &Path) {
        if self.hashes.len() == REMEMBERED_MAX {
            self.hashes.pop_front();
        }
        self.hashes.push_back(FxBuildHasher.hash_one(path));
        self.position += 1;
    }

    /// Records that any document may have changed without a watch event.
    pub fn record_gap(&mut self) {
        self.position += 1;
        self.known_from = self.position;
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.hashes.contains(&FxBuildHasher.hash_one(path))
    }

    pub fn may_have_changed_since(&self, position: u64, path: &Path) -> bool {
        let updates = usize::try_from(self.position - position).unwrap_or(usize::MAX);
        let hash = FxBuildHasher.hash_one(path);
        position < self.known_from
            || updates > self.hashes.len()
            || self.hashes.iter().rev().take(updates).any(|updated| *updated == hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(number: usize) -> Path {
        Path(format!("/{number}"))
    }

    #[test]
    fn path_is_unchanged_only_while_every_later_update_is_remembered() {
        let mut updates = RecentUpdates::default();
        updates.record(&path(0));
        let before = updates.position();
        (1..=REMEMBERED_MAX).for_each(|number| updates.record(&path(number)));
        assert!(updates.may_have_changed_since(before, &path(1)));
        assert!(!updates.may_have_changed_since(before, &path(0)));
        updates.record(&path(1));
        assert!(updates.may_have_changed_since(before, &path(0)));
        assert_eq!(updates.hashes.len(), REMEMBERED_MAX);
    }

    #[test]
    fn gap_may_have_changed_every_path() {
        let mut updates = RecentUpdates::default();
        updates.record(&path(0));
        let before = updates.position();
        updates.record_gap();
        assert!(updates.may_have_changed_since(before, &path(1)));
        assert!(!updates.may_have_changed_since(updates.position(), &path(0)));
    }
}
