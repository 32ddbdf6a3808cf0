//! Builds `Annotate` records, and finds the annotations of messages that are being read.

use bellwether_log::Record;
use bellwether_protocol::annotations::{ANNOTATIONS_BYTES_MAX, fit, merge};
use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bytes::Bytes;

use crate::Queue;
use crate::annotations::{Annotations, ENTRY_BYTES};

/// Maximum memory of a queue's annotations: 8 MiB. They are in every checkpoint, and the largest
/// batch must have space for all of them.
pub const QUEUE_ANNOTATIONS_BYTES_MAX: usize = 8 * 1024 * 1024;

impl Queue {
    /// The record that adds `annotations` to the messages in `ranges`, and the number of messages
    /// that lose an annotation, or a part of one, to a limit. Append it before
    /// any other call on the queue.
    #[must_use]
    pub fn annotate(&self, ranges: &[OffsetRange], annotations: &Bytes) -> (Option<Record>, u64) {
        let mut bytes: usize = self.annotation_layers().map(Annotations::bytes).sum();
        let mut entries = Vec::new();
        let mut left_out: u64 = ranges.iter().map(|range| range.count()).sum();
        for offset in ranges.iter().flat_map(|range| range.first.0..range.end.0).map(Offset) {
            if bytes + ENTRY_BYTES + ANNOTATIONS_BYTES_MAX > QUEUE_ANNOTATIONS_BYTES_MAX {
                break;
            }
            let earlier = self.annotation_layers().filter_map(|layer| layer.get(offset)).last();
            let all = merge(earlier, annotations, usize::MAX);
            let all = all.and_then(|encoded| Headers::decode(&encoded).ok());
            let (merged, is_whole) = all.map_or((None, false), fit);
            left_out -= u64::from(is_whole);
            // A failed merge counts too, which bounds the work.
            bytes += ENTRY_BYTES + merged.as_ref().map_or(ANNOTATIONS_BYTES_MAX, Bytes::len);
            entries.extend(merged.map(|merged| (offset, merged)));
        }
        ((!entries.is_empty()).then_some(Record::Annotate(entries)), left_out)
    }

    #[must_use]
    pub fn has_annotations(&self) -> bool {
        self.annotation_layers().any(|layer| !layer.is_empty())
    }

    /// The annotations of the messages in `ranges`.
    #[must_use]
    pub fn annotations_in(&self, ranges: impl IntoIterator<Item = OffsetRange>) -> Annotations {
        let mut found = Annotations::default();
        for range in ranges {
            let layers = self.annotation_layers().chain(self.cuts.annotations());
            for (offset, headers) in layers.flat_map(|layer| layer.within(range)) {
                found.set(offset, headers.clone());
            }
        }
        found
    }

    /// The committed annotations, then the uncommitted ones. A released message is ready at once,
    /// so its next delivery needs the latter.
    fn annotation_layers(&self) -> impl Iterator<Item = &Annotations> {
        let uncommitted = self.serving.as_ref().map(|serving| serving.tail.annotations());
        std::iter::once(&self.state.annotations).chain(uncommitted)
    }
}
