//! The journal thread and its group commit loop: collects the shards' entries, writes them as one
//! group, syncs it with one fdatasync and notifies the shards. Between groups it maintains the
//! segments.
//!
//! One round of [`Writer::serve`]:
//!
//! 1. Wait for work from the shards.
//! 2. Write one *group*: their entries in order, and a few copies for the running compaction.
//! 3. Sync it, and write a *sync marker* behind it. Recovery takes damage before a marker for
//!    corruption, and damage after the last marker for a torn write.
//! 4. Tell the shards, and then the *manifest*, a separate file that lists what must be on disk.
//! 5. Once a second, or when segments change, run the maintenance of `writer/maintenance.rs`.
//!
//! A *settle* is a consumer's ack or reject. A *probe* is a sync without entries, which shows that
//! the disk still responds.
//!
//! *Invariant:* a shard hears that an entry is durable only after the sync of step 3 (G1).

mod compactor;
mod corruption;
mod early_reuse;
mod group_commit;
mod linger;
mod maintenance;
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

use tracing::error;

use crate::JournalConfig;
use crate::format::{EntryHeader, EntryKind, SegmentSeq, Stamp};
use crate::index::Location;
use crate::metadata_index::{MetadataIndex, MetadataRef};
use crate::segment::Segment;
use crate::shared::{Completion, Copied, CopyItem, Entry, Shared, Work};
use compactor::Compactor;
use early_reuse::FillRate;
use group_commit::{Group, Origin};
use linger::SettleLinger;
use segments::Preparer;

/// Maximum payload bytes per group, which the last entry and compaction's copies may exceed. Bounds
/// the duration of one fdatasync, and so the wait of the next message.
const GROUP_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Maximum entries per group, without compaction's copies. Bounds the size of its directory.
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
    fill_rate: FillRate,
    /// Submitted but not yet written. Bounded by `waiting_bytes_max`, through `has_capacity`.
    queue: VecDeque<Queued>,
    /// The part of `waiting_bytes` that the writer has taken from the shards.
    taken_bytes: u64,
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
            fill_rate: FillRate::new(config.early_reuse_bytes_per_second),
            queue,
            taken_bytes: 0,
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
        self.queue.clear();
        self.shared.metrics.waiting_bytes.fetch_sub(std::mem::take(&mut self.taken_bytes), Relaxed);
        self.segments.persist_sync_failure(&failure.to_string());
        self.shared.notify_failure(&failure.to_string());
    }

    fn serve(&mut self) -> io::Result<()> {
        self.shared.metrics.mark_busy();
        self.maintain()?;
        let mut linger = SettleLinger::default();
        let mut wait_max = TICK;
        let mut last_work = Instant::now();
        loop {
            let (work, stopping) = self.wait_for_work(wait_max, &mut linger)?;
            if !work.is_empty() || self.has_backlog() || stopping {
                last_work = Instant::now();
            }
            // An idle journal prepares its next segment, one step in each round.
            let is_preparing = last_work.elapsed() >= TICK && self.prepare()?;
            wait_max = if is_preparing { Duration::ZERO } else { TICK };

            self.now = Instant::now();
            // A request that arrives after this round's sync needs a sync of its own.
            let wants_probe = self.shared.take_probe_request();
            let wrote = self.commit_group(work, &mut linger)?;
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

    /// Whether earlier rounds have left entries or compaction copies to write.
    fn has_backlog(&self) -> bool {
        !self.queue.is_empty() || self.compactor.has_copies()
    }

    /// Returns the shards' new work, and whether the journal is stopping. Waits if there is
    /// nothing that could be written now, and briefly if there are only settles.
    fn wait_for_work(
        &mut self,
        wait_max: Duration,
        linger: &mut SettleLinger,
    ) -> io::Result<(Vec<Work>, bool)> {
        let has_backlog = self.has_backlog();
        let can_write_backlog = has_backlog && !self.segments.stalled;
        let (mut work, mut stopping) = self.shared.take_work(Duration::ZERO);
        if work.is_empty() && !stopping && !can_write_backlog {
            self.segments.write_sync_marker()?;
            self.shared.metrics.mark_idle();
            (work, stopping) = self.shared.take_work(wait_max);
        }
        if !work.is_empty() && !has_backlog && !stopping {
            // Acks alone may wait briefly for a publish to share their sync.
            linger.wait(&self.shared, &mut work);
        }
        self.shared.metrics.mark_busy();
        Ok((work, stopping))
    }

    /// Writes and syncs one group. Returns whether there was one.
    fn commit_group(&mut self, work: Vec<Work>, linger: &mut SettleLinger) -> io::Result<bool> {
        let Some(written) = self.accept_and_write(work)? else { return Ok(false) };
        let only_settles = written.group.headers.iter().all(EntryHeader::is_settle);
        self.sync_and_notify(written)?;
        if only_settles {
            linger.settles_synced(&self.shared);
        }
        Ok(true)
    }

    /// Syncs a final sync marker, and tells the manifest that nothing follows it.
    fn close(&mut self) -> io::Result<()> {
        self.segments.close()?;
        self.shared.manifest.add(self.now, true, |changes| self.segments.list_closed(changes));
        Ok(())
    }

    /// Tells the manifest about the segments, and about a `group` that has become durable. Call it only
    /// when all writes are synced.
    fn update_manifest(&mut self, group: Option<&Group>) {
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

    /// The first half of a round: queues `work` and writes one group, if anything is waiting.
    fn accept_and_write(&mut self, work: Vec<Work>) -> io::Result<Option<Written>> {
        self.taken_bytes += cost_of(&work);
        for one in work {
            self.accept(one)?;
        }
        self.write_group()
    }

    /// The second half of a round: syncs the group and notifies the shards.
    fn sync_and_notify(&mut self, written: Written) -> io::Result<()> {
        let Written { group, positions, bytes, write_time } = written;
        let began = Instant::now();
        self.segments.sync()?;
        self.shared.metrics.record_sync(began.elapsed(), group.len() as u64, bytes);
        self.shared.metrics.add_to_sync_totals(write_time + began.elapsed());
        // Write the sync marker before notifying anyone. In the other order, a kill in between
        // would make later corruption of this confirmed group look like a torn write.
        self.segments.write_sync_marker()?;
        self.complete_group(&self.segments.active(), group, &positions);
        self.advance_compaction()?;
        self.reuse_early();
        if cfg!(debug_assertions) {
            self.segments.assert_invariants();
        }
        Ok(())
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
        debug_assert!(
            !self.segments.has_unsynced_group,
            "a shard is notified only after a sync (G1)"
        );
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
        self.taken_bytes -= group.cost;
        self.shared.metrics.waiting_bytes.fetch_sub(group.cost, Relaxed);
        let to_notify =
            placed.into_iter().enumerate().filter(|(_, positions)| !positions.is_empty());
        let outcome = |positions| Completion::Durable { segment: Arc::clone(segment), positions };
        self.shared.notify_shards(to_notify.map(|(shard, positions)| (shard, outcome(positions))));
        self.update_manifest(Some(&group));
    }

    fn discard_until_stopped(&mut self) {
        loop {
            self.shared.take_probe_request();
            let (work, stopping) = self.shared.take_work(TICK);
            if stopping {
                return;
            }
            self.shared.metrics.waiting_bytes.fetch_sub(cost_of(&work), Relaxed);
        }
    }
}

/// What `work` has added to `waiting_bytes`.
fn cost_of(work: &[Work]) -> u64 {
    let costs = work.iter().map(|work| match work {
        Work::Entries { entries, .. } => entries.iter().map(Entry::cost).sum(),
        Work::Plan { .. } | Work::Released { .. } | Work::Corrupt { .. } | Work::SyncFailed(_) => 0,
    });
    costs.sum()
}

/// The entry kind of a batch copied by compaction.
const COPY: EntryKind = EntryKind::Copy;

/// Builds the entry for a copied batch, which keeps the generation of its original.
fn copy_of(batch: &bellwether_log::Batch, generation: Stamp) -> Entry {
    let header = crate::logs::batch_header(COPY, generation, batch);
    Entry { header, payload: batch.bytes().clone() }
}
