//! The read path: serves recent batches from the cache, and builds disk read requests for older
//! ones.

use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::Logs;
use crate::log::{Log, parts};
use crate::read::{ReadRequest, Selection, prefix};
use crate::{LogCondition, ReadResult};

impl Logs {
    /// Reads batches from the one that holds `from` on: about `bytes_max` bytes, and at least one
    /// batch.
    #[must_use]
    pub fn read(&self, queue: QueueId, from: Offset, bytes_max: usize) -> ReadResult {
        let log = self.log(queue);
        if from < log.start || log.condition != LogCondition::Ok {
            return ReadResult::Gone;
        }
        self.read_live(queue, &[OffsetRange::new(from, log.end)], bytes_max)
    }

    /// Reads the batches that hold the messages of the ascending `ranges`, even below the log
    /// start. Returns a prefix of about `bytes_max` bytes, and at least one batch. A batch may hold
    /// more than was requested. The end of the last batch shows how far the read got.
    #[must_use]
    pub fn read_live(
        &self,
        queue: QueueId,
        ranges: &[OffsetRange],
        bytes_max: usize,
    ) -> ReadResult {
        let log = self.log(queue);
        if log.condition != LogCondition::Ok {
            return ReadResult::Gone;
        }
        let Some(first) = ranges.iter().find(|range| range.count() > 0) else {
            return ReadResult::Ready(Vec::new());
        };
        match self.cache.first(queue) {
            Some(cached) if cached <= first.first => {
                ReadResult::Ready(self.read_cached(queue, ranges, bytes_max))
            }
            cached => Logs::read_disk(log, queue, ranges, cached.unwrap_or(log.end), bytes_max),
        }
    }

    /// The log end without the final bookkeeping records, as far as they are known.
    #[must_use]
    pub fn content_end(&self, queue: QueueId) -> Offset {
        self.log(queue).content_end()
    }

    /// An upper bound of the messages from `from` on, without a read. It is exact for synced
    /// batches after the checkpoint.
    #[must_use]
    pub fn messages_from(&self, queue: QueueId, from: Offset) -> u64 {
        self.log(queue).messages_from(from)
    }

    /// The offset up to which the batches that hold the ascending `ranges` fit into `bytes_max`.
    /// The first batch always fits. Batches that are not yet on disk are not counted, and a span
    /// of a stream counts as one batch.
    #[must_use]
    pub fn end_within_budget(
        &self,
        queue: QueueId,
        ranges: &[OffsetRange],
        bytes_max: usize,
    ) -> Offset {
        let log = self.log(queue);
        let (mut bytes, mut next) = (0, Offset(0));
        for range in ranges {
            next = next.max(range.first);
            while next < range.end {
                let Some(located) = log.find(next) else { break };
                let length = located.location.length as usize;
                if bytes > 0 && bytes + length > bytes_max {
                    return next;
                }
                bytes += length;
                next = located.end();
            }
        }
        Offset(u64::MAX)
    }

    /// Reads from the cache, which must hold everything from the first of `ranges` on.
    fn read_cached(&self, queue: QueueId, ranges: &[OffsetRange], bytes_max: usize) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        let mut bytes = 0;
        for range in ranges {
            let next = batches.last().map_or(range.first, |last| last.end().max(range.first));
            if next >= range.end {
                continue;
            }
            for batch in
                self.cache.batches_from(queue, next).take_while(|batch| batch.base() < range.end)
            {
                if bytes > 0 && bytes + batch.bytes().len() > bytes_max {
                    return batches;
                }
                bytes += batch.bytes().len();
                batches.push(batch.clone());
            }
        }
        batches
    }

    /// Builds a disk read for the offsets below `end`, where the cache begins.
    fn read_disk(
        log: &Log,
        queue: QueueId,
        ranges: &[OffsetRange],
        end: Offset,
        bytes_max: usize,
    ) -> ReadResult {
        let batches = prefix(ranges, bytes_max, |next| log.find_batch(next).filter(|_| next < end));
        if !batches.is_empty() {
            let wanted = batches.into_iter().map(|one| (log.segment(one.location.segment), one));
            return ReadResult::OnDisk(ReadRequest::of_batches(queue, wanted.collect()));
        }
        let first = ranges.iter().find(|range| range.count() > 0);
        let Some(span) = first.and_then(|range| log.span(range.first)) else {
            return ReadResult::Gone;
        };
        let selection =
            Selection::Prefix { ranges: parts(&span.outline(), ranges).collect(), bytes_max };
        ReadResult::OnDisk(ReadRequest::in_span(queue, log.segment(span.segment), *span, selection))
    }
}
