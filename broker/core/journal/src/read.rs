//! Blocking disk reads of batches, with checksum verification.

use std::io;
use std::sync::{Arc, OnceLock};

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bytes::Bytes;

use crate::disk::{DiskFile, is_media_error, is_starved};
use crate::index::IndexEntry;
use crate::log::parts;
use crate::segment::Segment;
use crate::span::Span;

/// Largest gap between two requested batches that is read through rather than skipped, in bytes.
const GAP_BYTES_MAX: u64 = 16 * 1024;

/// The most bytes that one call reads for several batches.
const COALESCED_BYTES_MAX: u64 = 1024 * 1024;

/// A read that must go to disk. It holds its segments, so it succeeds even if they are freed in the
/// meantime.
#[derive(Debug)]
pub struct ReadRequest {
    queue: QueueId,
    wanted: Wanted,
}

#[derive(Debug)]
enum Wanted {
    /// Ascending by offset.
    Batches(Vec<(Arc<Segment>, IndexEntry)>),
    InSpan(Box<(Arc<Segment>, Span, Selection)>),
}

/// What to read of a span. Ranges ascend.
#[derive(Debug)]
pub(crate) enum Selection {
    /// See [`prefix`].
    Prefix { ranges: Vec<OffsetRange>, bytes_max: usize },
    /// Every batch with messages in these ranges.
    Messages(Vec<OffsetRange>),
    /// No batch, but the sizes of all.
    Sizes(BatchSizes),
}

/// For each batch of messages in a span, newest first: its base, and the bytes of such batches from
/// there to the span's end. Unset until it has been read.
pub(crate) type BatchSizes = Arc<OnceLock<Box<[(Offset, u64)]>>>;

/// Why a disk read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error that does not indicate corruption.
    #[error("segment {segment} at {position}: {error}")]
    Io { segment: u32, position: u64, error: std::io::Error },
    /// The data is corrupt or unreadable. Call [`Logs::quarantine`](crate::Logs::quarantine) for
    /// the queue.
    #[error("segment {segment} at {position} is damaged: {what}")]
    Damaged { segment: u32, position: u64, what: String },
}

impl ReadError {
    /// Whether the read lacked only a file descriptor, so that a new request may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, ReadError::Io { error, .. } if is_starved(error))
    }
}

impl ReadRequest {
    pub(crate) fn of_batches(
        queue: QueueId,
        batches: Vec<(Arc<Segment>, IndexEntry)>,
    ) -> ReadRequest {
        ReadRequest { queue, wanted: Wanted::Batches(batches) }
    }

    pub(crate) fn in_span(
        queue: QueueId,
        segment: Arc<Segment>,
        span: Span,
        selection: Selection,
    ) -> ReadRequest {
        ReadRequest { queue, wanted: Wanted::InSpan(Box::new((segment, span, selection))) }
    }

    /// Total size of the requested batches in bytes. For a stream it may be an upper bound.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        match &self.wanted {
            Wanted::Batches(batches) => {
                batches.iter().map(|(_, located)| u64::from(located.location.length)).sum()
            }
            Wanted::InSpan(read) => {
                let (_, span, selection) = &**read;
                selection.bytes_max(span)
            }
        }
    }

    /// Reads the batches and verifies their checksums, queue and offsets. Blocks.
    ///
    /// # Errors
    /// [`ReadError`] on an I/O error or corruption.
    pub fn run(self) -> Result<Vec<Batch>, ReadError> {
        match self.wanted {
            Wanted::Batches(wanted) => {
                let mut batches = Vec::with_capacity(wanted.len());
                for together in wanted.chunk_by(|one, next| Arc::ptr_eq(&one.0, &next.0)) {
                    let located: Vec<_> = together.iter().map(|(_, located)| *located).collect();
                    batches.extend(read_batches(&together[0].0, self.queue, &located)?);
                }
                Ok(batches)
            }
            Wanted::InSpan(read) => {
                let (segment, span, selection) = *read;
                let Some(wanted) = selection.among(&span.list_cached(&segment, self.queue)?) else {
                    let error = io::Error::other("compaction has dropped the requested records");
                    return Err(read_error(
                        &segment,
                        span.outline().location.position.into(),
                        error,
                    ));
                };
                read_batches(&segment, self.queue, &wanted)
            }
        }
    }
}

impl Selection {
    fn bytes_max(&self, span: &Span) -> u64 {
        match self {
            Selection::Prefix { ranges, bytes_max } => {
                let offsets: u64 = ranges.iter().map(|range| range.count()).sum();
                let largest = u64::from(span.batch_bytes_max);
                largest.max(*bytes_max as u64).min(offsets * largest).min(span.bytes.into())
            }
            Selection::Messages(_) => span.message_bytes.into(),
            Selection::Sizes(_) => 0,
        }
    }

    /// The batches to read, of all those in the span. `None` if a prefix would begin in a gap.
    fn among(self, all: &[IndexEntry]) -> Option<Vec<IndexEntry>> {
        match self {
            Selection::Prefix { ranges, bytes_max } => {
                let find = |offset| {
                    let next = all.get(all.partition_point(|batch| batch.end() <= offset));
                    next.filter(|batch| batch.base <= offset).copied()
                };
                Some(prefix(&ranges, bytes_max, find)).filter(|wanted| !wanted.is_empty())
            }
            Selection::Messages(ranges) => Some(
                all.iter().filter(|batch| holds_messages_in(batch, &ranges)).copied().collect(),
            ),
            Selection::Sizes(place) => {
                let messages = all.iter().rev().filter(|batch| batch.location.has_messages);
                let sizes = messages.scan(0, |bytes, batch| {
                    *bytes += u64::from(batch.location.length);
                    Some((batch.base, *bytes))
                });
                place.get_or_init(|| sizes.collect());
                Some(Vec::new())
            }
        }
    }
}

/// The first batches that hold the ascending `ranges`, as far as `find` knows them and they fit into
/// `bytes_max`. The first one always fits.
pub(crate) fn prefix(
    ranges: &[OffsetRange],
    bytes_max: usize,
    find: impl Fn(Offset) -> Option<IndexEntry>,
) -> Vec<IndexEntry> {
    let mut wanted = Vec::new();
    let mut bytes = 0;
    let mut next = Offset(0);
    for range in ranges {
        next = next.max(range.first);
        while next < range.end {
            let Some(located) = find(next) else { return wanted };
            bytes += located.location.length as usize;
            if bytes > bytes_max && !wanted.is_empty() {
                return wanted;
            }
            next = located.end();
            wanted.push(located);
        }
    }
    wanted
}

pub(crate) fn holds_messages_in(batch: &IndexEntry, ranges: &[OffsetRange]) -> bool {
    batch.location.has_messages && parts(batch, ranges).next().is_some()
}

/// Reads and verifies batches of one segment.
pub(crate) fn read_batches(
    segment: &Segment,
    queue: QueueId,
    mut wanted: &[IndexEntry],
) -> Result<Vec<Batch>, ReadError> {
    let mut batches = Vec::with_capacity(wanted.len());
    while let Some(first) = wanted.first() {
        let (together, others) = wanted.split_at(coalescible_count(wanted));
        let from = u64::from(first.location.position);
        let length = end_position(&together[together.len() - 1]) - from;
        let bytes = match read(segment, from, length) {
            // The unreadable page may lie in a gap between the batches, so read them one by one.
            Err(ReadError::Damaged { .. }) if together.len() > 1 => None,
            read => Some(read?),
        };
        // A batch that shares the buffer keeps the gaps in memory too.
        let is_mostly_gaps =
            together.iter().map(|one| u64::from(one.location.length)).sum::<u64>() < length / 4;
        for located in together {
            let at = (u64::from(located.location.position) - from) as usize;
            let part = at..at + located.location.length as usize;
            batches.push(match &bytes {
                Some(bytes) if is_mostly_gaps => {
                    decode(Bytes::copy_from_slice(&bytes[part]), queue, located)?
                }
                Some(bytes) => decode(bytes.slice(part), queue, located)?,
                None => read_batch(segment, queue, located)?,
            });
        }
        wanted = others;
    }
    Ok(batches)
}

/// The number of leading batches that are close enough together for a single read.
fn coalescible_count(wanted: &[IndexEntry]) -> usize {
    let end_max = u64::from(wanted[0].location.position) + COALESCED_BYTES_MAX;
    let close = |pair: &[IndexEntry]| {
        let gap = u64::from(pair[1].location.position).checked_sub(end_position(&pair[0]));
        gap.is_some_and(|gap| gap <= GAP_BYTES_MAX) && end_position(&pair[1]) <= end_max
    };
    1 + wanted.windows(2).take_while(|pair| close(pair)).count()
}

fn end_position(batch: &IndexEntry) -> u64 {
    u64::from(batch.location.position) + u64::from(batch.location.length)
}

/// Reads and verifies one batch.
pub(crate) fn read_batch(
    segment: &Segment,
    queue: QueueId,
    located: &IndexEntry,
) -> Result<Batch, ReadError> {
    let from = u64::from(located.location.position);
    let bytes = read(segment, from, u64::from(located.location.length))?;
    decode(bytes, queue, located)
}

pub(crate) fn read(segment: &Segment, position: u64, length: u64) -> Result<Bytes, ReadError> {
    let bytes = segment.file.read_new(length as usize, position);
    bytes.map(Bytes::from).map_err(|error| read_error(segment, position, error))
}

pub(crate) fn read_error(segment: &Segment, position: u64, error: io::Error) -> ReadError {
    let what = match error.kind() {
        io::ErrorKind::UnexpectedEof => "the file ends early".to_owned(),
        io::ErrorKind::NotFound => "the file is missing".to_owned(),
        _ if is_media_error(&error) => format!("the disk cannot read the data ({error})"),
        _ => return ReadError::Io { segment: segment.seq.0, position, error },
    };
    ReadError::Damaged { segment: segment.seq.0, position, what }
}

/// Decodes a batch and checks that it is the expected one.
fn decode(mut bytes: Bytes, queue: QueueId, located: &IndexEntry) -> Result<Batch, ReadError> {
    let segment = located.location.segment.0;
    let position = located.location.position.into();
    let damaged = |what: String| ReadError::Damaged { segment, position, what };
    let batch = Batch::decode(&mut bytes).map_err(|error| damaged(error.to_string()))?;
    let expected: (QueueId, Offset, u32) = (queue, located.base, located.location.count);
    if (batch.queue(), batch.base(), batch.count()) != expected || !bytes.is_empty() {
        return Err(damaged(format!("unexpected batch: {batch:?}")));
    }
    Ok(batch)
}
