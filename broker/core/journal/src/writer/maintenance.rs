//! Maintenance between two groups: spare segments, the disk level and the steps of a compaction.
//!
//! A compaction frees one segment. Each shard sends a *plan* of the records that it still needs
//! there. The writer copies them, and frees the segment once every shard has released it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tracing::{info, warn};

use super::compactor::CompactionState;
use super::segments::release_surplus;
use super::{TICK, Writer};
use crate::DiskLevel;
use crate::segment::Segment;
use crate::shared::{CompactionCause, Completion};

impl Writer {
    pub(super) fn maintenance_due(&self) -> bool {
        self.now.saturating_duration_since(self.last_maintenance) >= TICK
            || self.segments.changed
            || (self.shared.level() == DiskLevel::Ok
                && self.segments.has_long_entry_list(self.shared.entry_list_bytes_max))
    }

    /// Refills the spare segments, updates the disk level, and starts a compaction if one is
    /// needed.
    pub(super) fn maintain(&mut self) -> io::Result<()> {
        self.last_maintenance = self.now;
        self.segments.changed = false;
        self.segments.disk_low_bytes = self.shared.disk_low_bytes.load(Relaxed);
        self.compactor.dead_bytes_max = self.shared.dead_bytes_max.load(Relaxed);
        release_surplus(&mut self.segments, &self.shared)?;
        let level = self.segments.refill()?;
        self.report_writable_bytes();
        if self.shared.set_level(level) {
            log_disk_level(level, self.segments.free_bytes);
            let shards = 0..self.shared.shards();
            self.shared.notify_shards(shards.map(|shard| (shard, Completion::Disk(level))));
        }
        if level == DiskLevel::Ok {
            self.segments.seal_long_entry_lists(self.shared.entry_list_bytes_max)?;
        } else {
            self.segments.seal_cold()?;
        }
        if level == DiskLevel::Ok
            && self.metadata.has_many_short_lived_logs(self.segments.active().seq)
        {
            // Only a sealed segment can be compacted. If the roll fails, a later round retries.
            self.segments.roll()?;
        }
        self.update_manifest(None);
        self.segments.count_checkpoints(&self.metadata);
        self.segments.report(&self.shared.metrics);
        if self.shared.scrub.is_on() {
            self.shared.scrub.set_targets(self.segments.scrub_targets());
        }
        self.start_compaction(level);
        if cfg!(debug_assertions) {
            self.segments.assert_invariants();
        }
        Ok(())
    }

    fn start_compaction(&mut self, mut level: DiskLevel) {
        if self.shared.is_space_wanted.load(Relaxed) {
            level = level.max(DiskLevel::Low);
        }
        let has_corrupt_logs = self.shared.corrupt_logs.load(Relaxed) > 0;
        if matches!(self.compactor.state, CompactionState::Idle)
            && let Some(segment) = self
                .compactor
                .choose_segment(self.now, &self.segments, level, has_corrupt_logs)
                .or_else(|| self.compactor.choose_short_lived(&self.segments, &self.metadata))
        {
            self.request_plans(&segment, CompactionCause::Reclaim);
        }
        if matches!(self.compactor.state, CompactionState::Idle) {
            self.shared.is_space_wanted.store(false, Relaxed);
        }
    }

    /// Asks every shard what it still needs in `segment`.
    pub(super) fn request_plans(&mut self, segment: &Arc<Segment>, cause: CompactionCause) {
        self.compactor.start_planning(segment.seq, self.shared.shards(), cause);
        let shards = 0..self.shared.shards();
        let outcome = |shard| (shard, Completion::Compact { segment: Arc::clone(segment), cause });
        self.shared.notify_shards(shards.map(outcome));
    }

    /// Writes cold copies, and tells the shards to release the compacted segment once everything
    /// has been copied out of it. Call it only when the active segment is synced.
    pub(super) fn advance_compaction(&mut self) -> io::Result<()> {
        self.write_cold_copies()?;
        if let Some((segment, by_shard, targets)) = self.compactor.finish(&self.metadata) {
            let outcome = |copies| Completion::Moved { segment, targets: targets.clone(), copies };
            self.shared.notify_shards(by_shard.into_iter().map(outcome).enumerate());
            self.update_manifest(None);
            self.shared.manifest.add(self.now, true, |changes| changes.unlist_segment(segment));
        }
        Ok(())
    }

    /// Writes one group of the copies that wait for the cold segment. Without a cold segment they
    /// go to the active one.
    fn write_cold_copies(&mut self) -> io::Result<()> {
        let Some(payload) = self.compactor.next_cold_bytes() else {
            return Ok(());
        };
        let Some(mut group) = self.segments.cold_group(payload)? else {
            self.compactor.redirect_cold_copies();
            return Ok(());
        };
        self.compactor.add_cold_copies_to(&mut group);
        let began = Instant::now();
        let (segment, positions, bytes) = self.segments.write_cold(&group)?;
        self.shared.metrics.record_sync(began.elapsed(), group.len() as u64, bytes);
        self.complete_group(&segment, group, &positions);
        Ok(())
    }
}

fn log_disk_level(level: DiskLevel, free: u64) {
    match level {
        DiskLevel::Ok => info!(free, "the disk has free space again"),
        DiskLevel::Low => warn!(
            free,
            "the disk is nearly full: publishes are refused until space is freed, except \
             to queues of class vital"
        ),
        DiskLevel::Critical | DiskLevel::Full => warn!(
            ?level,
            free, "the disk is nearly full: publishes are refused until space is freed"
        ),
        DiskLevel::Starved => warn!(
            free,
            "publishes are refused until there is a file descriptor for the journal: raise \
             the limit of open files, or close connections"
        ),
    }
}
