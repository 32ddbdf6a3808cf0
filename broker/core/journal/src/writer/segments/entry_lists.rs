//! Bounds the memory of the open segments' entry lists. Sealing moves a list to its index file.

use std::io;

use super::{ActiveSegment, Segments};

impl Segments {
    pub fn has_long_entry_list(&self, bytes_max: u64) -> bool {
        self.open().any(|open| self.is_list_long(open, bytes_max))
    }

    /// Seals the segments with long lists. Call it only when all writes are synced, and not on a
    /// low disk, where it would use up the reserve. If the roll fails, a later call retries.
    pub fn seal_long_entry_lists(&mut self, bytes_max: u64) -> io::Result<()> {
        if self.cold.as_ref().is_some_and(|cold| self.is_list_long(cold, bytes_max)) {
            self.seal_cold()?;
        }
        if self.is_list_long(&self.active, bytes_max) {
            self.roll()?;
        }
        Ok(())
    }

    /// A small segment stays open. Compaction would copy it to another small one, without end.
    fn is_list_long(&self, open: &ActiveSegment, bytes_max: u64) -> bool {
        let bytes = open.segment.open_entries().as_deref().map_or(0, size_of_val);
        bytes as u64 >= bytes_max && open.position >= self.small_bytes()
    }
}
