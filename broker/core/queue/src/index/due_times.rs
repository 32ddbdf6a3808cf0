//! The due times of scheduled messages, at 8 bytes each, ordered by time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use bellwether_protocol::client::ScheduledMessage;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::expiry_index::{CHUNK_OFFSETS, Chunk, chunks, shrink};

/// A due time times [`CHUNK_OFFSETS`], plus the message's position in its chunk.
type Entry = u64;

/// *Invariant:* no chunk is empty, its entries descend, and `order` holds its last one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DueTimes {
    chunks: BTreeMap<Chunk, Vec<Entry>>,
    /// The earliest message of each chunk.
    order: BTreeSet<ScheduledMessage>,
}

impl DueTimes {
    /// The earliest due time.
    pub fn first(&self) -> Option<u64> {
        self.order.first().map(|first| first.due_ms)
    }

    pub fn insert(&mut self, due_ms: u64, offset: Offset) {
        let (chunk, position) = Chunk::of(offset);
        // The cap is half a million years away.
        let entry = due_ms.min(u64::MAX / CHUNK_OFFSETS) * CHUNK_OFFSETS + u64::from(position);
        let entries = self.chunks.entry(chunk).or_default();
        let earliest = entries.last().copied();
        entries.insert(entries.partition_point(|other| *other > entry), entry);
        reorder(&mut self.order, chunk, earliest, entries);
    }

    /// Removes the messages in `run`, which must all be scheduled.
    pub fn remove(&mut self, run: OffsetRange) {
        let mut emptied = Vec::new();
        for (chunk, entries) in self.chunks.range_mut(chunks(run)) {
            let ((first, end), earliest) = (chunk.part(run), entries.last().copied());
            let is_removed = |entry: &Entry| (first..end).contains(&position(*entry));
            // Messages mostly leave when they are due, which is from the end.
            let removed = entries.iter().enumerate().rev().filter(|(_, it)| is_removed(it));
            let from = removed.take(usize::from(end - first)).last().map(|(at, _)| at);
            entries.extract_if(from.unwrap_or(entries.len()).., |it| is_removed(it)).for_each(drop);
            shrink(entries);
            reorder(&mut self.order, *chunk, earliest, entries);
            emptied.extend(entries.is_empty().then_some(*chunk));
        }
        for chunk in emptied {
            self.chunks.remove(&chunk);
        }
    }

    /// The messages that follow `after`, in order. It visits only the chunks that it needs.
    pub fn after(
        &self,
        after: Option<ScheduledMessage>,
    ) -> impl Iterator<Item = ScheduledMessage> + '_ {
        let mut unopened = self.order.iter().peekable();
        // For each opened chunk, its next message and the entries behind that.
        let mut opened: BinaryHeap<Reverse<(ScheduledMessage, &[Entry])>> = BinaryHeap::new();
        std::iter::from_fn(move || {
            while let Some(first) =
                unopened.next_if(|first| opened.peek().is_none_or(|next| **first < next.0.0))
            {
                let (chunk, _) = Chunk::of(first.offset);
                let entries = &self.chunks[&chunk];
                let later = entries.partition_point(|entry| Some(message(chunk, *entry)) > after);
                opened.extend(split_earliest(chunk, &entries[..later]));
            }
            let Reverse((next, rest)) = opened.pop()?;
            opened.extend(split_earliest(Chunk::of(next.offset).0, rest));
            Some(next)
        })
    }
}

fn split_earliest(
    chunk: Chunk,
    entries: &[Entry],
) -> Option<Reverse<(ScheduledMessage, &[Entry])>> {
    entries.split_last().map(|(last, rest)| Reverse((message(chunk, *last), rest)))
}

/// Updates `order` for a chunk whose earliest entry was `before`.
fn reorder(
    order: &mut BTreeSet<ScheduledMessage>,
    chunk: Chunk,
    before: Option<Entry>,
    entries: &[Entry],
) {
    if entries.last().copied() != before {
        before.map(|entry| order.remove(&message(chunk, entry)));
        order.extend(entries.last().map(|entry| message(chunk, *entry)));
    }
}

fn position(entry: Entry) -> u16 {
    (entry % CHUNK_OFFSETS) as u16
}

fn message(chunk: Chunk, entry: Entry) -> ScheduledMessage {
    ScheduledMessage { due_ms: entry / CHUNK_OFFSETS, offset: chunk.offset(position(entry)) }
}
