//! The last publishing id of each named publisher of a stream. An application asks for that id to
//! decide where it resumes, so a name stays as long as its messages, unless room is needed.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::Offset;
use bellwether_protocol::publishing_ids::PublisherName;

/// Maximum names and fences of one stream: 100,000, which take about 13 MB. Beyond it, the one that
/// has been unused longest is forgotten. Its publisher may then repeat messages, but loses none.
pub const PUBLISHERS_MAX: usize = 100_000;

/// Retention leaves this many of the latest entries, even if their messages are gone. A publisher
/// with a fence has two.
const PUBLISHERS_KEPT: usize = 2048;

/// An entry in each map, with their unused capacity.
const PUBLISHER_BYTES: u64 = 128;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Publishers {
    /// The last id, and the end of the record that holds it.
    by_name: BTreeMap<PublisherName, (u64, Offset)>,
    by_use: BTreeSet<(Offset, PublisherName)>,
}

impl Publishers {
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn memory_bytes(&self) -> u64 {
        self.len() as u64 * PUBLISHER_BYTES
    }

    pub fn last_id(&self, name: PublisherName) -> Option<u64> {
        self.by_name.get(&name).map(|(id, _)| *id)
    }

    /// The arguments of [`Publishers::record`] for each name from `first` on.
    pub fn iter_from(
        &self,
        first: PublisherName,
    ) -> impl Iterator<Item = (PublisherName, u64, Offset)> {
        self.by_name.range(first..).map(|(name, (id, end))| (*name, *id, *end))
    }

    pub fn record(&mut self, name: PublisherName, id: u64, end: Offset) {
        if let Some((_, before)) = self.by_name.insert(name, (id, end)) {
            self.by_use.remove(&(before, name));
        }
        self.by_use.insert((end, name));
    }

    /// Records an id or a fence from the log, and makes room for it.
    pub fn apply(&mut self, name: PublisherName, id: u64, end: Offset) {
        self.record(name, id, end);
        while self.len() > PUBLISHERS_MAX {
            self.forget_oldest();
        }
    }

    /// A name and its fence count as used whenever either was, and are forgotten together. So the
    /// fence of a publisher that still publishes stays (guarantee G26).
    fn forget_oldest(&mut self) {
        let Some((end, name)) = self.by_use.pop_first() else { return };
        let Some((id, _)) = self.by_name.remove(&name) else { return };
        let partner = name.of_fence();
        match self.by_name.get(&partner).map(|(_, used)| *used) {
            Some(used) if used > end => self.record(name, id, used),
            Some(used) => {
                self.by_name.remove(&partner);
                self.by_use.remove(&(used, partner));
            }
            None => {}
        }
    }

    pub fn on_trimmed(&mut self, below: Offset) {
        self.forget_below(below, PUBLISHERS_KEPT);
    }

    /// Forgets the publishers whose records all lie below `below`, until `kept` remain.
    pub fn forget_below(&mut self, below: Offset, kept: usize) {
        while let Some(&(end, name)) = self.by_use.first()
            && end <= below
            && self.len() > kept
        {
            self.by_use.pop_first();
            self.by_name.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_forgets_the_oldest_name_with_its_fence_and_keeps_a_fence_in_use() {
        let (active, oldest) = (PublisherName(0), PublisherName(1));
        let mut publishers = Publishers::default();
        publishers.apply(active.of_fence(), 7, Offset(1));
        for run in 1..=PUBLISHERS_MAX as u64 / 2 {
            let name = PublisherName(run.into());
            publishers.apply(name.of_fence(), 1, Offset(3 * run));
            publishers.apply(name, 1, Offset(3 * run + 1));
            publishers.apply(active, run, Offset(3 * run + 2));
        }
        assert_eq!((publishers.len(), publishers.by_use.len()), (PUBLISHERS_MAX, PUBLISHERS_MAX));
        assert_eq!(
            (publishers.last_id(oldest), publishers.last_id(oldest.of_fence())),
            (None, None)
        );
        assert_eq!(publishers.last_id(active.of_fence()), Some(7));
        assert_eq!(publishers.last_id(PublisherName(2)), Some(1));
    }
}
