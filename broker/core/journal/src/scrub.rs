//! The scrubber: a background thread that rereads every segment once per period to detect silent
//! corruption (bit rot). Cached or settled data is otherwise never read from disk, and a replica is
//! useful only if its data is intact when another is lost.
//!
//! The scrubber only reports. The journal thread takes the segment out of use, and each shard
//! decides which of its logs need the affected data ([`crate::JournalEvent::SegmentCorrupt`]).
//!
//! A corrupt metadata record that is still current is rewritten from memory, as is `store.json`. A
//! corrupt index file is deleted, and the next start rebuilds it. For headers, directories and
//! padding, compaction suffices. Unsynced space and spare files need no repair.

pub mod verify;

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tracing::{debug, error, warn};

use crate::DataDir;
use crate::data_dir::RepairError;
use crate::disk::Disk;
use crate::format::SegmentSeq;
use crate::recovery::index_file;
use crate::segment::{Segment, index_file_name};
use crate::shared::{Shared, Work};
use verify::{CorruptRange, SegmentVerifier, VerifyOutcome};

/// The longest pause between two reads, and the time between two looks at an empty or paused store.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The scrubber pauses while a write or sync has been running for at least this long.
const DISK_BUSY_THRESHOLD: Duration = Duration::from_millis(50);

/// A segment to scrub, and the end of its synced part.
#[derive(Clone, Debug)]
pub struct ScrubTarget {
    pub seq: SegmentSeq,
    /// Weak, so that a segment freed in the meantime can be recycled. The scrubber then skips it.
    pub segment: Weak<Segment>,
    pub synced_end: u64,
    pub sealed: bool,
}

/// State shared by the scrubber, the journal thread and the `JournalTuner`.
#[derive(Debug, Default)]
pub struct ScrubControl {
    /// Bytes per second. 0 pauses the scrubber.
    rate: AtomicU64,
    /// The time over which a pass is spread, and from the start of one to the next.
    period_ms: AtomicU64,
    targets: Mutex<Vec<ScrubTarget>>,
    stopping: Mutex<bool>,
    wake: Condvar,
}

impl ScrubControl {
    fn targets(&self) -> Vec<ScrubTarget> {
        self.targets.lock().clone()
    }

    pub fn set_rate(&self, bytes_per_second: u64) {
        if self.rate.swap(bytes_per_second, Relaxed) != bytes_per_second {
            self.wake.notify_all();
        }
    }

    pub fn set_period(&self, period: Duration) {
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        if self.period_ms.swap(period_ms, Relaxed) != period_ms {
            self.wake.notify_all();
        }
    }

    fn period(&self) -> Duration {
        Duration::from_millis(self.period_ms.load(Relaxed))
    }

    pub fn is_on(&self) -> bool {
        self.rate.load(Relaxed) > 0
    }

    /// Replaces the list of segments to scrub.
    pub fn set_targets(&self, targets: Vec<ScrubTarget>) {
        *self.targets.lock() = targets;
    }

    pub fn stop(&self) {
        *self.stopping.lock() = true;
        self.wake.notify_all();
    }

    /// Sleeps until the timeout passes or the rate changes. Returns `false` if the scrubber must
    /// stop.
    fn sleep(&self, timeout: Duration) -> bool {
        let mut stopping = self.stopping.lock();
        if !*stopping && !timeout.is_zero() {
            self.wake.wait_for(&mut stopping, timeout);
        }
        !*stopping
    }

    /// Sleeps for the time that `bytes` are due in a pass over `total` bytes. Returns `false` if
    /// the scrubber must stop.
    fn throttle(&self, bytes: u64, total: u64) -> bool {
        let until = Instant::now() + self.time_for(bytes, total);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if !self.sleep(left) {
                return false;
            }
            if left.is_zero() && self.is_on() {
                return true;
            }
            if !self.is_on() && !self.sleep(PAUSE_MAX) {
                return false;
            }
        }
    }

    fn time_for(&self, bytes: u64, total: u64) -> Duration {
        let rate = self.rate.load(Relaxed).max(1);
        let at_rate = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        let share = bytes as f64 / total.max(bytes).max(1) as f64;
        at_rate.max(self.period().mul_f64(share)).min(PAUSE_MAX)
    }
}

/// The scrubber of one journal.
pub struct Scrubber {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    data_dir: Arc<DataDir>,
    /// Corrupt locations already reported, kept while their segment exists.
    reported: HashSet<(SegmentSeq, u64)>,
    /// Selects the segment at which a pass starts.
    start: usize,
}

impl Scrubber {
    pub fn new(shared: Arc<Shared>, disk: Arc<dyn Disk>, data_dir: Arc<DataDir>) -> Scrubber {
        Scrubber { shared, disk, data_dir, reported: HashSet::new(), start: 0 }
    }

    /// Runs passes until stopped.
    pub fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let control = &shared.scrub;
        self.start = RandomState::new().hash_one(()) as usize;
        loop {
            let began = Instant::now();
            let total: u64 = control.targets().iter().map(|target| target.synced_end).sum();
            let is_due = control.is_on() && total > 0;
            if is_due && !self.run_pass(&mut |bytes| throttle_reads(&shared, bytes, total)) {
                return;
            }
            loop {
                let pause = if is_due { control.period() } else { PAUSE_MAX };
                let left = pause.saturating_sub(began.elapsed());
                if !control.sleep(left) {
                    return;
                }
                if left.is_zero() {
                    break;
                }
            }
        }
    }

    /// Verifies everything once. `pace` is called with the size of each read and returns whether to
    /// continue. Returns `false` if the pass was stopped.
    pub fn run_pass(&mut self, pace: &mut dyn FnMut(u64) -> bool) -> bool {
        let mut targets = self.shared.scrub.targets();
        // A broker that restarts more often than a pass takes must still reach every segment.
        let first = self.start % targets.len().max(1);
        targets.rotate_left(first);
        let there = |seq| targets.iter().any(|target| target.seq == seq);
        self.reported.retain(|(seq, _)| there(*seq));
        for target in &targets {
            if !self.verify_segment(target, pace) {
                return false;
            }
        }
        self.verify_identity();
        self.shared.metrics.scrub_passes.fetch_add(1, Relaxed);
        true
    }

    /// Whether this segment is a scrub target and is sealed.
    #[cfg(test)]
    pub fn has_sealed_target(&self, seq: u32) -> bool {
        let targets = self.shared.scrub.targets();
        targets.iter().any(|target| target.seq == SegmentSeq(seq) && target.sealed)
    }

    /// The position up to which this segment is scrubbed.
    #[cfg(test)]
    pub fn target_end(&self, seq: u32) -> u64 {
        let targets = self.shared.scrub.targets();
        let target = targets.iter().find(|target| target.seq == SegmentSeq(seq));
        target.map_or(0, |target| target.synced_end)
    }

    fn verify_segment(&mut self, target: &ScrubTarget, pace: &mut dyn FnMut(u64) -> bool) -> bool {
        let metrics = Arc::clone(&self.shared.metrics);
        let mut counted = |bytes| {
            metrics.scrub_bytes.fetch_add(bytes, Relaxed);
            pace(bytes)
        };
        let mut corrupt_ranges = Vec::new();
        match (SegmentVerifier { target }).run(&mut counted, &mut corrupt_ranges) {
            Ok(VerifyOutcome::Complete) => {}
            // The segment was freed during the pass, or its header is already known to be corrupt.
            Ok(VerifyOutcome::Gone) => return true,
            Ok(VerifyOutcome::Stopped) => return false,
            Err(error) => {
                warn!(segment = target.seq.0, %error, "could not scrub a segment; will retry");
                return true;
            }
        }
        if corrupt_ranges.is_empty() {
            if target.sealed {
                self.verify_index_file(target);
            }
        } else {
            self.report_corruption(target.seq, corrupt_ranges);
        }
        true
    }

    fn report_corruption(&mut self, seq: SegmentSeq, corrupt_ranges: Vec<CorruptRange>) {
        for CorruptRange { range, what } in &corrupt_ranges {
            if self.reported.insert((seq, range.start)) {
                self.shared.metrics.damage_found.fetch_add(1, Relaxed);
                error!(
                    segment = seq.0,
                    position = range.start,
                    bytes = range.end - range.start,
                    "synced data on this broker's disk is damaged: {what}. Data that is still \
                     needed is copied elsewhere or fetched from other replicas; check the disk"
                );
            }
        }
        let corrupt_ranges = corrupt_ranges.into_iter().map(|harm| harm.range).collect();
        self.shared.send(Work::Corrupt { segment: seq, corrupt_ranges });
    }

    /// Removes the index file of a valid segment if the file is corrupt. Recovery rebuilds it.
    fn verify_index_file(&mut self, target: &ScrubTarget) {
        let Some(segment) = target.segment.upgrade() else { return };
        let Some(nonce) = segment.nonce() else { return };
        let name = index_file_name(target.seq);
        let whole = match self.disk.open(&name) {
            Ok(file) => index_file::read(&file, &nonce, target.synced_end).is_some(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => return debug!(name, %error, "could not scrub an index file"),
        };
        if whole {
            return;
        }
        // Report this only for a segment in use. A freed segment's index file has simply been
        // removed.
        drop(segment);
        if target.segment.upgrade().is_none() {
            return;
        }
        self.shared.metrics.damage_found.fetch_add(1, Relaxed);
        let said = self.disk.remove(&name);
        error!(name, ?said, "a segment's index file is damaged; the next restart rebuilds it");
    }

    fn verify_identity(&self) {
        match self.data_dir.repair_identity() {
            Ok(None) => {}
            Ok(Some(what)) => {
                self.shared.metrics.damage_found.fetch_add(1, Relaxed);
                error!("the data directory's identity file is damaged: {what}. It was rewritten");
            }
            Err(RepairError::SyncFailed(error)) => self.shared.send(Work::SyncFailed(error)),
            Err(RepairError::Io(error)) => {
                error!(%error, "the data directory's identity file is damaged or unreadable: the next start would fail")
            }
        }
    }
}

/// Applies the rate limit for `bytes`, then waits while a slow write or sync is in progress.
fn throttle_reads(shared: &Shared, bytes: u64, total: u64) -> bool {
    if !shared.scrub.throttle(bytes, total) {
        return false;
    }
    while shared.metrics.busy_for().is_some_and(|busy| busy >= DISK_BUSY_THRESHOLD) {
        if !shared.scrub.sleep(DISK_BUSY_THRESHOLD) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_spread_over_its_period_within_the_rate_limit() {
        const MIB: u64 = 1024 * 1024;
        let control = ScrubControl::default();
        control.set_rate(8 * MIB);
        control.set_period(Duration::from_secs(65_536));
        assert_eq!(control.time_for(MIB, 32_768 * MIB), Duration::from_secs(2));
        assert_eq!(control.time_for(MIB, 1 << 50), Duration::from_millis(125));
        assert_eq!(control.time_for(MIB, 64 * MIB), PAUSE_MAX);
    }
}
