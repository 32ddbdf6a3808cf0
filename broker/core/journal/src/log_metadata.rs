//! Log metadata records: a log's layout and its queue's checkpoint. The record with the highest
//! version wins regardless of its position, so compaction can copy records unchanged.
//!
//! For example, the layout `[g3 from 0, g9 from 40]` means that batches of generation 3 count below
//! offset 40, and those of generation 9 from there on. If journal order decided instead, a segment
//! with a truncation could not be freed before all older ones, and compaction could resurrect a
//! truncated batch.
//!
//! The high watermark is stored in checkpoints, which are ordered after earlier truncations. In a
//! separate file it could survive a power loss that the truncation did not, and mark a divergent
//! record as committed.

use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{Epoch, Offset, QueueId, StoreId};
use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Checkpoint;
use crate::format::{EntryHeader, EntryKind, NUMBER_MAX, Stamp};
use crate::recovery::NewerFormat;

/// The generations of batches that make up a log. Each truncation starts a new generation, so
/// truncated batches, which may remain anywhere in the journal, are never taken for part of the
/// log.
///
/// *Invariant:* `generations` is not empty; stamps and offsets ascend, offsets strictly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// The first generation. It identifies the log across truncations, until a snapshot replaces
    /// it. Checkpoints with this root stay valid, because truncation never goes below a checkpoint.
    root: Stamp,
    /// The store id under which this replica takes part in replication: the data directory's, or a
    /// new one if a corrupt replica was rebuilt. What the corrupt replica reported durable must not
    /// be expected of the rebuilt one.
    store: StoreId,
    generations: Vec<(Stamp, Offset)>,
}

impl Lineage {
    pub fn new(first: Stamp, store: StoreId) -> Lineage {
        Lineage { root: first, store, generations: vec![(first, Offset(0))] }
    }

    pub fn store(&self) -> StoreId {
        self.store
    }

    pub fn root(&self) -> Stamp {
        self.root
    }

    /// Each generation with the offset from which it counts.
    pub fn generations(&self) -> &[(Stamp, Offset)] {
        &self.generations
    }

    pub fn generation_count(&self) -> usize {
        self.generations.len()
    }

    /// The generation of new appends.
    pub fn last(&self) -> Stamp {
        self.generations[self.generations.len() - 1].0
    }

    /// The offset of the last truncation. The log once held everything below it.
    pub fn truncated_at(&self) -> Offset {
        self.generations[self.generations.len() - 1].1
    }

    /// The generation of the log's batch at `offset`.
    pub fn at(&self, offset: Offset) -> Stamp {
        let behind = self.generations.partition_point(|(_, start)| *start <= offset);
        self.generations[behind.max(1) - 1].0
    }

    /// Whether a batch of `generation` that spans `base..end` belongs to the log.
    pub fn includes(&self, generation: Stamp, base: Offset, end: Offset) -> bool {
        let Some(index) = self.generations.iter().position(|(known, _)| *known == generation)
        else {
            return false;
        };
        base >= self.generations[index].1
            && self.generations.get(index + 1).is_none_or(|(_, next)| end <= *next)
    }

    /// Truncates at `to`. Later appends belong to generation `next`.
    pub fn truncate(&mut self, to: Offset, next: Stamp) {
        self.generations.retain(|(_, start)| *start < to);
        self.generations.push((next, to));
    }
}

/// Describes a log apart from its batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogLayout {
    Live {
        lineage: Lineage,
        epochs: EpochHistory,
    },
    /// A tombstone: the log was removed. Kept until nothing else of the log remains in the journal.
    Dropped,
}

/// An encoded metadata record, ready for the journal thread.
pub struct MetadataRecord {
    pub header: EntryHeader,
    pub payload: Bytes,
}

/// The head of a metadata payload.
///
/// The payload is `| length of the head: u32 | head | state (of a checkpoint) |`.
#[derive(Serialize, Deserialize)]
struct Head {
    /// Format version of the head, currently 2. Version 1 lacks `store`.
    format: u8,
    dropped: bool,
    root: u64,
    store: u128,
    lineage: Vec<(u64, u64)>,
    epochs: Vec<(u64, u64)>,
    high_watermark: u64,
}

const HEAD_FORMAT: u8 = 2;

/// Why a metadata record could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// Written by a later version. If this counted as corruption, a downgraded broker would discard
    /// and rebuild valid replicas.
    #[error("{0}")]
    Newer(NewerFormat),
    #[error("{0}")]
    Malformed(String),
}

pub fn shape(queue: QueueId, version: Stamp, shape: &LogLayout) -> MetadataRecord {
    register(EntryKind::Layout, queue, version, shape, Offset(0), Offset(0), &Bytes::new())
}

pub fn checkpoint(
    queue: QueueId,
    version: Stamp,
    lineage: &Lineage,
    epochs: &EpochHistory,
    checkpoint: &Checkpoint,
) -> MetadataRecord {
    let shape = LogLayout::Live { lineage: lineage.clone(), epochs: epochs.clone() };
    let Checkpoint { at, high_watermark, state } = checkpoint;
    register(EntryKind::Checkpoint, queue, version, &shape, *at, *high_watermark, state)
}

fn register(
    kind: EntryKind,
    queue: QueueId,
    version: Stamp,
    shape: &LogLayout,
    at: Offset,
    high_watermark: Offset,
    state: &Bytes,
) -> MetadataRecord {
    let (generation, store, lineage, epochs) = match shape {
        LogLayout::Live { lineage, epochs } => {
            (lineage.root, lineage.store, lineage.generations.as_slice(), epochs.starts())
        }
        LogLayout::Dropped => (Stamp(0), StoreId(Uuid::nil()), &[][..], &[][..]),
    };
    let head = Head {
        format: HEAD_FORMAT,
        dropped: *shape == LogLayout::Dropped,
        root: generation.0,
        store: store.0.as_u128(),
        lineage: lineage.iter().map(|(stamp, start)| (stamp.0, start.0)).collect(),
        epochs: epochs.iter().map(|(epoch, start)| (epoch.0, start.0)).collect(),
        high_watermark: high_watermark.0,
    };
    let head = postcard::to_vec(&head).expect("numbers and lists of them always encode");
    let mut payload = BytesMut::with_capacity(4 + head.len() + state.len());
    payload.put_u32(head.len() as u32);
    payload.put_slice(&head);
    payload.put_slice(state);
    let payload = payload.freeze();
    let header = EntryHeader {
        kind,
        record_kind: 0,
        length: payload.len() as u32,
        crc: crc32c::crc32c(&payload),
        count: 0,
        queue,
        generation,
        base: at,
        version: version.0,
    };
    MetadataRecord { header, payload }
}

/// Decodes a metadata payload whose checksum has been verified. Returns the checkpoint too, if the
/// record is one.
pub fn decode(
    header: &EntryHeader,
    mut payload: Bytes,
) -> Result<(LogLayout, Option<Checkpoint>), MetadataError> {
    let bad = |what: &str| {
        MetadataError::Malformed(format!("metadata record of queue {}: {what}", header.queue))
    };
    if payload.len() < 4 {
        return Err(bad("too short"));
    }
    let length = u32::from_be_bytes(crate::format::array_at(&payload.split_to(4), 0)) as usize;
    if payload.len() < length {
        return Err(bad("shorter than its head"));
    }
    // Check the format byte first, because the rest may differ in a later format.
    if let Some(format) = payload.first().filter(|format| **format > HEAD_FORMAT) {
        let what = format!("metadata record of queue {}", header.queue);
        let (found, known) = (u32::from(*format), u32::from(HEAD_FORMAT));
        return Err(MetadataError::Newer(NewerFormat { what, found, known }));
    }
    let head: Head =
        postcard::from_bytes(&payload.split_to(length)).map_err(|error| bad(&error.to_string()))?;
    if head.format != HEAD_FORMAT {
        return Err(bad(&format!("unknown format {}", head.format)));
    }
    let pairs = head.lineage.iter().chain(&head.epochs).flat_map(|(one, other)| [*one, *other]);
    if pairs.chain([head.root, head.high_watermark]).any(|number| number > NUMBER_MAX) {
        return Err(bad("a number is out of range"));
    }
    let checkpoint = match header.kind {
        EntryKind::Checkpoint => Some(Checkpoint {
            at: header.base,
            high_watermark: Offset(head.high_watermark),
            state: payload,
        }),
        EntryKind::Layout => None,
        EntryKind::Batch | EntryKind::Copy => return Err(bad("is a batch")),
    };
    if head.dropped {
        return Ok((LogLayout::Dropped, checkpoint));
    }
    let lineage: Vec<_> =
        head.lineage.iter().map(|(s, start)| (Stamp(*s), Offset(*start))).collect();
    let ascends =
        lineage.array_windows().all(|[earlier, later]| earlier.0 < later.0 && earlier.1 < later.1);
    if lineage.is_empty() || !ascends {
        return Err(bad("generations do not ascend"));
    }
    let epochs = head.epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start))).collect();
    let epochs = EpochHistory::new(epochs).map_err(|error| bad(&error.to_string()))?;
    let store = StoreId(Uuid::from_u128(head.store));
    let lineage = Lineage { root: Stamp(head.root), store, generations: lineage };
    Ok((LogLayout::Live { lineage, epochs }, checkpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_records_are_never_included_again() {
        let mut lineage = Lineage::new(Stamp(1), StoreId(Uuid::from_u128(7)));
        assert!(lineage.includes(Stamp(1), Offset(8), Offset(10)));
        lineage.truncate(Offset(5), Stamp(2));
        assert!(lineage.includes(Stamp(1), Offset(3), Offset(5)));
        assert!(!lineage.includes(Stamp(1), Offset(4), Offset(6)));
        assert!(!lineage.includes(Stamp(1), Offset(8), Offset(10)));
        assert!(lineage.includes(Stamp(2), Offset(5), Offset(6)));
        lineage.truncate(Offset(5), Stamp(3));
        assert!(!lineage.includes(Stamp(2), Offset(5), Offset(6)));
        assert_eq!((lineage.at(Offset(4)), lineage.at(Offset(5))), (Stamp(1), Stamp(3)));
    }

    #[test]
    fn a_checkpoint_reads_back_as_it_was_written() {
        let mut lineage = Lineage::new(Stamp(1), StoreId(Uuid::from_u128(7)));
        lineage.truncate(Offset(5), Stamp(2));
        let epochs = EpochHistory::new(vec![(Epoch(1), Offset(0)), (Epoch(4), Offset(7))]).unwrap();
        let (at, high_watermark) = (Offset(9), Offset(11));
        let kept = Checkpoint { at, high_watermark, state: Bytes::from_static(b"state") };
        let record = checkpoint(QueueId(uuid::Uuid::nil()), Stamp(3), &lineage, &epochs, &kept);
        let (layout, read) = decode(&record.header, record.payload).unwrap();
        assert_eq!(layout, LogLayout::Live { lineage, epochs });
        assert_eq!(read, Some(kept));
    }
}
