//! A *remnant* is what the segment files still hold of one queue's log. A salvage reads it beside
//! the running journal, and relies on neither the log's index nor its recovery.
//!
//! Memory does not grow with the log: a remnant keeps a summary of each segment, and the locations
//! of the next [`WINDOW_ENTRIES`] batches. Every call blocks.

mod history;
mod segment;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bellwether_log::{Batch, RecordKind};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
use bytes::Bytes;

use self::history::{History, Summary};
use self::segment::{SegmentReader, is_freed};
use crate::disk::Disk;
use crate::format::{EntryHeader, SegmentSeq, Stamp};
use crate::recovery::scan::ScannedEntry;
use crate::segment::{number_in, segment_name};

pub use self::history::{EpochSpan, RemnantCheckpoint};

/// The batch locations in memory at once. They take about 20 MB.
const WINDOW_ENTRIES: usize = 128 * 1024;

/// A page ends with the batch that reaches this size.
const PAGE_BYTES: usize = 1024 * 1024;

/// The readable parts of one queue's log.
pub struct Remnant {
    disk: Arc<dyn Disk>,
    queue: QueueId,
    segments: BTreeMap<SegmentSeq, Summary>,
    history: History,
    /// The segments in which something was unreadable that may belong to this log.
    damaged: BTreeSet<SegmentSeq>,
    window: BTreeMap<Place, EntryHeader>,
    /// The last entry that was taken from the window.
    passed: Option<Place>,
    /// The end of the last batch that was returned.
    next: Offset,
}

/// Where a batch is stored. Of two with the same base, the one of the later generation is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    base: Offset,
    generation: Reverse<Stamp>,
    segment: SegmentSeq,
    position: u32,
}

/// The next batches of a remnant. There are no more once `batches` is empty.
#[derive(Debug, Default)]
pub struct RemnantPage {
    /// Their bases and their ends ascend, but they may overlap or leave gaps.
    pub batches: Vec<Batch>,
    /// The unreadable batches among and before them.
    pub damaged: Vec<DamagedBatches>,
}

/// Consecutive batches of which only the directory entries are readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedBatches {
    pub offsets: OffsetRange,
    pub epoch: Epoch,
    /// The number of their [`RecordKind`].
    pub kind: u8,
}

impl DamagedBatches {
    /// `None` if a later release wrote them.
    #[must_use]
    pub fn record_kind(&self) -> Option<RecordKind> {
        RecordKind::from_number(self.kind)
    }
}

impl Remnant {
    /// Searches all segments for the queue's log.
    ///
    /// # Errors
    /// An I/O error other than unreadable data, or a metadata record of a later release.
    pub fn scan(disk: Arc<dyn Disk>, queue: QueueId) -> io::Result<Remnant> {
        let mut remnant = Remnant {
            disk,
            queue,
            segments: BTreeMap::new(),
            history: History::default(),
            damaged: BTreeSet::new(),
            window: BTreeMap::new(),
            passed: None,
            next: Offset(0),
        };
        remnant.survey()?;
        remnant.history = remnant.despite_compaction(|remnant| {
            History::read(&*remnant.disk, &remnant.segments, &mut remnant.damaged)
        })?;
        Ok(remnant)
    }

    /// The offsets that each epoch is known to cover in this log, ascending.
    #[must_use]
    pub fn epochs(&self) -> &[EpochSpan] {
        &self.history.epochs
    }

    /// The newest intact checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> Option<&RemnantCheckpoint> {
        self.history.checkpoint.as_ref()
    }

    /// Reads the next batches that end after `from`.
    ///
    /// # Errors
    /// An I/O error other than unreadable data.
    pub fn read(&mut self, from: Offset) -> io::Result<RemnantPage> {
        self.despite_compaction(|remnant| remnant.read_page(from))
    }

    /// Copies the damaged segments that the scan and the reads have found, because compaction
    /// removes them once no log is corrupt. Returns the names of the copies.
    ///
    /// # Errors
    /// An I/O error, such as a full disk.
    pub fn keep_damaged_files(&self) -> io::Result<Vec<String>> {
        self.damaged.iter().map(|seq| segment::keep(&*self.disk, *seq)).collect()
    }

    /// The disk space that [`Remnant::keep_damaged_files`] will take.
    ///
    /// # Errors
    /// An I/O error.
    pub fn bytes_to_keep(&self) -> io::Result<u64> {
        let names = self.disk.list_files()?;
        let unkept = self.damaged.iter().filter(|seq| !names.contains(&segment::kept_name(**seq)));
        unkept.map(|seq| self.disk.open(&segment_name(*seq))?.length()).sum()
    }

    /// Repeats `step` if compaction frees a segment under it. The batches are then in another one.
    fn despite_compaction<T>(
        &mut self,
        step: impl Fn(&mut Remnant) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match step(self) {
                Err(error) if is_freed(&error) => self.survey()?,
                result => return result,
            }
            self.rewind();
        }
    }

    /// Summarizes the segments that are new or may have grown, and forgets the freed ones.
    fn survey(&mut self) -> io::Result<()> {
        loop {
            let names = self.disk.list_files()?;
            let numbers = names.iter().filter_map(|name| number_in(name, "segment"));
            let present: BTreeSet<SegmentSeq> = numbers.map(SegmentSeq).collect();
            self.segments.retain(|seq, summary| summary.is_final && present.contains(seq));
            self.damaged.retain(|seq| present.contains(seq));
            match present.iter().try_for_each(|seq| self.summarize(*seq)) {
                Err(error) if is_freed(&error) => {}
                result => return result,
            }
        }
    }

    fn summarize(&mut self, seq: SegmentSeq) -> io::Result<()> {
        if self.segments.contains_key(&seq) {
            return Ok(());
        }
        let listing = SegmentReader::open(&*self.disk, seq)?.list(self.queue)?;
        if listing.is_damaged {
            self.damaged.insert(seq);
        }
        self.segments.insert(seq, Summary::of(&listing));
        Ok(())
    }

    fn rewind(&mut self) {
        self.window.clear();
        self.passed = None;
        self.next = Offset(0);
    }

    fn read_page(&mut self, from: Offset) -> io::Result<RemnantPage> {
        if from < self.next {
            self.rewind();
        }
        self.next = from;
        let disk = Arc::clone(&self.disk);
        let mut open: Option<SegmentReader<'_>> = None;
        let mut page = RemnantPage::default();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some((place, header)) = self.next_entry()?
        {
            let reader = match open.take().filter(|reader| reader.seq() == place.segment) {
                Some(reader) => open.insert(reader),
                None => open.insert(SegmentReader::open(&*disk, place.segment)?),
            };
            let payload = reader.read(&ScannedEntry { header, position: place.position })?;
            match payload.and_then(|mut payload: Bytes| Batch::decode(&mut payload).ok()) {
                Some(batch) => {
                    bytes += batch.bytes().len();
                    self.next = batch.end();
                    page.batches.push(batch);
                }
                None => {
                    self.damaged.insert(place.segment);
                    page.add_damaged(&header);
                }
            }
        }
        Ok(page)
    }

    /// The next entry that adds something to the batches returned so far.
    fn next_entry(&mut self) -> io::Result<Option<(Place, EntryHeader)>> {
        loop {
            if self.window.is_empty() {
                self.fill_window()?;
            }
            let Some((place, header)) = self.window.pop_first() else { return Ok(None) };
            self.passed = Some(place);
            if header.end() > self.next {
                return Ok(Some((place, header)));
            }
        }
    }

    fn fill_window(&mut self) -> io::Result<()> {
        let mut ahead: Vec<(OffsetRange, SegmentSeq)> = Vec::new();
        for (seq, summary) in &self.segments {
            if let Some(extent) = summary.extent()
                && extent.end > self.next
            {
                ahead.push((extent, *seq));
            }
        }
        ahead.sort_unstable();
        for (extent, segment) in ahead {
            let last = self.window.last_key_value().map(|(place, _)| place.base);
            if self.window.len() == WINDOW_ENTRIES && last < Some(extent.first) {
                break;
            }
            let listing = SegmentReader::open(&*self.disk, segment)?.list(self.queue)?;
            for ScannedEntry { header, position } in listing.entries {
                let generation = Reverse(header.generation);
                let place = Place { base: header.base, generation, segment, position };
                let is_ahead = Some(place) > self.passed && header.end() > self.next;
                if is_ahead && self.history.includes(&header) {
                    self.window.insert(place, header);
                }
                if self.window.len() > WINDOW_ENTRIES {
                    self.window.pop_last();
                }
            }
        }
        Ok(())
    }
}

impl RemnantPage {
    fn add_damaged(&mut self, header: &EntryHeader) {
        let epoch = Epoch(header.version);
        let kind = header.record_kind;
        match self.damaged.last_mut() {
            Some(last)
                if last.offsets.end == header.base && last.epoch == epoch && last.kind == kind =>
            {
                last.offsets.end = header.end();
            }
            Some(_) | None => {
                let offsets = OffsetRange::new(header.base, header.end());
                self.damaged.push(DamagedBatches { offsets, epoch, kind });
            }
        }
    }
}
