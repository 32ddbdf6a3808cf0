//! Group commit: collects the entries that share one write and one fdatasync, and writes them.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;

use bellwether_protocol::ids::Offset;
use bytes::Bytes;

use crate::disk::DiskFile;
use crate::format::{BLOCK, EntryHeader, EntryKind, Nonce, frame_group, group_length};
use crate::metrics::JournalMetrics;
use crate::shared::Entry;

/// Maximum zero fill after a group, in bytes.
pub const ZEROS_MAX: u64 = 1024 * 1024;

pub static ZEROS: [u8; ZEROS_MAX as usize] = [0; ZEROS_MAX as usize];

/// The source of an entry, which determines who is notified when it is durable.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    Shard(usize),
    /// A batch of that shard, copied by the compactor.
    Copy {
        shard: usize,
        messages: bool,
        /// The base of the span that the batch belongs to.
        span: Option<Offset>,
    },
    /// A metadata record copied by the compactor.
    Metadata,
}

/// The entries that are written and synced together.
#[derive(Debug)]
pub struct Group {
    pub headers: Vec<EntryHeader>,
    pub origins: Vec<Origin>,
    payloads: Vec<Bytes>,
    payload_bytes: u64,
    /// Bytes left in the segment.
    capacity: u64,
    /// The shard entries' contribution to `waiting_bytes`.
    pub cost: u64,
}

impl Group {
    pub fn new(capacity: u64) -> Group {
        let (headers, origins, payloads) = (Vec::new(), Vec::new(), Vec::new());
        Group { headers, origins, payloads, payload_bytes: 0, capacity, cost: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    pub fn len(&self) -> usize {
        self.headers.len()
    }

    pub fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    /// Whether the segment has space for one more entry plus the sync marker that seals it.
    pub fn fits(&self, payload: u64) -> bool {
        let entries = self.headers.len() as u64 + 1;
        group_length(entries, self.payload_bytes + payload) + BLOCK <= self.capacity
    }

    pub fn push(&mut self, origin: Origin, entry: Entry) {
        self.payload_bytes += entry.payload.len() as u64;
        self.origins.push(origin);
        self.headers.push(entry.header);
        self.payloads.push(entry.payload);
    }

    /// The entries that the shards have submitted, with their payloads.
    pub fn submitted(&self) -> impl Iterator<Item = (&EntryHeader, &Bytes)> {
        let entries = self.headers.iter().zip(&self.payloads).zip(&self.origins);
        entries.filter(|(_, origin)| matches!(origin, Origin::Shard(_))).map(|(entry, _)| entry)
    }

    /// Adds the payloads to the counters of the write amplification.
    pub fn count_bytes(&self, metrics: &JournalMetrics) {
        for (header, origin) in self.headers.iter().zip(&self.origins) {
            let counter = match header.kind {
                EntryKind::Layout => continue,
                EntryKind::Checkpoint => &metrics.checkpoint_bytes,
                EntryKind::Copy if matches!(origin, Origin::Copy { .. }) => &metrics.moved_bytes,
                EntryKind::Batch | EntryKind::Copy => &metrics.appended_bytes,
            };
            counter.fetch_add(header.length.into(), Relaxed);
        }
    }

    /// Size on disk in bytes.
    pub fn length(&self) -> u64 {
        group_length(self.headers.len() as u64, self.payload_bytes)
    }

    /// Writes the group followed by `zeros` zero bytes, in one vectored write. Returns the position
    /// of each payload.
    pub fn write(
        &self,
        file: &dyn DiskFile,
        nonce: Nonce,
        position: u64,
        zeros: u64,
    ) -> io::Result<Vec<u32>> {
        let (head, tail) =
            frame_group(nonce, position, position, &self.headers, self.payload_bytes);
        let mut parts = Vec::with_capacity(self.payloads.len() + 3);
        parts.push(IoSlice::new(&head));
        parts.extend(self.payloads.iter().map(|payload| IoSlice::new(payload)));
        parts.push(IoSlice::new(&tail));
        parts.push(IoSlice::new(&ZEROS[..zeros.min(ZEROS_MAX) as usize]));
        file.write_at(&parts, position)?;

        let mut at = position + head.len() as u64;
        let mut positions = Vec::with_capacity(self.payloads.len());
        for payload in &self.payloads {
            positions.push(u32::try_from(at).expect("segments are shorter than 4 GiB"));
            at += payload.len() as u64;
        }
        Ok(positions)
    }
}
