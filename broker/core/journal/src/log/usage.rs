//! A log's live bytes, in total and by segment. The compactor sees each segment's sum over all logs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bellwether_protocol::ids::OffsetRange;

use crate::format::SegmentSeq;
use crate::segment::Segment;
use crate::span::FRAMING_BYTES;

/// The disk space of unsettled messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Live {
    pub bytes: u64,
    /// The directory entries of their batches. If those counted as dead, compaction would copy a
    /// backlog of small batches again and again.
    pub framing: u64,
}

impl Live {
    /// The estimated share of the messages with the indexes `some`, in a batch of `count` messages
    /// and `length` bytes. The shares of a batch's parts add up to the whole.
    pub fn share(length: u32, count: u32, some: Range<u64>) -> Live {
        let count = u64::from(count.max(1));
        let of = |total: u64| total * some.end / count - total * some.start / count;
        Live { bytes: of(length.into()), framing: of(FRAMING_BYTES) }
    }

    pub fn total(self) -> u64 {
        self.bytes + self.framing
    }
}

/// *Invariant:* `bytes` is the sum over the segments.
#[derive(Debug, Default)]
pub struct Usage {
    /// Boxed, because most logs use one segment and a map allocates space for eleven values.
    segments: BTreeMap<SegmentSeq, Box<SegmentUsage>>,
    bytes: u64,
}

#[derive(Debug)]
struct SegmentUsage {
    segment: Arc<Segment>,
    live: Live,
    /// Set while the segment is being compacted: the messages that were settled since the plan. The
    /// segment's messages bound its length.
    settled_since_plan: Option<Vec<OffsetRange>>,
}

impl SegmentUsage {
    /// Returns the bytes subtracted, which never exceed those added.
    fn subtract(&mut self, gone: Live) -> u64 {
        let bytes = gone.bytes.min(self.live.bytes);
        let framing = gone.framing.min(self.live.framing);
        self.live = Live { bytes: self.live.bytes - bytes, framing: self.live.framing - framing };
        self.segment.subtract_live(bytes + framing);
        bytes
    }
}

impl Drop for SegmentUsage {
    /// Subtracts this log's bytes from the segment's live count.
    fn drop(&mut self) {
        self.subtract(self.live);
    }
}

impl Usage {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The segment, if the log has used it.
    pub fn segment(&self, seq: SegmentSeq) -> Option<&Arc<Segment>> {
        self.segments.get(&seq).map(|share| &share.segment)
    }

    pub fn live_in(&self, seq: SegmentSeq) -> Live {
        self.segments.get(&seq).map(|share| share.live).unwrap_or_default()
    }

    /// The segments that the log has used.
    pub fn segments(&self) -> impl Iterator<Item = SegmentSeq> {
        self.segments.keys().copied()
    }

    pub fn add(&mut self, segment: &Arc<Segment>, live: Live) {
        let share = self.segments.entry(segment.seq).or_insert_with(|| {
            Box::new(SegmentUsage {
                segment: Arc::clone(segment),
                live: Live::default(),
                settled_since_plan: None,
            })
        });
        share.live.bytes += live.bytes;
        share.live.framing += live.framing;
        self.bytes += live.bytes;
        segment.add_live(live.bytes + live.framing);
    }

    pub fn subtract(&mut self, seq: SegmentSeq, gone: Live) {
        self.bytes -= self.segments.get_mut(&seq).map_or(0, |share| share.subtract(gone));
    }

    /// Subtracts the space of settled messages, and remembers them for a running compaction.
    pub fn settle(&mut self, seq: SegmentSeq, messages: OffsetRange, gone: Live) {
        let Some(share) = self.segments.get_mut(&seq) else {
            return;
        };
        self.bytes -= share.subtract(gone);
        if let Some(settled) = &mut share.settled_since_plan {
            settled.push(messages);
        }
    }

    /// Replaces the live bytes of all segments with the sums of `parts`.
    pub fn recount(&mut self, parts: impl Iterator<Item = (SegmentSeq, Live)>) {
        for share in self.segments.values_mut() {
            self.bytes -= share.subtract(share.live);
        }
        for (seq, live) in parts {
            if let Some(segment) = self.segment(seq).cloned() {
                self.add(&segment, live);
            }
        }
    }

    /// Takes over another log's segments.
    pub fn absorb(&mut self, other: Usage) {
        for share in other.segments.values() {
            self.add(&share.segment, share.live);
        }
    }

    /// Records that the segment's live data is about to be copied.
    pub fn plan_compaction(&mut self, seq: SegmentSeq) {
        if let Some(share) = self.segments.get_mut(&seq) {
            share.settled_since_plan = Some(Vec::new());
        }
    }

    /// Forgets a segment. Returns the messages that were settled since the plan, or `None` if the
    /// log has not used the segment.
    pub fn release(&mut self, seq: SegmentSeq) -> Option<Vec<OffsetRange>> {
        let mut share = self.segments.remove(&seq)?;
        self.bytes -= share.live.bytes;
        Some(share.settled_since_plan.take().unwrap_or_default())
    }
}
