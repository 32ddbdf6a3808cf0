//! Recovery folds a stream's batches after each segment, so that it never holds a dense index of
//! the whole stream. A later segment may hold batches within a span's offsets: those of a gap, or
//! further copies. Such a span is unfolded first, and the dense index then sorts them out.

use std::collections::{BTreeMap, HashMap};
use std::io;

use bellwether_protocol::ids::QueueId;

use super::LogBuilder;
use crate::format::SegmentSeq;
use crate::recovery::scan::ScannedEntry;
use crate::span::{Span, all_entries, has_sparse_index};

impl LogBuilder {
    /// Unfolds the spans that overlap the batches in `found`. Call it before adding those.
    pub fn unfold_around(&mut self, found: &[ScannedEntry]) -> io::Result<()> {
        let mut taken: BTreeMap<SegmentSeq, Vec<(QueueId, Span)>> = BTreeMap::new();
        let headers = found.iter().map(|one| &one.header);
        for header in headers.filter(|one| has_sparse_index(one.queue) && !one.is_metadata()) {
            let Some(partial) = self.logs.get_mut(&header.queue) else {
                continue;
            };
            while partial.log.lineage.includes(header.generation, header.base, header.end())
                && let Some(span) = partial.log.take_span_within(header.base, header.end())
            {
                taken.entry(span.segment).or_default().push((header.queue, span));
            }
        }
        for (seq, spans) in taken {
            self.unfold(seq, &spans)?;
        }
        Ok(())
    }

    /// Folds the batches that were added since the last call.
    pub fn fold(&mut self) {
        for (queue, partial) in &mut self.logs {
            if has_sparse_index(*queue) {
                partial.log.fold();
            }
        }
    }

    fn unfold(&mut self, seq: SegmentSeq, spans: &[(QueueId, Span)]) -> io::Result<()> {
        let segment = &self.segments[&seq];
        let mut by_queue: HashMap<QueueId, Vec<ScannedEntry>> =
            spans.iter().map(|(queue, _)| (*queue, Vec::new())).collect();
        for entry in all_entries(segment)?.iter() {
            by_queue.entry(entry.header.queue).and_modify(|entries| entries.push(*entry));
        }
        // On a full disk the segment may be appended to again, so its scan must not be kept.
        segment.listings().forget_scan();
        for (queue, span) in spans {
            let partial = self.logs.get_mut(queue).expect("the span was taken from this log");
            match span.list_among(*queue, &by_queue[queue]) {
                Ok(batches) => {
                    for batch in batches {
                        partial.log.add_recovered(batch.base, segment, batch.location, true);
                    }
                }
                Err(error) => partial.damage = Some(error.to_string()),
            }
        }
        Ok(())
    }
}
