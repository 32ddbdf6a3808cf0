//! Data backup file format: a sequence of length-prefixed, checksummed frames. The reader enforces
//! their order.
//!
//! ```text
//! file:    | magic: 8 bytes | format: u32 | frame … |
//! frame:   | length: u32 | crc32c of what follows: u32 | kind: u8 | payload: length - 1 bytes |
//! kinds:   1 begin (JSON)   2 queue (JSON)   3 messages   4 end of queue (JSON)   5 end (JSON)   6 saved page   7 keys
//! message: | offset: u64 | time in ms: u64 | returns: u32 | flags: u8 | exchange: u16 | key: u16 | headers: u32 | body: u32 | due time in ms: u64? | TTL in ms: u64? | these four |
//! ```
//!
//! All integers are big-endian. Flag 1 means redelivered, and flag 2 means that the message has
//! headers. Headers are stored as the producer encoded them. Format 2 adds flag 4 for a due time
//! and flag 8 for a TTL, each of which is present only with its flag.
//!
//! In format 3, a queue's header has an outline, and its messages are saved pages in the encoding
//! of the client protocol. Those in transfer come first. In format 4, pages of deduplication keys
//! and publishing ids follow them, which only brokers decode.

use bellwether_protocol::saved::SavedPage;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::outline::Outline;

/// The first bytes of every data backup.
pub const MAGIC: [u8; 8] = *b"BELLDATA";

/// Adds the state of messages, pending transfers, and the offsets and cursors of streams.
pub const FORMAT_WITH_STATE: u32 = 3;
/// Adds deduplication keys and publishing ids.
pub const FORMAT_WITH_KEYS: u32 = 4;
/// The newest format that this build reads.
pub const FORMAT: u32 = FORMAT_WITH_KEYS;

/// Size of the magic and the format version.
pub const PREFIX_BYTES: usize = 12;

/// Size of a frame's length and checksum.
pub const FRAME_PREFIX_BYTES: usize = 8;

/// Maximum frame size: the largest message with its names and headers, plus headroom.
pub const FRAME_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The size of the writer's buffer.
pub const FRAME_TARGET_BYTES: usize = 1024 * 1024;

/// Size of a message's fixed fields.
const MESSAGE_PREFIX_BYTES: usize = 33;

const REDELIVERED: u8 = 1;
const HAS_HEADERS: u8 = 2;
const HAS_DUE_TIME: u8 = 4;
const HAS_TTL: u8 = 8;

/// The file header, which identifies the backup and its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// Unique id of this backup.
    pub backup: Uuid,
    /// Id of the source cluster.
    pub cluster: String,
    pub virtual_host: String,
    /// Start time of the backup, in milliseconds since the Unix epoch.
    pub made_at_ms: u64,
    /// The Bellwether version that wrote the file.
    pub version: String,
}

/// Starts the section that holds one queue's messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBegin {
    pub name: String,
    pub id: String,
    /// Exclusive upper bound of the message offsets.
    pub until: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outline: Option<Outline>,
}

/// Ends a queue's section, with totals for verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueEnd {
    pub messages: u64,
    /// Total size of headers and bodies.
    pub bytes: u64,
    /// Hex SHA-256 of the payloads of the queue's frames of messages and keys.
    pub sha256: String,
}

impl QueueEnd {
    pub fn add(&mut self, page: &SavedPage) {
        self.messages += page.count();
        let messages = page.0.iter().flat_map(|run| run.messages.iter());
        self.bytes += messages.map(|message| message.size() as u64).sum::<u64>();
    }
}

/// The file trailer. A file without one is truncated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub queues: u64,
    pub messages: u64,
}

/// One decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Begin(Begin),
    Queue(QueueBegin),
    Messages(Vec<BackupMessage>, Bytes),
    Saved(SavedPage, Bytes),
    Keys(Bytes),
    QueueEnd(QueueEnd),
    End(End),
}

/// A message stored in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupMessage {
    pub offset: u64,
    pub time_ms: u64,
    pub returns: u32,
    pub redelivered: bool,
    pub exchange: Bytes,
    pub routing_key: Bytes,
    /// The headers as the producer encoded them.
    pub headers: Option<Bytes>,
    pub body: Bytes,
    /// For a scheduled message, its due time in milliseconds since the Unix epoch.
    pub due_ms: Option<u64>,
    /// For a scheduled message, its own TTL, which starts when it is due.
    pub ttl_ms: Option<u64>,
}

impl BackupMessage {
    /// Combined size of the headers and the body.
    pub fn size(&self) -> u64 {
        (self.headers.as_ref().map_or(0, Bytes::len) + self.body.len()) as u64
    }

    /// Appends the message to a frame payload.
    #[cfg(test)]
    pub fn encode(&self, out: &mut BytesMut) {
        let headers = self.headers.as_deref().unwrap_or_default();
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        out.put_u64(self.offset);
        out.put_u64(self.time_ms);
        out.put_u32(self.returns);
        out.put_u8(
            flag(self.redelivered, REDELIVERED)
                | flag(self.headers.is_some(), HAS_HEADERS)
                | flag(self.due_ms.is_some(), HAS_DUE_TIME)
                | flag(self.ttl_ms.is_some(), HAS_TTL),
        );
        // The casts are lossless: names are at most 255 bytes, headers and bodies at most 16 MiB.
        out.put_u16(self.exchange.len() as u16);
        out.put_u16(self.routing_key.len() as u16);
        out.put_u32(headers.len() as u32);
        out.put_u32(self.body.len() as u32);
        for time_ms in [self.due_ms, self.ttl_ms].into_iter().flatten() {
            out.put_u64(time_ms);
        }
        for part in [&self.exchange[..], &self.routing_key, headers, &self.body] {
            out.put_slice(part);
        }
    }

    fn decode(payload: &mut Bytes) -> Result<BackupMessage, String> {
        if payload.len() < MESSAGE_PREFIX_BYTES {
            return Err(format!("{} bytes is too short for a message", payload.len()));
        }
        let (offset, time_ms, returns) = (payload.get_u64(), payload.get_u64(), payload.get_u32());
        let flags = payload.get_u8();
        let lengths = [
            usize::from(payload.get_u16()),
            usize::from(payload.get_u16()),
            payload.get_u32() as usize,
            payload.get_u32() as usize,
        ];
        let has_times = [HAS_DUE_TIME, HAS_TTL].map(|flag| flags & flag != 0);
        let time_bytes = has_times.iter().filter(|has| **has).count() * size_of::<u64>();
        if time_bytes + lengths.iter().sum::<usize>() > payload.len() {
            return Err(format!("the message at offset {offset} is longer than its frame"));
        }
        let [due_ms, ttl_ms] = has_times.map(|has| has.then(|| payload.get_u64()));
        let [exchange, routing_key, headers, body] = lengths.map(|bytes| payload.split_to(bytes));
        let headers = (flags & HAS_HEADERS != 0).then_some(headers);
        let redelivered = flags & REDELIVERED != 0;
        Ok(BackupMessage {
            offset,
            time_ms,
            returns,
            redelivered,
            exchange,
            routing_key,
            headers,
            body,
            due_ms,
            ttl_ms,
        })
    }
}

impl Entry {
    fn kind(&self) -> u8 {
        match self {
            Entry::Begin(_) => 1,
            Entry::Queue(_) => 2,
            Entry::Messages(..) => 3,
            Entry::QueueEnd(_) => 4,
            Entry::End(_) => 5,
            Entry::Saved(..) => 6,
            Entry::Keys(_) => 7,
        }
    }

    /// Encodes the entry as a frame. For messages, only the encoded payload is used.
    pub fn to_frame(&self) -> Result<Bytes, serde_json::Error> {
        let payload = match self {
            Entry::Begin(begin) => serde_json::to_vec(begin)?.into(),
            Entry::Queue(queue) => serde_json::to_vec(queue)?.into(),
            Entry::Messages(_, payload) | Entry::Saved(_, payload) | Entry::Keys(payload) => {
                payload.clone()
            }
            Entry::QueueEnd(end) => serde_json::to_vec(end)?.into(),
            Entry::End(end) => serde_json::to_vec(end)?.into(),
        };
        let kind = self.kind();
        let mut frame = BytesMut::with_capacity(FRAME_PREFIX_BYTES + 1 + payload.len());
        frame.put_u32(payload.len() as u32 + 1);
        frame.put_u32(checksum(kind, &payload));
        frame.put_u8(kind);
        frame.put_slice(&payload);
        Ok(frame.freeze())
    }

    /// Decodes a frame's kind and payload. The caller has verified the checksum.
    pub fn from_frame_body(mut body: Bytes) -> Result<Entry, String> {
        let kind = body.get_u8();
        let json = |error: serde_json::Error| error.to_string();
        Ok(match kind {
            1 => Entry::Begin(serde_json::from_slice(&body).map_err(json)?),
            2 => Entry::Queue(serde_json::from_slice(&body).map_err(json)?),
            3 => {
                let (payload, mut messages) = (body.clone(), Vec::new());
                while !body.is_empty() {
                    messages.push(BackupMessage::decode(&mut body)?);
                }
                Entry::Messages(messages, payload)
            }
            4 => Entry::QueueEnd(serde_json::from_slice(&body).map_err(json)?),
            5 => Entry::End(serde_json::from_slice(&body).map_err(json)?),
            6 => Entry::Saved(
                SavedPage::decode(body.clone()).map_err(|error| error.to_string())?,
                body,
            ),
            7 => Entry::Keys(body),
            kind => return Err(format!("unknown frame kind {kind}")),
        })
    }
}

fn checksum(kind: u8, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload)
}

/// Whether `checksum` matches a frame's kind and payload.
pub fn checksum_matches(checksum: u32, body: &[u8]) -> bool {
    crc32c::crc32c(body) == checksum
}
