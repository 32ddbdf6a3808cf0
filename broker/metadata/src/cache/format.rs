//! The cached cluster format, and what it guarantees about the cluster's members.
//!
//! A raised format keeps older brokers from joining, but one may have joined just before, and watch
//! events are not ordered across directories. The cache therefore relies on a format only once it
//! has listed the live brokers after reading it.

use bellwether_coordinator::records::{BrokerRecord, format_of};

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

    /// Whether all current and future members support the feature level.
    pub fn guarantees(&self, feature_level: u32, live: &[BrokerRecord]) -> bool {
        self.listed >= format_of(feature_level)
            && live.iter().all(|record| record.feature_level >= feature_level)
    }
}
