//! Sections: consecutive ranges of the log, each with the bytes that the state still needs from it.
//! They decide how far the log may be trimmed, and when compacting it is worth the copying.
//!
//! *Invariant:* a section starts at the start of a batch, because a stream is trimmed by batches.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Place;

/// A section ends with the batch that brings it to this size.
const SECTION_BYTES: u64 = 4 * 1024 * 1024;

/// Compaction waits until it would free this much.
const GARBAGE_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// A stored format.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sections {
    closed: VecDeque<Section>,
    open: Section,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Section {
    start: u64,
    written: u64,
    #[serde(skip)]
    needed: u64,
}

impl Sections {
    /// Notes that a batch starts at `offset`.
    pub fn begin_batch(&mut self, offset: u64) {
        while self.closed.front().is_some_and(|first| first.needed == 0) {
            self.closed.pop_front();
        }
        if self.open.written >= SECTION_BYTES {
            let next = Section { start: offset, ..Section::default() };
            self.closed.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    pub fn add_written(&mut self, bytes: u64) {
        self.open.written += bytes;
    }

    pub fn open_start(&self) -> u64 {
        self.open.start
    }

    /// Brings back the section with this start, if it was forgotten because nothing needed it.
    pub fn reopen(&mut self, start: u64) {
        if start < self.open.start
            && let Err(at) = self.closed.binary_search_by_key(&start, |section| section.start)
        {
            self.closed.insert(at, Section { start, written: SECTION_BYTES, needed: 0 });
        }
    }

    pub fn contains(&self, place: Place) -> bool {
        self.closed.front().unwrap_or(&self.open).start <= place.offset
    }

    pub fn is_valid(&self) -> bool {
        self.all().is_sorted_by_key(|section| section.start)
    }

    pub fn hold(&mut self, place: Place, bytes: u64) {
        self.at(place).needed += bytes;
    }

    pub fn release(&mut self, place: Place, bytes: u64) {
        self.at(place).needed -= bytes;
    }

    /// No message that is held now or published later has a lower offset.
    pub fn needed_from(&self) -> u64 {
        self.closed.iter().find(|section| section.needed > 0).unwrap_or(&self.open).start
    }

    /// The end of the oldest sections that need about one section's bytes, if some range from the
    /// first needed one up to `limit` is at least half garbage. Compaction therefore copies no
    /// more than it frees, and the log stays within twice the size of its messages.
    pub fn compaction_end(&self, limit: u64) -> Option<u64> {
        let ends = self.all().skip(1).map(|next| next.start).take_while(|end| *end <= limit);
        let mut needed = 0;
        let mut garbage = 0;
        let mut round_end = None;
        for (section, end) in self.all().zip(ends).skip_while(|(it, _)| it.needed == 0) {
            if needed < SECTION_BYTES {
                round_end = Some(end);
            }
            needed += section.needed;
            garbage += section.written.saturating_sub(section.needed);
            if garbage >= needed.max(GARBAGE_BYTES_MIN) {
                return round_end;
            }
        }
        None
    }

    fn all(&self) -> impl Iterator<Item = &Section> {
        self.closed.iter().chain([&self.open])
    }

    fn at(&mut self, place: Place) -> &mut Section {
        if place.offset >= self.open.start {
            return &mut self.open;
        }
        let following = self.closed.partition_point(|section| section.start <= place.offset);
        &mut self.closed[following - 1]
    }
}
