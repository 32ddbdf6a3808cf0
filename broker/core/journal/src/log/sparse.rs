//! The sparse part of a stream's index. Batches below the checkpoint are never truncated, so they
//! are folded out of the dense [`Index`] into spans.
//!
//! A stream's messages die oldest first, so one offset says which are live. The log's live bytes are
//! therefore exact, except for the one entry that this offset divides. Retention relies on that
//! (guarantee G16).

use std::sync::{Arc, OnceLock};

use bellwether_protocol::ids::{Offset, OffsetRange};

use super::usage::{Live, Usage};
use crate::format::{SegmentSeq, Stamp};
use crate::index::{Index, IndexEntry};
use crate::log_metadata::Lineage;
use crate::read::BatchSizes;
use crate::span::{FRAMING_BYTES, Span, SpanTable};

#[derive(Debug, Default)]
pub struct Sparse {
    spans: SpanTable,
    /// The messages below this offset are dead, and all others are live.
    settled_below: Offset,
    /// The bases of the spans that were added since the last [`Sparse::join_new`].
    new: Vec<Offset>,
    /// The span in which the size limit last fell, and the sizes of its batches.
    measured: Option<(Span, BatchSizes)>,
    /// The last contiguous appended batches that recovery found below the checkpoint.
    appended: Option<OffsetRange>,
}

impl Sparse {
    pub fn spans(&self) -> &SpanTable {
        &self.spans
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> u64 {
        let sizes = self.measured.as_ref().and_then(|(_, sizes)| sizes.get());
        self.spans.bytes() + sizes.map_or(0, |sizes| size_of_val(&sizes[..]) as u64)
    }

    pub fn live(&self, span: &Span) -> Live {
        live_from(span, self.settled_below)
    }

    pub fn live_in_batch(&self, batch: &IndexEntry) -> Live {
        self.live(&for_counting(batch))
    }

    /// The entries of both indexes from the one that holds `offset` on, ascending.
    pub fn walk<'a>(&'a self, dense: &'a Index, offset: Offset) -> impl Iterator<Item = Span> + 'a {
        let next = move |offset| {
            let batch = dense.find_from(offset).map(|batch| for_counting(&batch));
            batch
                .into_iter()
                .chain(self.spans.find_from(offset).copied())
                .min_by_key(|one| one.base)
        };
        std::iter::successors(next(offset), move |last| next(last.end()))
    }

    /// Adds a span. `usage` must know its segment.
    pub fn insert(&mut self, span: Span, usage: &mut Usage) {
        self.new.push(span.base);
        self.add(span, usage);
    }

    pub fn remove(&mut self, span: &Span, usage: &mut Usage) {
        self.spans.remove(span);
        usage.subtract(span.segment, self.live(span));
    }

    pub fn remove_segment(&mut self, segment: SegmentSeq) {
        let there: Vec<Span> = self.spans.in_segment(segment).copied().collect();
        for span in &there {
            self.spans.remove(span);
        }
    }

    /// Removes the spans that begin at or after `to`.
    pub fn truncate(&mut self, to: Offset, usage: &mut Usage) {
        let gone: Vec<Span> = self.spans.starting_at(to).copied().collect();
        for span in &gone {
            self.remove(span, usage);
        }
        self.settled_below = self.settled_below.min(to);
    }

    /// Takes over the spans of a staged snapshot, which follow all others.
    pub fn absorb(&mut self, mut staged: Sparse) {
        if staged.spans.bytes() > self.spans.bytes() {
            std::mem::swap(&mut self.spans, &mut staged.spans);
        }
        for span in staged.spans.starting_at(Offset(0)) {
            self.spans.insert(*span);
        }
    }

    /// Turns the batches below `at` into spans.
    pub fn fold(&mut self, at: Offset, lineage: &Lineage, dense: &mut Index, usage: &mut Usage) {
        let mut open: Option<Span> = None;
        for batch in dense.take_below(at) {
            let next = Span::of(&batch, lineage.at(batch.base));
            usage.subtract(next.segment, self.live(&next));
            let Some(current) = open else {
                open = Some(next);
                continue;
            };
            if let Some(joined) = self.joined(&current, &next, dense) {
                open = Some(joined);
            } else {
                self.insert(current, usage);
                open = Some(next);
            }
        }
        if let Some(last) = open {
            self.insert(last, usage);
        }
        self.join_new(dense, usage);
    }

    /// Joins the new spans with their neighbours. Call it only when every batch of the log is in an
    /// index, or a span could reach over one and hide it.
    pub fn join_new(&mut self, dense: &Index, usage: &mut Usage) {
        for base in std::mem::take(&mut self.new) {
            let Some(span) = self.spans.find(base).copied() else {
                continue;
            };
            for boundary in [span.end(), span.base] {
                let pair = self.spans.before(boundary).zip(self.spans.starting_at(boundary).next());
                if let Some((&left, &right)) = pair
                    && let Some(joined) = self.joined(&left, &right, dense)
                {
                    self.remove(&left, usage);
                    self.remove(&right, usage);
                    self.add(joined, usage);
                }
            }
        }
    }

    /// Records that every message below `below` is dead.
    pub fn settle_below(&mut self, below: Offset, dense: &Index, usage: &mut Usage) {
        if below <= self.settled_below {
            return;
        }
        for span in self.walk(dense, self.settled_below).take_while(|span| span.base < below) {
            let before = self.live(&span);
            let after = live_from(&span, below);
            let bytes = before.bytes - after.bytes;
            let framing = before.framing - after.framing;
            usage.subtract(span.segment, Live { bytes, framing });
        }
        self.settled_below = below;
        self.measured.take_if(|(span, _)| span.end() <= below);
    }

    /// Recomputes the live bytes, with exactly the messages below `below` dead.
    pub fn recount(&mut self, below: Offset, dense: &Index, usage: &mut Usage) {
        self.settled_below = below;
        usage.recount(self.walk(dense, below).map(|span| (span.segment, self.live(&span))));
    }

    /// The place for the batch sizes of a span. It replaces that of any other span.
    pub fn sizes_of(&mut self, span: &Span) -> &BatchSizes {
        self.measured.take_if(|(known, _)| known != span);
        &self.measured.get_or_insert_with(|| (*span, Arc::new(OnceLock::new()))).1
    }

    /// Records an appended batch that recovery found below the checkpoint.
    pub fn note_appended(&mut self, batch: &IndexEntry) {
        let first = self.contiguous_before(batch.base);
        self.appended = Some(OffsetRange::new(first, batch.end()));
    }

    /// The lowest offset from which the recovered appended batches are contiguous up to `end`.
    pub fn contiguous_before(&self, end: Offset) -> Offset {
        match self.appended {
            Some(run) if run.end == end => run.first,
            Some(_) | None => end,
        }
    }

    fn add(&mut self, span: Span, usage: &mut Usage) {
        let segment = usage.segment(span.segment).cloned();
        let segment = segment.expect("every segment in the index has a usage entry");
        usage.add(&segment, self.live(&span));
        self.spans.insert(span);
    }

    fn joined(&self, left: &Span, right: &Span, dense: &Index) -> Option<Span> {
        let are_neighbours = left.end() == right.base
            || self.walk(dense, left.end()).next().is_none_or(|next| next.base >= right.base);
        // Joining dead batches with live ones would turn an exact size into an estimate.
        let is_dead = |span: &Span| span.end() <= self.settled_below;
        if !are_neighbours || is_dead(left) != is_dead(right) {
            return None;
        }
        left.joined(right)
    }
}

/// A batch of the dense index as a span that is never joined, and so needs no generation.
fn for_counting(batch: &IndexEntry) -> Span {
    Span::of(batch, Stamp(0))
}

fn live_from(span: &Span, from: Offset) -> Live {
    Live {
        bytes: span.share_from(from, span.message_bytes.into()),
        framing: span.share_from(from, FRAMING_BYTES * u64::from(span.message_batches)),
    }
}
