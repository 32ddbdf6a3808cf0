//! The journal thread and its group commit loop: collects the shards' entries, writes them as one
//! group, syncs it with one fdatasync and notifies the shards. Between groups it maintains the
//! segments.

mod compactor;
mod corruption;
mod group_commit;
mod linger;
mod segments;

#[cfg(any(test, feature = "simulation"))]
mod stepped;

pub use segments::{RecoveredSegments, Segments, entry_bytes_max};
#[cfg(any(test, feature = "simulation"))]
pub use stepped::SteppedJournal;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::index::Location;
use crate::metadata_index::{MetadataIndex, MetadataRef};
use crate::segment::Segment;
use crate::shared::{Completion, Copied, CopyItem, Entry, Shared, Work};
use crate::{DiskLevel, JournalConfig};
use compactor::{CompactionState, Compactor};
use group_commit::{Group, Origin};
use linger::SettleLinger;
use segments::{Preparer, release_surplus};

/// Maximum payload bytes per group, which the last entry may exceed. Bounds the duration of one
/// fdatasync, and so the wait of the next message.
const GROUP_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Maximum entries per group. Bounds the size of its directory.
const GROUP_ENTRIES_MAX: usize = 16 * 1024;

/// Maintenance interval when nothing else wakes the thread. Segment preparation starts after one
/// such interval without work.
const TICK: Duration = Duration::from_secs(1);

/// An item in the writer's queue.
enum Queued {
    Entry(usize, Entry),
    /// Queued after the checkpoints that it depends on. Freeing the segment before they are durable
    /// would lose records that a replay still needs.
    Plan {
        shard: usize,
        segment: SegmentSeq,
        items: Vec<CopyItem>,
    },
}

pub struct Writer {
    shared: Arc<Shared>,
    segments: Segments,
    metadata: MetadataIndex,
    compactor: Compactor,
    preparer: Preparer,
    /// Submitted but not yet written. Bounded by `waiting_bytes_max`, through `has_capacity`.
    queue: VecDeque<Queued>,
    /// The start time of the current round.
    now: Instant,
    last_maintenance: Instant,
}

/// A group that is written but not yet synced.
struct Written {
    group: Group,
    positions: Vec<u32>,
    bytes: u64,
    write_time: Duration,
}

impl Writer {
    /// `held` are the segments of the logs that recovery has found corrupt.
    pub fn new(
        shared: Arc<Shared>,
        segments: Segments,
        metadata: MetadataIndex,
        held: BTreeSet<SegmentSeq>,
        config: &JournalConfig,
        now: Instant,
    ) -> Writer {
        let compactor = Compactor::new(config.dead_bytes_max, held);
        let preparer = Preparer::new(config.prepare_bytes);
        let queue = VecDeque::new();
        shared.writable_bytes.store(segments.writable_bytes(), Relaxed);
        Writer {
            shared,
            segments,
            metadata,
            compactor,
            preparer,
            queue,
            now,
            last_maintenance: now,
        }
    }

    /// Runs until stopped. A failed write or sync also ends all writing: the disk's contents are
    /// then unknown, and a retry could report data as durable that the kernel has already
    /// discarded.
    pub fn run(mut self) {
        if let Err(failure) = self.serve() {
            self.report_failure(&failure);
            self.discard_until_stopped();
        }
    }

    /// Marks the data directory if a sync failed, and tells the shards that nothing more will be
    /// durable.
    fn report_failure(&mut self, failure: &io::Error) {
        // A failed journal must not be reported as stalled.
        self.shared.metrics.mark_idle();
        error!(error = %failure, "the journal failed; nothing more will be durable");
        self.segments.persist_sync_failure(&failure.to_string());
        self.shared.notify_failure(&failure.to_string());
    }

    fn serve(&mut self) -> io::Result<()> {
        self.shared.metrics.mark_busy();
        self.maintain()?;
        let mut linger = SettleLinger::default();
        let mut idle_wait = TICK;
        let mut last_work = Instant::now();
        loop {
            let busy = !self.queue.is_empty() || self.compactor.has_copies();
            let (mut work, mut stopping) = self.shared.take_work(Duration::ZERO);
            let stalled = busy && self.segments.stalled;
            if work.is_empty() && !stopping && (!busy || stalled) {
                self.segments.write_sync_marker()?;
                self.shared.metrics.mark_idle();
                (work, stopping) = self.shared.take_work(idle_wait);
            }
            if !work.is_empty() && !busy && !stopping {
                linger.wait(&self.shared, &mut work);
            }
            self.shared.metrics.mark_busy();
            if !work.is_empty() || busy || stopping {
                last_work = Instant::now();
            }
            let idle = last_work.elapsed() >= TICK;
            idle_wait = if idle && self.prepare()? { Duration::ZERO } else { TICK };
            self.now = Instant::now();
            // A request that arrives after this round's sync needs a sync of its own.
            let wants_probe = self.shared.take_probe_request();
            let written = self.write_some(work)?;
            let wrote = written.is_some();
            if let Some(written) = written {
                let only_settles = written.group.headers.iter().all(EntryHeader::is_settle);
                self.sync(written)?;
                if only_settles {
                    linger.settles_synced(&self.shared);
                }
            }
            if wants_probe && !wrote {
                self.probe()?;
            }
            if stopping && !wrote {
                return self.close();
            }
            if self.maintenance_due() {
                self.maintain()?;
            }
        }
    }

    /// Syncs a final sync marker, and tells the manifest that nothing follows it.
    fn close(&mut self) -> io::Result<()> {
        self.segments.close()?;
        self.shared.manifest.add(self.now, true, |changes| self.segments.list_closed(changes));
        Ok(())
    }

    /// Tells the manifest about the segments, and about a `group` that has become durable. Call it only
    /// when all writes are synced.
    fn list_progress(&mut self, group: Option<&Group>) {
        self.shared.manifest.add(self.now, self.segments.has_newly_sealed(), |changes| {
            self.segments.list_progress(changes);
            for (header, payload) in group.into_iter().flat_map(Group::submitted) {
                changes.add_entry(header, payload);
            }
        });
    }

    /// Measures the disk with one small write and its sync.
    fn probe(&mut self) -> io::Result<()> {
        let began = Instant::now();
        self.segments.rewrite_sync_marker()?;
        self.segments.sync()?;
        self.shared.metrics.add_to_sync_totals(began.elapsed());
        Ok(())
    }

    /// Runs one step of segment preparation. Returns whether to go on.
    fn prepare(&mut self) -> io::Result<bool> {
        self.preparer.step(&mut self.segments, &self.shared)
    }

    fn maintenance_due(&self) -> bool {
        self.now.saturating_duration_since(self.last_maintenance) >= TICK
            || self.segments.changed
            || (self.shared.level() == DiskLevel::Ok
                && self.segments.has_long_entry_list(self.shared.entry_list_bytes_max))
    }

    /// The first half of a round: queues `work` and writes one group, if anything is waiting.
    fn write_some(&mut self, work: Vec<Work>) -> io::Result<Option<Written>> {
        for one in work {
            self.accept(one)?;
        }
        self.write_group()
    }

    /// The second half of a round: syncs the group and notifies the shards.
    fn sync(&mut self, written: Written) -> io::Result<()> {
        let Written { group, positions, bytes, write_time } = written;
        let began = Instant::now();
        self.segments.sync()?;
        self.shared.metrics.record_sync(began.elapsed(), group.len() as u64, bytes);
        self.shared.metrics.add_to_sync_totals(write_time + began.elapsed());
        // Write the sync marker before notifying anyone. If the broker were killed in between,
        // corruption of this group would look like a torn write.
        self.segments.write_sync_marker()?;
        self.complete_group(&self.segments.active(), group, &positions);
        self.advance_compaction()
    }

    fn accept(&mut self, work: Work) -> io::Result<()> {
        match work {
            Work::Entries { shard, entries } => {
                self.queue.extend(entries.into_iter().map(|entry| Queued::Entry(shard, entry)));
            }
            Work::Plan { shard, segment, items } => {
                self.queue.push_back(Queued::Plan { shard, segment, items });
            }
            Work::Corrupt { segment, corrupt_ranges } => {
                self.handle_corruption(segment, corrupt_ranges)?
            }
            Work::SyncFailed(error) => self.segments.record_sync_result(Err(error))?,
            Work::Released { segment } => {
                if self.compactor.record_release(segment) {
                    self.metadata.remove_segment(segment);
                    self.segments.free(segment)?;
                    self.shared.metrics.segments_freed.fetch_add(1, Relaxed);
                }
            }
        }
        Ok(())
    }

    /// Writes one group of waiting entries, if there are any.
    fn write_group(&mut self) -> io::Result<Option<Written>> {
        let mut group = self.build_group();
        if group.is_empty()
            && let Some(payload) = self.next_payload_bytes()
        {
            // The next entry does not fit, so roll to a new segment.
            if !self.segments.roll_for(payload)? {
                return Ok(None);
            }
            group = self.build_group();
        }
        if group.is_empty() {
            self.advance_compaction()?;
            return Ok(None);
        }
        let began = Instant::now();
        let (positions, bytes) = self.segments.write(&group)?;
        Ok(Some(Written { group, positions, bytes, write_time: began.elapsed() }))
    }

    /// The size of the entry that the last group had no space for.
    fn next_payload_bytes(&self) -> Option<u64> {
        match self.queue.front() {
            Some(Queued::Entry(_, entry)) => Some(entry.payload.len() as u64),
            Some(Queued::Plan { .. }) | None => self.compactor.next_ready_bytes(),
        }
    }

    /// Tells the shards how much more they may append.
    fn report_writable_bytes(&self) {
        let bytes = self.segments.writable_bytes().saturating_sub(self.compactor.bytes_to_copy());
        self.shared.writable_bytes.store(bytes, Relaxed);
    }

    fn build_group(&mut self) -> Group {
        let mut group = Group::new(self.segments.remaining_bytes());
        while group.payload_bytes() < GROUP_BYTES_MAX
            && group.len() < GROUP_ENTRIES_MAX
            && let Some(next) = self.queue.pop_front()
        {
            match next {
                Queued::Entry(shard, entry) if group.fits(entry.payload.len() as u64) => {
                    group.cost += entry.cost();
                    group.push(Origin::Shard(shard), entry);
                }
                Queued::Entry(..) => {
                    self.queue.push_front(next);
                    break;
                }
                Queued::Plan { shard, segment, items } => {
                    self.compactor.add_plan(shard, segment, items);
                }
            }
        }
        // Each group carries a few compaction copies, so compaction progresses under load and never
        // delays an append for long.
        self.compactor.prepare(self.now, &self.shared, &self.metadata, &mut self.segments);
        self.compactor.add_copies_to(&mut group);
        group
    }

    /// Reports a durable group to the shards, the compactor, the metadata index and the manifest.
    fn complete_group(&mut self, segment: &Arc<Segment>, group: Group, positions: &[u32]) {
        let mut placed: Vec<Vec<u32>> = vec![Vec::new(); self.shared.shards()];
        for (index, position) in positions.iter().enumerate() {
            let (origin, header) = (group.origins[index], group.headers[index]);
            match origin {
                Origin::Shard(shard) => placed[shard].push(*position),
                Origin::Copy { shard, messages: has_messages, span } => {
                    let (generation, base) = (header.generation, header.base);
                    let location = Location {
                        segment: segment.seq,
                        position: *position,
                        length: header.length,
                        count: header.count,
                        has_messages,
                    };
                    let copied =
                        Copied { queue: header.queue, generation, base, location, span: None };
                    self.compactor.record_copy(shard, copied, span, segment);
                }
                Origin::Metadata => {}
            }
            if header.is_metadata() {
                let position = *position;
                self.metadata.insert(MetadataRef { header, segment: segment.seq, position });
            }
        }
        group.count_bytes(&self.shared.metrics);
        self.report_writable_bytes();
        self.shared.metrics.waiting_bytes.fetch_sub(group.cost, Relaxed);
        let to_notify =
            placed.into_iter().enumerate().filter(|(_, positions)| !positions.is_empty());
        let outcome = |positions| Completion::Durable { segment: Arc::clone(segment), positions };
        self.shared.notify_shards(to_notify.map(|(shard, positions)| (shard, outcome(positions))));
        self.list_progress(Some(&group));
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

    /// Writes cold copies, and tells the shards to release the compacted segment once everything
    /// has been copied out of it. Call it only when the active segment is synced.
    fn advance_compaction(&mut self) -> io::Result<()> {
        self.write_cold_copies()?;
        if let Some((segment, by_shard, targets)) = self.compactor.finish(&self.metadata) {
            let outcome = |copies| Completion::Moved { segment, targets: targets.clone(), copies };
            self.shared.notify_shards(by_shard.into_iter().map(outcome).enumerate());
            self.list_progress(None);
            self.shared.manifest.add(self.now, true, |changes| changes.unlist_segment(segment));
        }
        Ok(())
    }

    /// Refills the spare segments, updates the disk level, and starts a compaction if one is
    /// needed.
    fn maintain(&mut self) -> io::Result<()> {
        self.last_maintenance = self.now;
        self.segments.changed = false;
        self.segments.disk_low_bytes = self.shared.disk_low_bytes.load(Relaxed);
        self.compactor.dead_bytes_max = self.shared.dead_bytes_max.load(Relaxed);
        release_surplus(&mut self.segments, &self.shared)?;
        let level = self.segments.refill()?;
        self.report_writable_bytes();
        if self.shared.set_level(level) {
            let free = self.segments.free_bytes;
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
        self.list_progress(None);
        self.segments.count_checkpoints(&self.metadata);
        self.segments.report(&self.shared.metrics);
        if self.shared.scrub.is_on() {
            self.shared.scrub.set_targets(self.segments.scrub_targets());
        }
        self.start_compaction(level);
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
            self.compactor.start_planning(segment.seq, self.shared.shards());
            let shards = 0..self.shared.shards();
            let outcome = |shard| (shard, Completion::Compact { segment: Arc::clone(&segment) });
            self.shared.notify_shards(shards.map(outcome));
        }
        if matches!(self.compactor.state, CompactionState::Idle) {
            self.shared.is_space_wanted.store(false, Relaxed);
        }
    }

    fn discard_until_stopped(&mut self) {
        let costs = self.queue.drain(..).map(|queued| match queued {
            Queued::Entry(_, entry) => entry.cost(),
            Queued::Plan { .. } => 0,
        });
        let mut refused: u64 = costs.sum();
        loop {
            self.shared.metrics.waiting_bytes.fetch_sub(refused, Relaxed);
            self.shared.take_probe_request();
            let (work, stopping) = self.shared.take_work(TICK);
            if stopping {
                return;
            }
            let costs = work.iter().map(|work| match work {
                Work::Entries { entries, .. } => entries.iter().map(Entry::cost).sum(),
                Work::Plan { .. }
                | Work::Released { .. }
                | Work::Corrupt { .. }
                | Work::SyncFailed(_) => 0,
            });
            refused = costs.sum();
        }
    }
}

/// The entry kind of a batch copied by compaction.
const COPY: EntryKind = EntryKind::Copy;

/// Builds the entry for a copied batch, which keeps the generation of its original.
fn copy_of(batch: &bellwether_log::Batch, generation: Stamp) -> Entry {
    let header = crate::logs::batch_header(COPY, generation, batch);
    Entry { header, payload: batch.bytes().clone() }
}
