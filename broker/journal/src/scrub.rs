//! Looking after what lies still: reads every segment again and again, a little at a time, and says where synced bytes are not
//! what was written. A disk rots in silence, and what is served from memory or already settled is never read; the copies of a
//! queue are only worth what they hold when another one is lost.
//!
//! It decides nothing. The journal thread takes the segment out of use, and each shard says which of its logs need what lies there
//! ([`crate::Progress::Suspect`]).

pub mod walk;

use std::collections::HashSet;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tracing::{debug, error, warn};

use self::walk::{Harm, Walk, Walked};
use crate::StoreFolder;
use crate::disk::Disk;
use crate::format::SegmentSeq;
use crate::recovery::side;
use crate::segment::{Segment, side_name};
use crate::shared::{Shared, Work};
use crate::store::MendError;

/// A pass begins no sooner than this after the one before began: a small store is not read all the time.
const PASS_EVERY: Duration = Duration::from_secs(15);

/// A write or sync that has been under way for so long has the disk to itself.
const DISK_IS_BUSY: Duration = Duration::from_millis(50);

/// A segment, and how far of it is synced.
#[derive(Clone, Debug)]
pub struct Sight {
    pub seq: SegmentSeq,
    /// Not held: a segment that is freed meanwhile is used again, and looked at no more.
    pub segment: Weak<Segment>,
    pub until: u64,
    pub sealed: bool,
}

/// What the scrub, the journal thread and who turns its rate share.
#[derive(Debug, Default)]
pub struct Scrubbing {
    /// Bytes a second; 0: it rests.
    rate: AtomicU64,
    sights: Mutex<Vec<Sight>>,
    stopping: Mutex<bool>,
    wake: Condvar,
}

impl Scrubbing {
    fn sights(&self) -> Vec<Sight> {
        self.sights.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_rate(&self, bytes_per_second: u64) {
        if self.rate.swap(bytes_per_second, Relaxed) != bytes_per_second {
            self.wake.notify_all();
        }
    }

    pub fn is_on(&self) -> bool {
        self.rate.load(Relaxed) > 0
    }

    /// What there is to look at now.
    pub fn show(&self, sights: Vec<Sight>) {
        *self.sights.lock().unwrap_or_else(PoisonError::into_inner) = sights;
    }

    pub fn stop(&self) {
        *self.stopping.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.wake.notify_all();
    }

    /// Rests for so long, or until the rate changes. `false`: it is to stop.
    fn rest(&self, patience: Duration) -> bool {
        let stopping = self.stopping.lock().unwrap_or_else(PoisonError::into_inner);
        let stopping = if *stopping || patience.is_zero() {
            stopping
        } else {
            self.wake.wait_timeout(stopping, patience).unwrap_or_else(PoisonError::into_inner).0
        };
        !*stopping
    }

    /// So many bytes were read: rests for what they may take. `false`: it is to stop.
    fn pace(&self, bytes: u64) -> bool {
        let until = Instant::now() + self.takes(bytes);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if !self.rest(left) {
                return false;
            }
            if left.is_zero() && self.is_on() {
                return true;
            }
            if !self.is_on() && !self.rest(PASS_EVERY) {
                return false;
            }
        }
    }

    fn takes(&self, bytes: u64) -> Duration {
        let rate = self.rate.load(Relaxed).max(1);
        Duration::from_micros(bytes.saturating_mul(1_000_000) / rate).min(PASS_EVERY)
    }
}

/// The scrub of one journal.
pub struct Scrub {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    folder: Arc<StoreFolder>,
    /// Damage that was told of already, while its segment is there.
    known: HashSet<(SegmentSeq, u64)>,
}

impl Scrub {
    pub fn new(shared: Arc<Shared>, disk: Arc<dyn Disk>, folder: Arc<StoreFolder>) -> Scrub {
        Scrub { shared, disk, folder, known: HashSet::new() }
    }

    /// Until it is told to stop.
    pub fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut pace = |bytes| paced(&shared, bytes);
        loop {
            let next = Instant::now() + PASS_EVERY;
            if shared.scrubbing.is_on() && !self.pass(&mut pace) {
                return;
            }
            while Instant::now() < next {
                if !shared.scrubbing.rest(next.saturating_duration_since(Instant::now())) {
                    return;
                }
            }
        }
    }

    /// Looks at everything once. `pace` is told of every few bytes, and says whether to go on. `false`: it did not.
    pub fn pass(&mut self, pace: &mut dyn FnMut(u64) -> bool) -> bool {
        let sights = self.shared.scrubbing.sights();
        let there = |seq| sights.iter().any(|sight| sight.seq == seq);
        self.known.retain(|(seq, _)| there(*seq));
        for sight in &sights {
            if !self.look(sight, pace) {
                return false;
            }
        }
        self.look_at_identity();
        self.shared.metrics.scrub_passes.fetch_add(1, Relaxed);
        true
    }

    /// Whether this segment is one that it looks at, and sealed.
    #[cfg(test)]
    pub fn looks_at(&self, seq: u32) -> bool {
        let sights = self.shared.scrubbing.sights();
        sights.iter().any(|sight| sight.seq == SegmentSeq(seq) && sight.sealed)
    }

    /// How far it looks at this segment.
    #[cfg(test)]
    pub fn looks_until(&self, seq: u32) -> u64 {
        let sights = self.shared.scrubbing.sights();
        let sight = sights.iter().find(|sight| sight.seq == SegmentSeq(seq));
        sight.map_or(0, |sight| sight.until)
    }

    fn look(&mut self, sight: &Sight, pace: &mut dyn FnMut(u64) -> bool) -> bool {
        let metrics = Arc::clone(&self.shared.metrics);
        let mut counted = |bytes| {
            metrics.scrub_bytes.fetch_add(bytes, Relaxed);
            pace(bytes)
        };
        let mut harms = Vec::new();
        match (Walk { sight }).run(&mut counted, &mut harms) {
            Ok(Walked::Whole) => {}
            // Freed, or cut short: what was found all the same is told.
            Ok(Walked::Gone) => return true,
            Ok(Walked::Stopped) => return false,
            Err(error) => {
                warn!(segment = sight.seq.0, %error, "a segment could not be looked at; it is tried again");
                return true;
            }
        }
        if harms.is_empty() {
            if sight.sealed {
                self.look_at_directory(sight);
            }
        } else {
            self.tell(sight.seq, harms);
        }
        true
    }

    fn tell(&mut self, seq: SegmentSeq, harms: Vec<Harm>) {
        for Harm { range, what } in &harms {
            if self.known.insert((seq, range.start)) {
                self.shared.metrics.damage_found.fetch_add(1, Relaxed);
                error!(
                    segment = seq.0,
                    position = range.start,
                    bytes = range.end - range.start,
                    "synced data on this broker's disk is damaged: {what}. What is still needed of it is taken elsewhere, or fetched anew; look at the disk"
                );
            }
        }
        let harms = harms.into_iter().map(|harm| harm.range).collect();
        self.shared.send(Work::Damaged { segment: seq, harms });
    }

    /// The directory of a segment that is whole is made again from it, as at a restart.
    fn look_at_directory(&mut self, sight: &Sight) {
        let Some(segment) = sight.segment.upgrade() else { return };
        let Some(nonce) = segment.nonce() else { return };
        let name = side_name(sight.seq);
        let whole = match self.disk.open(&name) {
            Ok(file) => side::read(&file, &nonce, sight.until).is_some(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => return debug!(name, %error, "a directory could not be looked at"),
        };
        if whole {
            return;
        }
        // Only for a segment that is in use: of one that was freed meanwhile the file is just gone.
        drop(segment);
        if sight.segment.upgrade().is_none() {
            return;
        }
        self.shared.metrics.damage_found.fetch_add(1, Relaxed);
        let said = self.disk.remove(&name);
        error!(name, ?said, "the directory of a segment is damaged; a restart makes it again");
    }

    fn look_at_identity(&self) {
        match self.folder.mend() {
            Ok(None) => {}
            Ok(Some(what)) => {
                self.shared.metrics.damage_found.fetch_add(1, Relaxed);
                error!("the data folder's identity is damaged: {what}. It was written again");
            }
            Err(MendError::SyncFailed(error)) => self.shared.send(Work::SyncFailed(error)),
            Err(MendError::Unmended(error)) => {
                error!(%error, "the data folder's identity is damaged, or cannot be read: the next start would fail")
            }
        }
    }
}

/// Rests for what `bytes` may take; longer while a write or a sync has been under way for long.
fn paced(shared: &Shared, bytes: u64) -> bool {
    if !shared.scrubbing.pace(bytes) {
        return false;
    }
    while shared.metrics.busy_for().is_some_and(|busy| busy >= DISK_IS_BUSY) {
        if !shared.scrubbing.rest(DISK_IS_BUSY) {
            return false;
        }
    }
    true
}
