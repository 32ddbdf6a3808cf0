//! Finds the batches by which a stream exceeds its size limit, without a walk over the others.

use std::sync::Arc;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::Logs;
use crate::read::{ReadRequest, Selection};

/// How a stream compares with its size limit.
#[derive(Debug)]
pub enum Excess {
    /// No batch can be removed.
    None,
    /// The messages below this offset can be removed, and perhaps more.
    Below(Offset),
    /// The answer is on disk. Run the request, if there is one, and ask again later.
    Unknown(Option<ReadRequest>),
}

impl Logs {
    /// Finds the oldest batches of a stream without which the messages in `retained` still take
    /// `bytes_max` bytes. `retained` begins at the oldest message. The search ends once it has
    /// found about `step_bytes`.
    pub fn excess(
        &mut self,
        queue: QueueId,
        retained: OffsetRange,
        bytes_max: u64,
        step_bytes: u64,
    ) -> Excess {
        let log = self.log_mut(queue);
        log.mark_settled(OffsetRange::new(Offset(0), retained.first));
        let later: u64 = log.live_from(retained.end).map(|(_, bytes)| bytes).sum();
        let total = log.live_bytes().saturating_sub(later);
        let mut left = total;
        // The end of the spans that can be removed whole.
        let mut below = None;
        // The span within which the limit falls, if some of its batches may be removable.
        let mut divided = None;
        for (span, bytes) in log.live_from(retained.first) {
            if total - left >= step_bytes || span.end() > retained.end {
                break;
            }
            left = left.saturating_sub(bytes);
            if left < bytes_max {
                let may_exceed = left + u64::from(span.message_bytes) > bytes_max;
                divided = (may_exceed && span.message_batches > 1).then_some(span);
                break;
            }
            below = Some(span.end());
        }
        if let Some(below) = below {
            return Excess::Below(below);
        }
        let Some(span) = divided else { return Excess::None };
        let segment = log.segment(span.segment);
        let Some(place) = log.sizes_of(&span) else {
            return Excess::None;
        };
        let Some(sizes) = place.get() else {
            // A pending request holds a second reference.
            if Arc::strong_count(place) > 1 {
                return Excess::Unknown(None);
            }
            let selection = Selection::Sizes(Arc::clone(place));
            return Excess::Unknown(Some(ReadRequest::in_span(queue, segment, span, selection)));
        };
        let first_kept = sizes.partition_point(|(_, bytes)| left + bytes < bytes_max);
        match sizes.get(first_kept) {
            Some((base, _)) if *base > retained.first => Excess::Below(*base),
            Some(_) | None => Excess::None,
        }
    }
}
