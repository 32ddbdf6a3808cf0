//! The spans of one log, by offset and by segment.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::Offset;

use super::Span;
use crate::format::SegmentSeq;

/// *Invariant:* the spans do not overlap, and both collections list the same ones.
#[derive(Debug, Default)]
pub struct SpanTable {
    by_base: BTreeMap<Offset, Span>,
    by_segment: BTreeSet<(SegmentSeq, Offset)>,
}

impl SpanTable {
    pub fn insert(&mut self, span: Span) {
        self.by_base.insert(span.base, span);
        self.by_segment.insert((span.segment, span.base));
    }

    pub fn remove(&mut self, span: &Span) {
        self.by_base.remove(&span.base);
        self.by_segment.remove(&(span.segment, span.base));
    }

    /// The span that reaches over `offset`.
    pub fn find(&self, offset: Offset) -> Option<&Span> {
        let (_, span) = self.by_base.range(..=offset).next_back()?;
        (offset < span.end()).then_some(span)
    }

    /// The span that reaches over `offset`, or else the first one after it.
    pub fn find_from(&self, offset: Offset) -> Option<&Span> {
        self.find(offset).or_else(|| self.starting_at(offset).next())
    }

    /// The last span that begins below `offset`.
    pub fn before(&self, offset: Offset) -> Option<&Span> {
        self.by_base.range(..offset).next_back().map(|(_, span)| span)
    }

    /// The spans that begin at or after `offset`, ascending.
    pub fn starting_at(&self, offset: Offset) -> impl Iterator<Item = &Span> {
        self.by_base.range(offset..).map(|(_, span)| span)
    }

    /// The spans in a segment, ascending.
    pub fn in_segment(&self, segment: SegmentSeq) -> impl Iterator<Item = &Span> {
        let there = self.by_segment.range((segment, Offset(0))..=(segment, Offset(u64::MAX)));
        there.map(|(_, base)| &self.by_base[base])
    }

    /// Approximate memory use in bytes. Ascending inserts leave B-tree nodes half full.
    pub fn bytes(&self) -> u64 {
        let each = size_of::<(Offset, Span)>() + size_of::<(SegmentSeq, Offset)>();
        (2 * each * self.by_base.len()) as u64
    }
}
