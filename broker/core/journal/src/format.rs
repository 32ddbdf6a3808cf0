//! The journal's on-disk format: segment header, group and directory entry. All integers are
//! big-endian.

use bellwether_log::RecordKind;
use bellwether_protocol::ids::{Offset, QueueId, StoreId};
use uuid::Uuid;

/// Alignment of everything on disk, so that a write never shares a sector with synced data.
pub const BLOCK: u64 = 512;

/// The format version of the data directory and of its ordinary segments.
pub const FORMAT: u32 = 1;

/// The format version of a cold segment, and the newest that this build reads. Its layout is that of
/// [`FORMAT`], but it holds only copies and is written while segments with higher numbers exist.
pub const COLD_FORMAT: u32 = 2;

const SEGMENT_MAGIC: [u8; 8] = *b"BWsegmnt";
const GROUP_MAGIC: u32 = 0x4257_6772;
const TRAILER_MAGIC: u32 = 0x4257_7472;

/// Maximum stamp, offset and epoch, as on the wire. Adding a count to one never overflows.
pub const NUMBER_MAX: u64 = i64::MAX as u64;

pub const GROUP_HEADER_BYTES: usize = 64;
pub const ENTRY_BYTES: usize = 56;

/// A number that a journal never issues twice. Used for log generations and metadata record
/// versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

/// A segment's sequence number. Later segments have higher numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentSeq(pub u32);

impl SegmentSeq {
    /// The first stamp of a store that got a new id at this segment. It exceeds every stamp that
    /// earlier segments can hold, readable or not.
    pub fn first_stamp(self) -> Stamp {
        Stamp(u64::from(self.0) << 32)
    }
}

/// A random value for each use of a segment file. It distinguishes current data from stale data in
/// a recycled file.
pub type Nonce = [u8; 16];

/// The first block of a segment.
///
/// ```text
/// | magic: 8 | crc32c of the next 44: u32 | format: u32 | store: 16 | seq: u32 | reserved: u32 | nonce: 16 | zeros to 512 |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub format: u32,
    pub store: StoreId,
    pub seq: SegmentSeq,
    pub nonce: Nonce,
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BLOCK as usize);
        bytes.extend_from_slice(&SEGMENT_MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.format.to_be_bytes());
        bytes.extend_from_slice(self.store.0.as_bytes());
        bytes.extend_from_slice(&self.seq.0.to_be_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.nonce);
        let crc = crc32c::crc32c(&bytes[12..56]);
        bytes[8..12].copy_from_slice(&crc.to_be_bytes());
        bytes.resize(BLOCK as usize, 0);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<SegmentHeader> {
        if bytes.len() < BLOCK as usize || bytes[..8] != SEGMENT_MAGIC {
            return None;
        }
        if u32_at(bytes, 8) != crc32c::crc32c(&bytes[12..56]) {
            return None;
        }
        Some(SegmentHeader {
            format: u32_at(bytes, 12),
            store: StoreId(Uuid::from_bytes(array_at(bytes, 16))),
            seq: SegmentSeq(u32_at(bytes, 32)),
            nonce: array_at(bytes, 40),
        })
    }
}

/// The header of a group: the entries made durable by one fdatasync (group commit).
///
/// ```text
/// group:  | header: 64 | directory: 56 × entries | payloads | zeros | directory | trailer: 64 |, a multiple of 512
/// header: | magic: u32 | crc32c of the next 56: u32 | nonce: 16 | position: u64 | synced: u64
///         | crc32c of the directory: u32 | entries: u32 | payload bytes: u64 | zeros: 8 |
/// ```
/// The trailer repeats the header under another magic, so one corrupt block cannot hide what a
/// group held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHeader {
    pub nonce: Nonce,
    /// The group's byte position in the segment.
    pub position: u64,
    /// The segment was synced up to this position when the group was written. Bad bytes before it
    /// are corruption, not a torn write.
    pub synced: u64,
    pub directory_crc: u32,
    pub entries: u32,
    pub payload_bytes: u64,
}

impl GroupHeader {
    fn encode(&self, magic: u32) -> [u8; GROUP_HEADER_BYTES] {
        let mut bytes = [0; GROUP_HEADER_BYTES];
        bytes[..4].copy_from_slice(&magic.to_be_bytes());
        bytes[8..24].copy_from_slice(&self.nonce);
        bytes[24..32].copy_from_slice(&self.position.to_be_bytes());
        bytes[32..40].copy_from_slice(&self.synced.to_be_bytes());
        bytes[40..44].copy_from_slice(&self.directory_crc.to_be_bytes());
        bytes[44..48].copy_from_slice(&self.entries.to_be_bytes());
        bytes[48..56].copy_from_slice(&self.payload_bytes.to_be_bytes());
        let crc = crc32c::crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// Decodes the header at `position`, if it is valid and carries the segment's current nonce.
    pub fn decode(bytes: &[u8], nonce: &Nonce, position: u64) -> Option<GroupHeader> {
        GroupHeader::decode_as(GROUP_MAGIC, bytes, nonce).filter(|group| group.position == position)
    }

    pub fn decode_trailer(bytes: &[u8], nonce: &Nonce) -> Option<GroupHeader> {
        GroupHeader::decode_as(TRAILER_MAGIC, bytes, nonce)
    }

    fn decode_as(magic: u32, bytes: &[u8], nonce: &Nonce) -> Option<GroupHeader> {
        if bytes.len() < GROUP_HEADER_BYTES || u32_at(bytes, 0) != magic {
            return None;
        }
        if u32_at(bytes, 4) != crc32c::crc32c(&bytes[8..GROUP_HEADER_BYTES]) {
            return None;
        }
        let header = GroupHeader {
            nonce: array_at(bytes, 8),
            position: u64::from_be_bytes(array_at(bytes, 24)),
            synced: u64::from_be_bytes(array_at(bytes, 32)),
            directory_crc: u32_at(bytes, 40),
            entries: u32_at(bytes, 44),
            payload_bytes: u64::from_be_bytes(array_at(bytes, 48)),
        };
        let possible = header.payload_bytes <= u64::from(u32::MAX);
        (header.nonce == *nonce && possible).then_some(header)
    }

    pub fn directory_bytes(&self) -> u64 {
        u64::from(self.entries) * ENTRY_BYTES as u64
    }

    /// Size of the whole group in bytes.
    pub fn length(&self) -> u64 {
        group_length(u64::from(self.entries), self.payload_bytes)
    }
}

/// Size in bytes of a group with `entries` entries and `payload_bytes` bytes of payload.
pub fn group_length(entries: u64, payload_bytes: u64) -> u64 {
    let framing = 2 * (GROUP_HEADER_BYTES as u64 + entries.saturating_mul(ENTRY_BYTES as u64));
    framing.saturating_add(payload_bytes).next_multiple_of(BLOCK)
}

/// Encodes a group's framing: the bytes before its payloads and the bytes after them.
pub fn frame_group(
    nonce: Nonce,
    position: u64,
    synced: u64,
    entries: &[EntryHeader],
    payload_bytes: u64,
) -> (Vec<u8>, Vec<u8>) {
    let mut directory = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    for entry in entries {
        entry.encode(&mut directory);
    }
    let header = GroupHeader {
        nonce,
        position,
        synced,
        directory_crc: crc32c::crc32c(&directory),
        entries: entries.len() as u32,
        payload_bytes,
    };
    let mut head = header.encode(GROUP_MAGIC).to_vec();
    head.extend_from_slice(&directory);
    let framing = 2 * head.len() as u64 + payload_bytes;
    let mut tail = vec![0; (header.length() - framing) as usize];
    tail.extend_from_slice(&directory);
    tail.extend_from_slice(&header.encode(TRAILER_MAGIC));
    (head, tail)
}

/// The type of an entry in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// A batch that was appended to its log.
    Batch = 1,
    /// A batch, or part of one, that was copied by compaction or came with a snapshot.
    Copy = 2,
    /// A log layout: the generations of batches that belong to the log, or its tombstone.
    Layout = 3,
    /// A log layout together with the queue's state.
    Checkpoint = 4,
}

/// One entry of a group's directory.
///
/// ```text
/// | kind: u8 | record kind: u8 | zeros: u16 | length: u32 | crc32c of a metadata payload: u32 | count: u32
/// | queue: 16 | generation: u64 | base: u64 | version or epoch: u64 |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    pub kind: EntryKind,
    /// The record kind of a batch; 0 for metadata records.
    pub record_kind: u8,
    /// Payload size in bytes.
    pub length: u32,
    /// Checksum of a metadata record's payload. A batch carries its own checksum.
    pub crc: u32,
    /// Number of offsets in a batch; 0 for metadata records.
    pub count: u32,
    pub queue: QueueId,
    /// For a batch, its log generation. For a metadata record, the log's first generation, or 0 for
    /// a tombstone.
    pub generation: Stamp,
    /// First offset of a batch; `at` of a checkpoint.
    pub base: Offset,
    /// For a metadata record, its version; the highest wins. For a batch, its epoch.
    pub version: u64,
}

impl EntryHeader {
    pub fn encode(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&[self.kind as u8, self.record_kind, 0, 0]);
        into.extend_from_slice(&self.length.to_be_bytes());
        into.extend_from_slice(&self.crc.to_be_bytes());
        into.extend_from_slice(&self.count.to_be_bytes());
        into.extend_from_slice(self.queue.0.as_bytes());
        into.extend_from_slice(&self.generation.0.to_be_bytes());
        into.extend_from_slice(&self.base.0.to_be_bytes());
        into.extend_from_slice(&self.version.to_be_bytes());
    }

    /// Returns `None` for an unknown entry kind or a number above `NUMBER_MAX`.
    pub fn decode(bytes: &[u8]) -> Option<EntryHeader> {
        let kind = match bytes[0] {
            1 => EntryKind::Batch,
            2 => EntryKind::Copy,
            3 => EntryKind::Layout,
            4 => EntryKind::Checkpoint,
            _ => return None,
        };
        let header = EntryHeader {
            kind,
            record_kind: bytes[1],
            length: u32_at(bytes, 4),
            crc: u32_at(bytes, 8),
            count: u32_at(bytes, 12),
            queue: QueueId(Uuid::from_bytes(array_at(bytes, 16))),
            generation: Stamp(u64::from_be_bytes(array_at(bytes, 32))),
            base: Offset(u64::from_be_bytes(array_at(bytes, 40))),
            version: u64::from_be_bytes(array_at(bytes, 48)),
        };
        let numbers = [header.generation.0, header.base.0, header.version];
        numbers.iter().all(|number| *number <= NUMBER_MAX).then_some(header)
    }

    /// The first offset after a batch.
    pub fn end(&self) -> Offset {
        self.base.plus(u64::from(self.count))
    }

    /// Whether the entry is an appended settle record.
    pub fn is_settle(&self) -> bool {
        self.kind == EntryKind::Batch && self.record_kind == RecordKind::Settle as u8
    }

    pub fn is_metadata(&self) -> bool {
        match self.kind {
            EntryKind::Batch | EntryKind::Copy => false,
            EntryKind::Layout | EntryKind::Checkpoint => true,
        }
    }
}

pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(array_at(bytes, at))
}

pub fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a slice of N bytes is an array of N bytes")
}

/// A sample batch header for tests.
#[cfg(test)]
pub fn entry() -> EntryHeader {
    EntryHeader {
        kind: EntryKind::Batch,
        record_kind: 2,
        length: 10,
        crc: 0,
        count: 3,
        queue: QueueId(Uuid::from_u128(7)),
        generation: Stamp(5),
        base: Offset(9),
        version: 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_decodes_from_its_header_or_its_trailer() {
        let nonce = [7; 16];
        let (head, tail) = frame_group(nonce, 512, 512, &[entry()], 10);
        assert_eq!((head.len() + 10 + tail.len()) % BLOCK as usize, 0);
        let header = GroupHeader::decode(&head, &nonce, 512).unwrap();
        assert_eq!(header.length() as usize, head.len() + 10 + tail.len());
        let trailer = &tail[tail.len() - GROUP_HEADER_BYTES..];
        assert_eq!(GroupHeader::decode_trailer(trailer, &nonce), Some(header));
        assert_eq!(EntryHeader::decode(&head[GROUP_HEADER_BYTES..]), Some(entry()));
    }

    /// Even with a valid checksum, such a number could overflow: the next stamp is the highest plus
    /// one.
    #[test]
    fn an_entry_with_an_out_of_range_number_is_rejected() {
        for wrong in [
            EntryHeader { generation: Stamp(u64::MAX), ..entry() },
            EntryHeader { base: Offset(NUMBER_MAX + 1), ..entry() },
            EntryHeader { version: u64::MAX, ..entry() },
        ] {
            let mut bytes = Vec::new();
            wrong.encode(&mut bytes);
            assert_eq!(EntryHeader::decode(&bytes), None, "{wrong:?}");
        }
    }

    #[test]
    fn a_group_with_another_nonce_or_position_is_rejected() {
        let (head, _) = frame_group([7; 16], 512, 512, &[], 0);
        assert_eq!(GroupHeader::decode(&head, &[8; 16], 512), None);
        assert_eq!(GroupHeader::decode(&head, &[7; 16], 1024), None);
    }

    #[test]
    fn a_segment_header_with_a_bit_flip_is_rejected() {
        let header = SegmentHeader {
            format: FORMAT,
            store: StoreId(Uuid::from_u128(3)),
            seq: SegmentSeq(12),
            nonce: [9; 16],
        };
        let mut bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Some(header));
        for bit in 0..56 * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&bytes), None, "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
