//! The cached cluster format, and what it guarantees about the cluster's members.
//!
//! A raised format keeps brokers of the previous release from joining, but one may have joined just
//! before, and watch events are not ordered across directories. The cache therefore relies on a
//! format only once it has listed the live brokers after reading it.

use bellwether_coordinator::records::FORMAT;

use super::tree::Tree;

/// The format in `/cluster`. It is 0 while that record is unread or missing.
#[derive(Debug, Default)]
pub(crate) struct ClusterFormat {
    current: u32,
    /// The format that was already in force when the live brokers were last listed.
    listed: u32,
}

impl ClusterFormat {
    pub fn current(&self) -> u32 {
        self.current
    }

    /// Applies a read of the record, and returns whether the format changed. It falls only if the
    /// coordinator was restored from a backup.
    pub fn set(&mut self, format: u32) -> bool {
        self.listed = self.listed.min(format);
        std::mem::replace(&mut self.current, format) != format
    }

    /// Records that the cache holds every broker that joined before the last read of the record.
    pub fn brokers_listed(&mut self) {
        self.listed = self.current;
    }
}

impl Tree {
    /// Whether all present and future members have every feature of this release.
    pub fn is_finalized(&self) -> bool {
        self.format.listed >= FORMAT && self.brokers.values().all(|record| record.is_upgraded())
    }
}
