//! The `Deliver` frame, which carries a chunk: messages with consecutive offsets and one time. Only
//! its second version has the committed offset.
//!
//! ```text
//! | subscription: u8 | committed: u64 | 0x50 | type: u8 = 0 | entries: u16 | messages: u32 |
//! | time: u64 | epoch: u64 | first offset: u64 | CRC-32: u32 | size: u32 | unused: u64 | entries |
//! ```

use bytes::{Bytes, BytesMut};

use crate::wire::{RawFrame, SIZE_BYTES, Wire, put, put_sized, read};
use crate::{Entry, Error, key};

const MAGIC_AND_TYPE: u16 = 0x5000;
/// RabbitMQ's chunks of stored offsets, which it sends only if asked. Each takes one offset.
const TRACKING_TYPES: [u16; 2] = [0x5001, 0x5002];
/// Clients make no use of the epoch, and failovers are hidden from them.
const EPOCH: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHeader {
    pub subscription: u8,
    /// The offset of the stream's newest message.
    pub committed: Option<u64>,
    pub time_ms: u64,
    pub first_offset: u64,
}

/// A received chunk, with its batches unpacked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    pub header: ChunkHeader,
    pub messages: Vec<Bytes>,
}

/// Writes a `Deliver` frame in place.
pub struct ChunkWriter<'a> {
    out: &'a mut BytesMut,
    header: ChunkHeader,
    start: usize,
    data_start: usize,
    bytes_max: usize,
    messages: u16,
}

impl<'a> ChunkWriter<'a> {
    /// Only a frame with one message exceeds `bytes_max`.
    pub fn new(out: &'a mut BytesMut, header: ChunkHeader, bytes_max: usize) -> ChunkWriter<'a> {
        let start = out.len();
        header.put(out, 0, &[]);
        ChunkWriter { data_start: out.len(), out, header, start, bytes_max, messages: 0 }
    }

    /// Adds the message that `write` appends, and returns whether the chunk had space for it.
    #[inline]
    pub fn push(&mut self, write: impl FnOnce(&mut BytesMut)) -> bool {
        let before = self.out.len();
        put_sized(self.out, write);
        let is_too_large = self.messages > 0 && self.out.len() - self.start > self.bytes_max;
        if is_too_large || self.messages == u16::MAX {
            self.out.truncate(before);
            return false;
        }
        self.messages += 1;
        true
    }

    /// Completes the frame, and returns the number of its messages.
    pub fn finish(self) -> u16 {
        let mut head = BytesMut::with_capacity(self.data_start - self.start);
        self.header.put(&mut head, self.messages, &self.out[self.data_start..]);
        self.out[self.start..self.data_start].copy_from_slice(&head);
        self.messages
    }
}

impl ChunkHeader {
    /// Appends the part of the frame that precedes `data`.
    fn put(&self, out: &mut BytesMut, messages: u16, data: &[u8]) {
        let start = out.len();
        let version = 1 + u16::from(self.committed.is_some());
        put!(out, 0_u32, key::DELIVER, version, self.subscription);
        if let Some(committed) = self.committed {
            committed.put(out);
        }
        put!(out, MAGIC_AND_TYPE, messages, u32::from(messages), self.time_ms, EPOCH);
        put!(out, self.first_offset, crc32fast::hash(data), data.len() as u32, 0_u64);
        let size = (out.len() - start - SIZE_BYTES + data.len()) as u32;
        out[start..start + SIZE_BYTES].copy_from_slice(&size.to_be_bytes());
    }
}

impl Chunk {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut writer = ChunkWriter::new(out, self.header, usize::MAX);
        for message in &self.messages {
            let fits = writer.push(|out| out.extend_from_slice(message));
            assert!(fits, "a chunk has at most 65,535 entries");
        }
        writer.finish();
    }

    pub(crate) fn read(RawFrame { version, mut fields, .. }: RawFrame) -> Result<Chunk, Error> {
        let input = &mut fields;
        let subscription = read(input)?;
        let committed = if version > 1 { Some(read(input)?) } else { None };
        let magic: u16 = read(input)?;
        let (entries, _messages): (u16, u32) = read(input)?;
        let (time_ms, _epoch): (u64, u64) = read(input)?;
        let first_offset = read(input)?;
        let (checksum, size): (u32, u32) = read(input)?;
        let _unused: u64 = read(input)?;
        let header = ChunkHeader { subscription, committed, time_ms, first_offset };
        if TRACKING_TYPES.contains(&magic) {
            return Ok(Chunk { header, messages: Vec::new() });
        }
        input.truncate(size as usize);
        if magic != MAGIC_AND_TYPE || checksum != crc32fast::hash(input) {
            return Err(Error::malformed("a chunk has the wrong type or checksum"));
        }
        let mut messages = Vec::new();
        for _ in 0..entries {
            match read(input)? {
                Entry::Message(message) => messages.push(message),
                Entry::Batch(batch) => messages.extend(batch.unpack()?),
            }
        }
        Ok(Chunk { header, messages })
    }
}
