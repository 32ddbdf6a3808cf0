//! Merges the sources into one log. Every offset of the history is either in a batch from some
//! source, or reported as lost. It holds one page of each source at a time.

use std::collections::{BTreeMap, VecDeque};

use bellwether_journal::DamagedBatches;
use bellwether_log::{Batch, RecordKind};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::OffsetSet;

use super::history::History;
use super::source::Source;
use super::wire::invalid;

/// The next offsets of the log.
pub(super) enum Piece {
    Intact(Batch),
    /// No source can read them. Their kind is known if a directory entry is left.
    Lost(OffsetRange, Option<RecordKind>),
}

pub(super) struct Merge<'a> {
    history: &'a History,
    readers: Vec<Reader<'a>>,
    /// The damaged batches that were announced and not passed yet, by their ends.
    damaged: BTreeMap<Offset, DamagedBatches>,
    next: Offset,
}

struct Reader<'a> {
    source: &'a Source,
    batches: VecDeque<Batch>,
    /// Where its next page starts. `None` after the last one.
    from: Option<Offset>,
}

impl<'a> Merge<'a> {
    pub fn new(sources: &'a [Source], history: &'a History, from: Offset) -> Merge<'a> {
        let reader = |source| Reader { source, batches: VecDeque::new(), from: Some(from) };
        let readers = sources.iter().map(reader).collect();
        Merge { history, readers, damaged: BTreeMap::new(), next: from }
    }

    pub async fn next(&mut self) -> Result<Option<Piece>, ErrorBody> {
        if self.next >= self.history.end() {
            return Ok(None);
        }
        self.refill().await?;
        let fronts = self.readers.iter().filter_map(|reader| reader.batches.front());
        let Some(batch) = fronts.min_by_key(|batch| batch.base()).cloned() else {
            return Ok(Some(self.lose_before(self.history.end())));
        };
        if batch.base() > self.next {
            return Ok(Some(self.lose_before(batch.base())));
        }
        let offsets = OffsetRange::new(self.next, batch.end());
        self.next = offsets.end;
        // Compaction cuts a batch of messages differently on each replica.
        let rest = if offsets == batch.offsets() { Ok(batch) } else { batch.slice(offsets) };
        Ok(Some(Piece::Intact(rest.map_err(invalid)?)))
    }

    /// Brings each reader to its first batch of the history that ends after `self.next`.
    async fn refill(&mut self) -> Result<(), ErrorBody> {
        let Merge { history, readers, damaged, next } = self;
        for reader in readers {
            loop {
                while reader.batches.front().is_some_and(|batch| batch.end() <= *next) {
                    reader.batches.pop_front();
                }
                let Some(from) = reader.from.filter(|_| reader.batches.is_empty()) else { break };
                let mut page = reader.source.read(from.max(*next)).await?;
                reader.from = page.batches.last().map(Batch::end);
                page.batches.retain(|batch| history.contains(batch.epoch(), batch.offsets()));
                page.damaged.retain(|one| history.contains(one.epoch, one.offsets));
                for batch in &page.batches {
                    batch.validate_received(batch.queue(), batch.epoch()).map_err(invalid)?;
                }
                reader.batches = page.batches.into();
                for one in page.damaged {
                    let known = damaged.entry(one.offsets.end).or_insert(one);
                    known.offsets.first = known.offsets.first.min(one.offsets.first);
                }
            }
        }
        while damaged.first_key_value().is_some_and(|(end, _)| end <= next) {
            damaged.pop_first();
        }
        Ok(())
    }

    /// The lost offsets from `self.next` on that are of one kind, up to at most `limit`.
    fn lose_before(&mut self, limit: Offset) -> Piece {
        let (end, kind) = match self.damaged.values().next() {
            Some(one) if one.offsets.first <= self.next => (one.offsets.end, one.record_kind()),
            Some(one) => (one.offsets.first, None),
            None => (limit, None),
        };
        let offsets = OffsetRange::new(self.next, end.min(limit));
        self.next = offsets.end;
        Piece::Lost(offsets, kind)
    }
}

/// The batches that hold a salvaged log's messages.
pub(super) struct NeededBatches<'a> {
    merge: Merge<'a>,
    messages: &'a OffsetSet,
}

impl<'a> NeededBatches<'a> {
    pub fn new(sources: &'a [Source], history: &'a History, messages: &'a OffsetSet) -> Self {
        NeededBatches { merge: Merge::new(sources, history, Offset(0)), messages }
    }

    pub async fn next(&mut self) -> Result<Option<Batch>, ErrorBody> {
        let rest = OffsetRange::new(self.merge.next, self.merge.history.end());
        let Some(wanted) = self.messages.next_run(rest, 1) else { return Ok(None) };
        self.merge.next = wanted.first;
        match self.merge.next().await? {
            Some(Piece::Intact(batch)) => Ok(Some(batch)),
            // The final check finds a message that has become unreadable since the replay.
            Some(Piece::Lost(..)) | None => Ok(None),
        }
    }
}
