//! Changed paths that the watcher has not read yet.
//!
//! Ephemeral queues and bindings change thousands of times a minute, and a coordinator read costs
//! far more than one more path in it. Their changes therefore wait briefly for a read that happens
//! anyway. Nothing depends on them sooner: a bind is announced or catches up, and so does a lookup
//! that misses.
//!
//! A tombstone changes once for each broker. One that is already cached is read again only after a
//! second, or n brokers would make n² reads for each deleted queue.

use std::collections::HashSet;
use std::time::Duration;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_shard::names::{QueueKind, ephemeral};
use tokio::time::Instant;

/// How long a change to an ephemeral queue or to bindings waits for another read.
const DEFER_MAX: Duration = Duration::from_millis(25);

/// How long a change to a cached tombstone waits.
const POSTPONE_MAX: Duration = Duration::from_secs(1);

/// The paths to read, in order and without duplicates. Bounded by the number of documents.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    order: Vec<Path>,
    paths: HashSet<Path>,
    /// When the next read must start. `None` exactly if there are no paths.
    due: Option<Instant>,
    /// Paths that other reads do not take along, and when they become due.
    postponed: Option<(Instant, HashSet<Path>)>,
}

impl PendingReads {
    /// Adds the path of a watch event.
    pub fn changed(&mut self, path: Path, now: Instant) {
        let may_wait = match paths::parse(&path) {
            Some(PathKind::Queue(id)) => QueueKind::of(id).is_ephemeral(),
            Some(PathKind::Bindings(..)) => true,
            Some(PathKind::Name(_, name)) => name.as_str().starts_with(ephemeral::NAME_PREFIX),
            _ => false,
        };
        self.add(path, if may_wait { now + DEFER_MAX } else { now });
    }

    /// Adds the path of a watch event whose change no request waits for.
    pub fn postpone(&mut self, path: Path, now: Instant) {
        self.postponed.get_or_insert_with(|| (now + POSTPONE_MAX, HashSet::new())).1.insert(path);
    }

    /// Adds a path that must be read by `due`. Paths that the cache does not hold are ignored.
    pub fn add(&mut self, path: Path, due: Instant) {
        if paths::parse(&path).is_none() {
            return;
        }
        if self.paths.insert(path.clone()) {
            self.order.push(path);
        }
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }

    /// Makes all paths due.
    pub fn hurry(&mut self, now: Instant) {
        self.add_postponed(now);
        self.hurry_deferred(now);
    }

    /// Makes all paths due but the postponed ones.
    pub fn hurry_deferred(&mut self, now: Instant) {
        self.due = self.due.map(|due| due.min(now));
    }

    fn add_postponed(&mut self, due: Instant) {
        for path in self.postponed.take().into_iter().flat_map(|(_, paths)| paths) {
            self.add(path, due);
        }
    }

    pub fn due(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.postponed.as_ref().map(|(due, _)| *due)).min()
    }

    /// The number of paths to read, or 0 if no read is due.
    pub fn count_due(&mut self, now: Instant) -> usize {
        if self.postponed.as_ref().is_some_and(|(due, _)| *due <= now) {
            self.add_postponed(now);
        }
        if self.due.is_some_and(|due| due <= now) { self.order.len() } else { 0 }
    }

    /// Removes up to `max` paths, or none if no read is due. The rest stay due.
    pub fn take_due(&mut self, max: usize, now: Instant) -> Vec<Path> {
        let count = self.count_due(now).min(max);
        let batch: Vec<Path> = self.order.drain(..count).collect();
        for path in &batch {
            self.paths.remove(path);
        }
        self.due = self.due.filter(|_| !self.order.is_empty());
        batch
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::BrokerId;

    use super::*;

    fn ephemeral_path(number: u128) -> Path {
        paths::queue(ephemeral::id(BrokerId(1), number))
    }

    #[test]
    fn later_changes_do_not_postpone_a_deferred_read() {
        let (mut pending, start) = (PendingReads::default(), Instant::now());
        pending.changed(ephemeral_path(1), start);
        pending.changed(ephemeral_path(2), start + DEFER_MAX / 2);
        assert_eq!(pending.take_due(10, start + DEFER_MAX / 2), []);
        assert_eq!(pending.take_due(10, start + DEFER_MAX), [1, 2].map(ephemeral_path));
        assert_eq!(pending.due(), None);
    }

    #[test]
    fn any_other_change_takes_the_deferred_paths_along() {
        let (mut pending, now) = (PendingReads::default(), Instant::now());
        pending.changed(ephemeral_path(1), now);
        pending.changed(paths::controller(), now);
        assert_eq!(pending.take_due(1, now), [ephemeral_path(1)]);
        assert_eq!(pending.take_due(1, now), [paths::controller()]);
    }

    #[test]
    fn postponed_path_waits_for_its_time_or_a_catch_up() {
        let (mut pending, now) = (PendingReads::default(), Instant::now());
        let tombstone = paths::deleted(ephemeral::id(BrokerId(1), 1));
        pending.postpone(tombstone.clone(), now);
        pending.changed(paths::controller(), now);
        assert_eq!(pending.take_due(10, now), [paths::controller()]);
        pending.postpone(tombstone.clone(), now + POSTPONE_MAX / 2);
        assert_eq!(pending.due(), Some(now + POSTPONE_MAX));
        assert_eq!(pending.take_due(10, now + POSTPONE_MAX), std::slice::from_ref(&tombstone));
        pending.postpone(tombstone.clone(), now);
        pending.hurry(now);
        assert_eq!(pending.take_due(10, now), [tombstone]);
        assert_eq!(pending.due(), None);
    }

    #[test]
    fn hurry_ends_the_wait() {
        let (mut pending, now) = (PendingReads::default(), Instant::now());
        pending.hurry(now);
        assert_eq!(pending.due(), None);
        pending.changed(ephemeral_path(1), now);
        pending.hurry(now);
        assert_eq!(pending.take_due(10, now), [ephemeral_path(1)]);
    }
}
