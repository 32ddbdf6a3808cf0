//! Segment scan: reads a segment group by group, and tells valid data, torn writes and corruption
//! apart.
//!
//! A group is written only after everything before it is synced. Bad bytes before a readable group
//! header are therefore corruption of synced data. Bad bytes after the last one are a torn write,
//! which was never reported durable. Unreadable pages count as corruption wherever they are.

use std::ops::Range;

use bellwether_log::{Batch, RecordKind};
use bytes::Bytes;

use crate::format::{
    BLOCK, ENTRY_BYTES, EntryHeader, GROUP_HEADER_BYTES, GroupHeader, Nonce, SegmentSeq,
};
use crate::index::{IndexEntry, Location};

/// An entry and the position of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedEntry {
    pub header: EntryHeader,
    pub position: u32,
}

impl ScannedEntry {
    /// The index entry of a batch.
    pub fn located_in(&self, segment: SegmentSeq) -> IndexEntry {
        let EntryHeader { length, count, base, record_kind, .. } = self.header;
        let has_messages =
            RecordKind::from_number(record_kind).is_some_and(RecordKind::holds_messages);
        IndexEntry {
            base,
            location: Location { segment, position: self.position, length, count, has_messages },
        }
    }
}

/// Synced bytes that differ from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    pub position: u64,
    /// The end of the affected entry, or of the bytes whose contents are unknown.
    pub end: u64,
    /// The affected entry. `None` if it cannot be identified, so it may have belonged to any queue.
    pub header: Option<EntryHeader>,
    pub what: String,
}

/// The result of scanning a segment.
#[derive(Debug, Default)]
pub struct Scan {
    pub entries: Vec<ScannedEntry>,
    pub corruptions: Vec<Corruption>,
    /// The position after the last complete group.
    pub end: u64,
}

/// What is known of a segment besides its bytes.
#[derive(Debug, Default)]
pub struct ScanHints {
    /// Everything before this position was synced.
    pub synced: u64,
    /// Ranges that the disk cannot read. They are filled with zeros.
    pub unreadable: Vec<Range<u64>>,
}

impl ScanHints {
    /// Whether bad bytes in this group must be corruption rather than a torn write.
    fn rules_out_torn_write(&self, group: Range<u64>) -> bool {
        self.synced > group.start
            || self.unreadable.iter().any(|lost| lost.start < group.end && group.start < lost.end)
    }
}

/// Scans a segment.
pub fn scan(segment: &Bytes, nonce: &Nonce, known: &ScanHints) -> Scan {
    let mut scan = Scan { end: BLOCK, ..Scan::default() };
    let length = segment.len() as u64;
    let mut position = BLOCK;
    while position < length {
        let Some(next) = scan_group(segment, nonce, position, known, &mut scan) else { break };
        position = next;
        scan.end = next.min(length);
    }
    scan
}

/// Scans the group at `position` and returns the position of the next. `None` if the valid data
/// ends here.
fn scan_group(
    segment: &Bytes,
    nonce: &Nonce,
    position: u64,
    known: &ScanHints,
    scan: &mut Scan,
) -> Option<u64> {
    let Some((header, front_whole)) = find_header(segment, nonce, position) else {
        let next = next_header(segment, nonce, position + BLOCK);
        if next.is_none() && !known.rules_out_torn_write(position..position + BLOCK) {
            return None;
        }
        let what = "both the header and the trailer of a group are unreadable".to_owned();
        let mut end = next.unwrap_or(segment.len() as u64);
        if known.synced > position {
            // What follows may be a torn write, or unused space.
            end = end.min(known.synced.next_multiple_of(BLOCK));
        }
        scan.corruptions.push(Corruption { position, end, header: None, what });
        return Some(end);
    };
    let end = position + header.length();
    let (mut found, mut damage) = (Vec::new(), Vec::new());
    match directory(segment, &header, 0) {
        Some(entries) => check_entries(segment, &header, entries, &mut found, &mut damage),
        None => {
            let what = "both copies of a group's directory are unreadable".to_owned();
            damage.push(Corruption { position, end, header: None, what });
        }
    }
    let whole = damage.is_empty() && front_whole;
    let was_synced =
        || known.rules_out_torn_write(position..end) || next_header(segment, nonce, end).is_some();
    if !whole && !was_synced() {
        return None;
    }
    scan.entries.append(&mut found);
    scan.corruptions.append(&mut damage);
    Some(end)
}

/// Decodes the group header at `position`, falling back to the trailer. The flag is `true` if the
/// header itself was valid.
fn find_header(segment: &Bytes, nonce: &Nonce, position: u64) -> Option<(GroupHeader, bool)> {
    let length = segment.len() as u64;
    let fits = |header: &GroupHeader| position.saturating_add(header.length()) <= length;
    let front = GroupHeader::decode(&segment[position as usize..], nonce, position);
    if let Some(header) = front.filter(fits) {
        return Some((header, true));
    }
    let mut end = position + BLOCK;
    while end <= length {
        let at = end as usize - GROUP_HEADER_BYTES;
        let trailer = GroupHeader::decode_trailer(&segment[at..end as usize], nonce);
        if let Some(header) = trailer.filter(|header| header.position == position && fits(header)) {
            return Some((header, false));
        }
        if end < length && GroupHeader::decode(&segment[end as usize..], nonce, end).is_some() {
            return None;
        }
        end += BLOCK;
    }
    None
}

/// The position of the first readable group at or after `from`.
fn next_header(segment: &Bytes, nonce: &Nonce, from: u64) -> Option<u64> {
    (from..segment.len() as u64)
        .step_by(BLOCK as usize)
        .find(|at| GroupHeader::decode(&segment[*at as usize..], nonce, *at).is_some())
}

/// Decodes a group's directory from whichever copy is valid. `segment` holds the segment's bytes
/// starting at position `from`.
pub fn directory(segment: &Bytes, header: &GroupHeader, from: u64) -> Option<Vec<EntryHeader>> {
    let bytes = header.directory_bytes() as usize;
    let begin = (header.position - from) as usize;
    let first = begin + GROUP_HEADER_BYTES;
    let second = begin + header.length() as usize - GROUP_HEADER_BYTES - bytes;
    [first, second].into_iter().find_map(|at| {
        let copy = segment.get(at..at + bytes)?;
        if crc32c::crc32c(copy) != header.directory_crc {
            return None;
        }
        let entries = copy.as_chunks::<ENTRY_BYTES>().0.iter().map(|it| EntryHeader::decode(it));
        let entries: Vec<EntryHeader> = entries.collect::<Option<_>>()?;
        let payloads: u64 = entries.iter().map(|entry| u64::from(entry.length)).sum();
        (payloads == header.payload_bytes).then_some(entries)
    })
}

fn check_entries(
    segment: &Bytes,
    group: &GroupHeader,
    entries: Vec<EntryHeader>,
    found: &mut Vec<ScannedEntry>,
    damage: &mut Vec<Corruption>,
) {
    let mut position = group.position + GROUP_HEADER_BYTES as u64 + group.directory_bytes();
    for header in entries {
        let end = position + u64::from(header.length);
        let payload = segment.slice(position as usize..(end as usize).min(segment.len()));
        match check_payload(&header, payload) {
            Ok(()) => found.push(ScannedEntry { header, position: position as u32 }),
            Err(what) => damage.push(Corruption { position, end, header: Some(header), what }),
        }
        position = end;
    }
}

/// Verifies a payload against its directory entry.
pub fn check_payload(header: &EntryHeader, mut payload: Bytes) -> Result<(), String> {
    if header.is_metadata() {
        let computed = crc32c::crc32c(&payload);
        let whole = payload.len() == header.length as usize && computed == header.crc;
        return whole
            .then_some(())
            .ok_or_else(|| "the checksum of a metadata record is wrong".to_owned());
    }
    let batch = Batch::decode(&mut payload).map_err(|error| error.to_string())?;
    let said = (batch.queue(), batch.base(), batch.count());
    if said != (header.queue, header.base, header.count) || !payload.is_empty() {
        return Err(format!("unexpected batch: {batch:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{Offset, QueueId};
    use proptest::prelude::*;

    use super::*;
    use crate::format::{EntryKind, Stamp, frame_group};

    const NONCE: Nonce = [5; 16];

    fn layout_entry(payload: &[u8]) -> EntryHeader {
        EntryHeader {
            kind: EntryKind::Layout,
            record_kind: 0,
            length: payload.len() as u32,
            crc: crc32c::crc32c(payload),
            count: 0,
            queue: QueueId(uuid::Uuid::nil()),
            generation: Stamp(1),
            base: Offset(0),
            version: 1,
        }
    }

    /// A segment with one group for each list of payloads.
    fn segment(groups: &[Vec<Vec<u8>>]) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK as usize];
        for payloads in groups {
            let position = bytes.len() as u64;
            let entries: Vec<_> = payloads.iter().map(|payload| layout_entry(payload)).collect();
            let length = payloads.iter().map(|payload| payload.len() as u64).sum();
            let (head, tail) = frame_group(NONCE, position, position, &entries, length);
            bytes.extend(head);
            bytes.extend(payloads.concat());
            bytes.extend(tail);
        }
        bytes
    }

    fn groups() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
        let payload = prop::collection::vec(any::<u8>(), 0..600);
        prop::collection::vec(prop::collection::vec(payload, 0..4), 0..5)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(3), ..ProptestConfig::with_cases(300) })]

        #[test]
        fn a_scan_finds_every_written_entry(groups in groups()) {
            let bytes = Bytes::from(segment(&groups));
            let scan = scan(&bytes, &NONCE, &ScanHints::default());
            prop_assert_eq!(scan.end, bytes.len() as u64);
            prop_assert!(scan.corruptions.is_empty());
            let written: Vec<_> = groups.iter().flatten().collect();
            prop_assert_eq!(scan.entries.len(), written.len());
            for (found, payload) in scan.entries.iter().zip(written) {
                let at = found.position as usize;
                prop_assert_eq!(&bytes[at..at + payload.len()], payload.as_slice());
            }
        }

        #[test]
        fn overwritten_bytes_never_produce_new_entries(
            groups in groups(),
            at in any::<prop::sample::Index>(),
            junk in prop::collection::vec(any::<u8>(), 1..1500),
        ) {
            let whole = segment(&groups);
            let before = scan(&Bytes::from(whole.clone()), &NONCE, &ScanHints::default());
            let mut bytes = whole;
            let at = at.index(bytes.len());
            let end = (at + junk.len()).min(bytes.len());
            bytes[at..end].copy_from_slice(&junk[..end - at]);
            let after = scan(&Bytes::from(bytes), &NONCE, &ScanHints::default());
            prop_assert!(after.entries.iter().all(|found| before.entries.contains(found)));
            // Either every entry is found, or the scan shows that something is missing.
            let short = after.entries.len() < before.entries.len();
            prop_assert!(!short || !after.corruptions.is_empty() || after.end < before.end);
        }
    }
}
