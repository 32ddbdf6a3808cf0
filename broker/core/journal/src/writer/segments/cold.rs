//! The cold segment, which receives compaction's copies of long-lived messages. In the active
//! segment they would lie among messages that die young, and be copied again each time those do.
//!
//! It is written like the active segment: one group at a time, each after the last is synced. At
//! most one is open, and it is the cold segment with the highest number.

use std::io;
use std::sync::Arc;

use super::{SPARES, Segments, is_starved};
use crate::disk::DiskFile;
use crate::format::{COLD_FORMAT, SegmentSeq};
use crate::segment::Segment;
use crate::writer::group_commit::Group;

impl Segments {
    /// An empty group for the cold segment, with space for an entry of `payload` bytes. Starts a new
    /// cold segment if necessary. `None` if no file can be spared for that.
    pub fn cold_group(&mut self, payload: u64) -> io::Result<Option<Group>> {
        if let Some(group) = self.next_cold_group().filter(|group| group.fits(payload)) {
            return Ok(Some(group));
        }
        self.seal_cold()?;
        // The spare must be replaceable, or the cold segment would take the reserve.
        let free_min = self.disk_low_bytes.max(self.segment_bytes);
        if self.spares.len() < SPARES || self.free_bytes < free_min {
            return Ok(None);
        }
        let spare = self.spares.pop_back().expect("there are spares");
        match self.disk.open(&spare.name) {
            Ok(file) => self.cold = Some(self.activate(COLD_FORMAT, &spare, file)?),
            Err(error) if is_starved(&error) => self.spares.push_back(spare),
            Err(error) => return Err(error),
        }
        self.changed = true;
        Ok(self.next_cold_group())
    }

    fn next_cold_group(&self) -> Option<Group> {
        self.cold.as_ref().map(|cold| Group::new(cold.capacity - cold.position))
    }

    /// Writes and syncs a group from [`Segments::cold_group`]. Returns the segment, the positions of
    /// the payloads and the group's length.
    pub fn write_cold(&mut self, group: &Group) -> io::Result<(Arc<Segment>, Vec<u32>, u64)> {
        let cold = self.cold.as_mut().expect("a cold group is made for an open cold segment");
        let (positions, length) = cold.write(group, 0)?;
        cold.segment.file.sync().inspect_err(|_| self.sync_failed = true)?;
        cold.write_sync_marker()?;
        Ok((Arc::clone(&cold.segment), positions, length))
    }

    pub fn is_open_cold(&self, seq: SegmentSeq) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.segment.seq == seq)
    }

    /// Seals the cold segment, if one is open. That releases its unused space and lets it be
    /// compacted.
    pub fn seal_cold(&mut self) -> io::Result<()> {
        let Some(mut cold) = self.cold.take() else { return Ok(()) };
        cold.trim()?;
        self.record_sync_result(cold.segment.file.sync())?;
        self.add_sealed(cold);
        Ok(())
    }
}
