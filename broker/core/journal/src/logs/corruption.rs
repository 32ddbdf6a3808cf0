//! The shard's side of corruption handling: decides whether corrupt bytes hit data that a log still
//! needs. Settled data below the checkpoint is not needed, so losing it does not cost the replica.
//! It just can no longer be streamed to followers.

use std::ops::Range;
use std::sync::Arc;

use bellwether_protocol::ids::{Offset, QueueId};

use super::Logs;
use super::compaction::{extent_of, parts_to_keep};
use crate::index::IndexEntry;
use crate::log::{Log, parts};
use crate::read::{ReadRequest, Selection};
use crate::segment::Segment;
use crate::{CorruptionReport, LiveMessages, LogCondition};

/// Bytes to verify per read request. The batch that crosses the limit is still included.
const VERIFY_BYTES_MAX: u64 = 1024 * 1024;

impl Logs {
    /// Lists the logs with batches in the corrupt ranges. `None` if there are none.
    pub(super) fn corruption_report(
        &self,
        segment: Arc<Segment>,
        corrupt_ranges: Arc<[Range<u64>]>,
    ) -> Option<CorruptionReport> {
        let trusted = self.logs.iter().filter(|(_, log)| log.condition == LogCondition::Ok);
        let queues: Vec<_> = trusted
            .filter_map(|(queue, log)| {
                extent_of(*queue, &affected_batches(log, &segment, &corrupt_ranges))
            })
            .collect();
        (!queues.is_empty()).then_some(CorruptionReport { queues, segment, corrupt_ranges })
    }

    /// Answers [`crate::JournalEvent::SegmentCorrupt`]: returns the reads that show whether data a
    /// log still needs is corrupt. For queues missing from `live`, all messages count as live. The
    /// log start offset advances past corrupt batches that are no longer needed.
    #[must_use]
    pub fn verification_reads(
        &mut self,
        suspicion: &CorruptionReport,
        live: &[LiveMessages],
    ) -> Vec<(QueueId, ReadRequest)> {
        let CorruptionReport { queues, segment, corrupt_ranges } = suspicion;
        let mut requests = Vec::new();
        for need in queues {
            let Some(log) = self.logs.get_mut(&need.queue) else { continue };
            let live = live.iter().find(|live| live.queue == need.queue);
            let unsettled = live.map(|live| live.unsettled.as_slice());
            let at = log.checkpointed.map_or(Offset(0), |(at, _)| at);
            let is_needed = |located: &IndexEntry| {
                located.end() > at
                    || located.location.has_messages && parts_to_keep(located, unsettled).is_some()
            };
            let (needed, dead): (Vec<_>, Vec<_>) =
                affected_batches(log, segment, corrupt_ranges).into_iter().partition(is_needed);
            // A follower that is this far behind gets a snapshot, and so never reads these batches.
            // Any span may hold some.
            let (spans, needed): (Vec<_>, Vec<_>) =
                needed.into_iter().partition(|located| log.span(located.base).is_some());
            let behind = dead.iter().chain(&spans).map(IndexEntry::end).max();
            log.start = log.start.max(behind.unwrap_or(Offset(0)));
            requests.extend(reads(need.queue, segment, &needed));
            for span in spans.iter().filter_map(|outline| log.span(outline.base)) {
                let ranges =
                    parts(&span.outline(), unsettled.unwrap_or(&[span.offsets()])).collect();
                let read = ReadRequest::in_span(
                    need.queue,
                    Arc::clone(segment),
                    *span,
                    Selection::Messages(ranges),
                );
                requests.push((need.queue, read));
            }
        }
        requests
    }
}

/// The batches and spans of a log that overlap the corrupt ranges, ascending.
fn affected_batches(
    log: &Log,
    segment: &Segment,
    corrupt_ranges: &[Range<u64>],
) -> Vec<IndexEntry> {
    let mut there = log.in_segment(segment.seq);
    there.retain(|located| {
        let from = u64::from(located.location.position);
        let end = from + u64::from(located.location.length);
        let end = log.span(located.base).map_or(end, |span| span.end_position.into());
        corrupt_ranges.iter().any(|harm| harm.start < end && from < harm.end)
    });
    there
}

fn reads(
    queue: QueueId,
    segment: &Arc<Segment>,
    needed: &[IndexEntry],
) -> impl Iterator<Item = (QueueId, ReadRequest)> {
    let mut requests: Vec<(u64, Vec<_>)> = Vec::new();
    for located in needed {
        let length = u64::from(located.location.length);
        let batch = (Arc::clone(segment), *located);
        match requests.last_mut().filter(|(bytes, _)| *bytes < VERIFY_BYTES_MAX) {
            Some((bytes, wanted)) => {
                *bytes += length;
                wanted.push(batch);
            }
            None => requests.push((length, vec![batch])),
        }
    }
    requests.into_iter().map(move |(_, wanted)| (queue, ReadRequest::of_batches(queue, wanted)))
}
