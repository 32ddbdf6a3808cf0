//! Segment verification for the scrubber: checks every synced byte, group by group. Either copy of
//! a group's directory lists its entries, and the expected framing is recomputed from that.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::ScrubTarget;
use crate::disk::DiskFile;
use crate::disk::{is_media_error, read_skipping_bad_pages};
use crate::format::{BLOCK, GroupHeader, Nonce, SegmentHeader, frame_group};
use crate::recovery::scan::{check_payload, directory};
use crate::segment::Segment;

/// Bytes to read at a time when searching for the next group after an unreadable header.
const SEARCH_BYTES: u64 = 1024 * 1024;

/// Read-ahead in bytes, so that one read covers many small groups.
const READ_AHEAD_BYTES: u64 = 256 * 1024;

/// The description of a media error.
const UNREADABLE: &str = "the disk cannot read the data";

/// Synced bytes that differ from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRange {
    pub range: Range<u64>,
    pub what: String,
}

/// How the verification of a segment ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyOutcome {
    Complete,
    /// The segment was freed in the meantime.
    Gone,
    /// The scrubber was told to stop.
    Stopped,
}

pub struct SegmentVerifier<'a> {
    pub target: &'a ScrubTarget,
}

/// A buffer of the segment's bytes, starting at position `from`.
struct Window {
    from: u64,
    bytes: Bytes,
    /// Bytes read since the rate limit was last applied.
    fresh: u64,
    /// Unreadable ranges among those bytes, filled with zeros.
    unreadable: Vec<Range<u64>>,
}

impl Window {
    fn holds(&self, range: &Range<u64>) -> bool {
        self.from <= range.start && range.end <= self.from + self.bytes.len() as u64
    }

    fn slice(&self, range: &Range<u64>) -> Bytes {
        self.bytes.slice((range.start - self.from) as usize..(range.end - self.from) as usize)
    }
}

/// Why a read failed.
enum ReadFailure {
    Gone,
    /// The rest of the segment is unreadable, which counts as corruption.
    Unreadable(String),
    Io(io::Error),
}

impl SegmentVerifier<'_> {
    /// Verifies the segment. `pace` is called with the size of each read and returns whether to
    /// continue.
    pub fn run(
        &self,
        pace: &mut dyn FnMut(u64) -> bool,
        corrupt_ranges: &mut Vec<CorruptRange>,
    ) -> io::Result<VerifyOutcome> {
        let Some(header) = self.target.segment.upgrade().and_then(|segment| segment.header) else {
            // The header was unreadable at startup, so the segment is already known to be corrupt.
            return Ok(VerifyOutcome::Gone);
        };
        let mut window = Window { from: 0, bytes: Bytes::new(), fresh: 0, unreadable: Vec::new() };
        let mut position = 0;
        while position < self.target.synced_end {
            let next = match self.step(position, &header, &mut window, corrupt_ranges) {
                Ok(next) => next,
                Err(ReadFailure::Gone) => return Ok(VerifyOutcome::Gone),
                Err(ReadFailure::Io(error)) => return Err(error),
                Err(ReadFailure::Unreadable(what)) => {
                    corrupt_ranges
                        .push(CorruptRange { range: position..self.target.synced_end, what });
                    return Ok(VerifyOutcome::Complete);
                }
            };
            let lost = std::mem::take(&mut window.unreadable).into_iter();
            corrupt_ranges
                .extend(lost.map(|range| CorruptRange { range, what: UNREADABLE.to_owned() }));
            let fresh = std::mem::take(&mut window.fresh);
            if fresh > 0 && !pace(fresh) {
                return Ok(VerifyOutcome::Stopped);
            }
            position = next;
        }
        Ok(VerifyOutcome::Complete)
    }

    /// Verifies the segment header or group at `position`. Returns the position of the next group.
    fn step(
        &self,
        position: u64,
        header: &SegmentHeader,
        window: &mut Window,
        corrupt_ranges: &mut Vec<CorruptRange>,
    ) -> Result<u64, ReadFailure> {
        let nonce = &header.nonce;
        let end = (position + BLOCK).min(self.target.synced_end);
        let block = self.read(window, position..end)?;
        if position == 0 {
            expect_bytes(&block, &header.encode(), 0, "the header of a segment", corrupt_ranges);
            return Ok(BLOCK);
        }
        let header = GroupHeader::decode(&block, nonce, position);
        let fits = |header: &GroupHeader| {
            position.saturating_add(header.length()) <= self.target.synced_end
        };
        let Some(header) = header.filter(fits) else {
            let next = self.next_group(position + BLOCK, nonce, window)?;
            let what = "a group header is unreadable".to_owned();
            corrupt_ranges.push(CorruptRange { range: position..next, what });
            return Ok(next);
        };
        let end = position + header.length();
        let group = self.read(window, position..end)?;
        check_group(&group, &header, corrupt_ranges);
        Ok(end)
    }

    /// The position of the first readable group at or after `from`, or else the end of the segment.
    fn next_group(
        &self,
        from: u64,
        nonce: &Nonce,
        window: &mut Window,
    ) -> Result<u64, ReadFailure> {
        let mut at = from;
        while at < self.target.synced_end {
            let end = (at + SEARCH_BYTES).min(self.target.synced_end);
            let bytes = self.read(window, at..end)?;
            let heads = (0..bytes.len()).step_by(BLOCK as usize);
            let found = heads
                .map(|head| (at + head as u64, &bytes[head..]))
                .find(|(at, bytes)| GroupHeader::decode(bytes, nonce, *at).is_some());
            if let Some((found, _)) = found {
                return Ok(found);
            }
            at = end;
        }
        Ok(self.target.synced_end)
    }

    fn read(&self, window: &mut Window, range: Range<u64>) -> Result<Bytes, ReadFailure> {
        if window.holds(&range) {
            return Ok(window.slice(&range));
        }
        let Some(segment) = self.target.segment.upgrade() else { return Err(ReadFailure::Gone) };
        let ahead = (range.start + READ_AHEAD_BYTES).min(self.target.synced_end).max(range.end);
        let bytes = fetch(&segment, range.start..ahead, &mut window.unreadable)?;
        window.fresh += bytes.len() as u64;
        (window.from, window.bytes) = (range.start, bytes);
        Ok(window.slice(&range))
    }
}

fn fetch(
    segment: &Arc<Segment>,
    range: Range<u64>,
    lost: &mut Vec<Range<u64>>,
) -> Result<Bytes, ReadFailure> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let medium = |into: &mut [u8], position| segment.file.read_uncached(into, position);
    match read_skipping_bad_pages(&mut bytes, range.start, medium) {
        Ok(ranges) => {
            lost.extend(ranges);
            Ok(bytes.into())
        }
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(ReadFailure::Unreadable("the file ends early".to_owned()))
        }
        Err(error) if is_media_error(&error) => Err(ReadFailure::Unreadable(UNREADABLE.to_owned())),
        Err(error) => Err(ReadFailure::Io(error)),
    }
}

fn check_group(group: &Bytes, header: &GroupHeader, corrupt_ranges: &mut Vec<CorruptRange>) {
    let position = header.position;
    let end = position + header.length();
    let Some(entries) = directory(group, header, position) else {
        let what = "both copies of a group's directory are unreadable".to_owned();
        return corrupt_ranges.push(CorruptRange { range: position..end, what });
    };
    let GroupHeader { nonce, synced, payload_bytes, .. } = *header;
    let (head, tail) = frame_group(nonce, position, synced, &entries, payload_bytes);
    let behind = group.len() - tail.len();
    expect_bytes(&group[..head.len()], &head, position, "the head of a group", corrupt_ranges);
    expect_bytes(
        &group[behind..],
        &tail,
        end - tail.len() as u64,
        "the end of a group",
        corrupt_ranges,
    );
    let mut at = head.len();
    for entry in entries {
        let payload = group.slice(at..at + entry.length as usize);
        if let Err(what) = check_payload(&entry, payload) {
            let from = position + at as u64;
            corrupt_ranges.push(CorruptRange { range: from..from + u64::from(entry.length), what });
        }
        at += entry.length as usize;
    }
}

/// Compares framing bytes with their expected value, and records any difference as corruption.
fn expect_bytes(
    found: &[u8],
    wanted: &[u8],
    from: u64,
    what: &str,
    corrupt_ranges: &mut Vec<CorruptRange>,
) {
    let Some(first) = found.iter().zip(wanted).position(|(found, wanted)| found != wanted) else {
        if found.len() != wanted.len() {
            let range = from..from + found.len() as u64;
            corrupt_ranges.push(CorruptRange { range, what: format!("{what} is truncated") });
        }
        return;
    };
    let at = from + first as u64;
    corrupt_ranges
        .push(CorruptRange { range: at..at + 1, what: format!("{what} is not what was written") });
}
