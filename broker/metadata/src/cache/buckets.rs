//! Known buckets: which hash buckets exist in the coordinator, so that a write can create a missing
//! one together with its document.
//!
//! This is only a hint. The coordinator refuses a write that relies on a wrong one, and the writer
//! then corrects it.

use std::collections::{BTreeSet, HashMap};

use bellwether_coordinator::coordinator::{Path, Write};
use bellwether_coordinator::paths::{self, BUCKETS, PathKind};

/// The buckets of each directory that has any. A virtual host has two such directories.
#[derive(Debug, Default)]
pub(crate) struct KnownBuckets(HashMap<Path, [bool; BUCKETS]>);

impl KnownBuckets {
    /// The buckets that `writes` need and that are not known to exist.
    pub fn missing_for(&self, writes: &[Write]) -> Vec<Path> {
        let needed: BTreeSet<Path> = writes.iter().filter_map(needed_bucket).collect();
        needed.into_iter().filter(|bucket| !self.contains(bucket)).collect()
    }

    /// Ignores a path that is no bucket.
    pub fn insert(&mut self, bucket: &Path) {
        if let Some((directory, number)) = split(bucket) {
            self.0.entry(directory).or_insert([false; BUCKETS])[number] = true;
        }
    }

    /// Forgets the bucket that `step` needs. Returns whether it was known.
    pub fn remove_bucket_of(&mut self, step: &Write) -> bool {
        let Some((directory, number)) = needed_bucket(step).as_ref().and_then(split) else {
            return false;
        };
        self.0.get_mut(&directory).is_some_and(|buckets| std::mem::take(&mut buckets[number]))
    }

    /// Handles the watch event of a bucket or a directory. A bucket is deleted only together with
    /// its directory, whose event comes last. A new directory is empty too.
    pub(super) fn on_changed(&mut self, path: &Path) {
        self.0.remove(path);
        self.insert(path);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    fn contains(&self, bucket: &Path) -> bool {
        split(bucket).is_some_and(|(directory, number)| {
            self.0.get(&directory).is_some_and(|buckets| buckets[number])
        })
    }
}

/// The bucket in which `step` creates a document.
fn needed_bucket(step: &Write) -> Option<Path> {
    let Write::Create { path, .. } = step else { return None };
    let is_in_bucket = matches!(
        paths::parse(path)?,
        PathKind::Name(..)
            | PathKind::Queue(_)
            | PathKind::Exchange(..)
            | PathKind::Bindings(..)
            | PathKind::Deleted(_)
    );
    path.parent().filter(|_| is_in_bucket)
}

/// A bucket's directory and number, or `None` for any other path.
fn split(bucket: &Path) -> Option<(Path, usize)> {
    let segments: Vec<&str> = bucket.0.split('/').collect();
    let (["", "queues" | "bindings" | "deleted", digits] | ["", "names" | "exchanges", _, digits]) =
        segments[..]
    else {
        return None;
    };
    Some((bucket.parent()?, usize::from(u8::from_str_radix(digits, 16).ok()?)))
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::VirtualHost;
    use bytes::Bytes;

    use super::*;
    use crate::test_support::queue;

    #[test]
    fn deleted_virtual_host_leaves_no_entry() {
        // The name looks like that of a bucket.
        let host = VirtualHost::new("ab").unwrap();
        let path = paths::name(&host, &queue("orders"));
        let bucket = path.parent().unwrap();
        let writes = [Write::Create { path, bytes: Bytes::new(), ephemeral: false }];
        let mut known = KnownBuckets::default();
        known.on_changed(&paths::names_in(&host));
        assert_eq!(known.missing_for(&writes), std::slice::from_ref(&bucket));
        known.on_changed(&bucket);
        assert_eq!(known.missing_for(&writes), []);
        known.on_changed(&bucket);
        known.on_changed(&paths::names_in(&host));
        assert!(known.0.is_empty());
    }
}
