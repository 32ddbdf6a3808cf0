//! Message blocks: messages are encoded once by the producing client and passed on in that form.

mod annotated;
mod entries;
mod keys;
mod schedule;

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::{ErrorBody, ErrorCode};
use crate::frame::{FrameError, Problem};
use crate::wire::{Head, Reader, Rules, Wire, put_array, put_bin_header, put_nil, put_uint, walk};

pub use entries::Entry;
pub use keys::{KEYED_BYTES_MAX, KEYED_MESSAGES_MAX, KEYS_BYTES_MAX};
pub use schedule::{DELAY_MS_MAX, Schedule};

/// Largest message, encoded headers and body together, in bytes: 16 MiB.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum bytes of one message's encoded headers. Headers are for routing and tracing; larger data
/// belongs in the body.
pub const HEADERS_BYTES_MAX: usize = 64 * 1024;

/// How far headers may take a message past a broker's size limit. Queues hold such messages, because
/// dead-lettering adds headers and AMQP limits only the body, so it must be possible to publish them
/// again. The rest of [`crate::frame::FRAME_OVERHEAD_BYTES`] is left for the frame's own fields.
pub const HEADERS_ALLOWANCE_BYTES: usize = 60 * 1024;

/// The lowest size limit under which a broker accepts a message of `bytes`, headers included, whose
/// body has `body_bytes`.
#[must_use]
pub fn size_limit_needed(bytes: usize, body_bytes: usize) -> usize {
    body_bytes.max(bytes.saturating_sub(HEADERS_ALLOWANCE_BYTES))
}

/// Deepest nesting of a message's headers, the map itself included.
pub const HEADERS_DEPTH_MAX: usize = 8;

/// Longest name of a header, in bytes of UTF-8.
pub const HEADER_NAME_BYTES_MAX: usize = 255;

/// Minimum encoded size of a message: the array marker, nil, the binary marker and its length.
const ENCODED_MESSAGE_BYTES_MIN: usize = 4;

/// Maximum message TTL in milliseconds: 3,650 days. To keep a message longer, set no TTL.
pub const TTL_MS_MAX: u64 = 3_650 * 24 * 60 * 60 * 1000;

/// The highest priority that a native publish may set. The lowest, and the default, is 0. Messages
/// published over AMQP may have any priority up to 255.
pub const PRIORITY_MAX: u8 = 9;

/// Maximum messages in a block in which any message has properties. Each message's properties can
/// differ, and the queue's log records them per message.
pub const ASKING_MESSAGES_MAX: u32 = 65_536;

/// Consecutive messages, each encoded as the MessagePack array `[headers: map | nil, body: bin]`,
/// optionally with [`Properties`] and a [`Schedule`] after the body. The socket, journal and peers
/// share the bytes that the producing client wrote.
///
/// A *keyed* block also holds a routing key for each message, which overrides the routing key of
/// its frame or record. Slices keep their keys.
///
/// *Invariant:* `bytes` holds exactly `count` well-formed messages. If `plain` is set, they have
/// only headers and a body.
#[derive(Clone)]
pub struct MessageBlock {
    count: u32,
    bytes: Bytes,
    plain: bool,
    /// Boxed, because most blocks have no keys and blocks are moved often.
    keys: Option<Box<Bytes>>,
}

/// Per-message options, encoded after the body: the priority (`nil` for 0), then the TTL. Trailing
/// defaults are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    /// The TTL in milliseconds, measured from when the message is enqueued.
    pub ttl_ms: Option<u64>,
    /// 0 to [`PRIORITY_MAX`], or to 255 if published over AMQP. A priority queue delivers higher
    /// priorities first.
    pub priority: u8,
}

impl Properties {
    /// Whether all properties have their defaults.
    #[must_use]
    pub fn is_plain(self) -> bool {
        self == Properties::default()
    }

    /// Sets the property that is encoded in the field with the index `at`, if there is one.
    fn set(&mut self, at: u32, value: u64) {
        match at {
            // Saturate, so that an out-of-range priority is rejected instead of truncated.
            PRIORITY_AT => self.priority = u8::try_from(value).unwrap_or(u8::MAX),
            TTL_AT => self.ttl_ms = Some(value),
            _ => {}
        }
    }

    /// The number of encoded fields of a message with these properties.
    fn fields(self) -> u32 {
        match self {
            Properties { ttl_ms: Some(_), .. } => 4,
            Properties { ttl_ms: None, priority: 0 } => PLAIN_FIELDS,
            Properties { ttl_ms: None, .. } => 3,
        }
    }
}

impl PartialEq for MessageBlock {
    /// Compares the messages only, ignoring the cached `plain` flag.
    fn eq(&self, other: &MessageBlock) -> bool {
        (self.count, &self.bytes, &self.keys) == (other.count, &other.bytes, &other.keys)
    }
}

impl Eq for MessageBlock {}

/// One message of a block; it shares the block's bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Message {
    /// The encoded map, if there is one; [`crate::headers::Headers::decode`] reads it.
    pub headers: Option<Bytes>,
    /// The payload.
    pub body: Bytes,
}

impl Message {
    /// What counts against the size limit: encoded headers and body.
    #[must_use]
    pub fn size(&self) -> usize {
        self.headers.as_ref().map_or(0, Bytes::len) + self.body.len()
    }
}

impl MessageBlock {
    /// Builds a block from messages. Headers are encoded maps from
    /// [`crate::headers::Headers::encode`].
    pub fn from_messages(
        messages: impl IntoIterator<Item = (Option<Bytes>, Bytes)>,
    ) -> MessageBlock {
        let mut block = MessageBlock::builder();
        for (headers, body) in messages {
            block.push(headers.as_deref(), &body);
        }
        block.finish()
    }

    /// Concatenates the blocks into a new buffer, without their keys.
    #[must_use]
    pub fn concat<'a>(blocks: impl Iterator<Item = &'a MessageBlock> + Clone) -> MessageBlock {
        let mut bytes = Vec::with_capacity(blocks.clone().map(MessageBlock::len).sum());
        let (mut count, mut plain) = (0, true);
        for block in blocks {
            bytes.extend_from_slice(&block.bytes);
            count += block.count;
            plain &= block.plain;
        }
        MessageBlock { count, bytes: bytes.into(), plain, keys: None }
    }

    /// Returns an empty builder.
    #[must_use]
    pub fn builder() -> MessageBlockBuilder {
        MessageBlockBuilder::default()
    }

    /// Wraps bytes that were already validated, for example by the checksum of a batch built from a
    /// validated block.
    #[must_use]
    pub fn from_trusted(count: u32, bytes: Bytes) -> MessageBlock {
        MessageBlock { count, bytes, plain: false, keys: None }
    }

    /// Checks that `bytes` holds exactly `count` well-formed messages.
    ///
    /// # Errors
    /// Describes the first malformed message.
    pub fn validate(bytes: Bytes, count: u32) -> Result<MessageBlock, FrameError> {
        let mut reader = Reader::new(bytes);
        let block = MessageBlock::take_messages(&mut reader, count)?;
        match reader.remaining() {
            0 => Ok(block),
            bytes => Err(FrameError::TrailingBytes { bytes }),
        }
    }

    fn take_messages(reader: &mut Reader, count: u32) -> Result<MessageBlock, FrameError> {
        let need = (count as usize).saturating_mul(ENCODED_MESSAGE_BYTES_MIN);
        if need > reader.remaining() {
            return Err(Problem::Truncated { need, have: reader.remaining() }.into());
        }
        let start = reader.at();
        let mut plain = true;
        for _ in 0..count {
            plain &= check_message(reader)? == 2;
        }
        Ok(MessageBlock { count, bytes: reader.since(start), plain, keys: None })
    }

    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The concatenated encoded messages.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Length of [`MessageBlock::bytes`].
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether it is known that no message has properties.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.plain
    }

    /// Each message's properties, in order. Unrecognized values are ignored.
    pub fn properties(&self) -> impl Iterator<Item = Properties> + use<> {
        let mut reader = Reader::new(self.bytes.clone());
        (0..self.count).map(move |_| take_properties(&mut reader))
    }

    /// Validates the properties of messages that a native client publishes.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidOption`], with the invalid value and the allowed range.
    pub fn check_properties(&self) -> Result<(), ErrorBody> {
        self.check_properties_up_to(PRIORITY_MAX)
    }

    /// Validates the messages' properties, allowing priorities up to `priority_max`.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidOption`], with the invalid value and the allowed range.
    pub fn check_properties_up_to(&self, priority_max: u8) -> Result<(), ErrorBody> {
        if self.plain {
            return Ok(());
        }
        let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        let mut asks = false;
        for asked in self.properties() {
            if let Some(ttl) = asked.ttl_ms.filter(|ttl| *ttl == 0 || *ttl > TTL_MS_MAX) {
                return invalid(format!(
                    "a message's time to live is {ttl} ms; 1 to {TTL_MS_MAX} are allowed (3,650 days)"
                ));
            }
            if asked.priority > priority_max {
                return invalid(format!(
                    "a message's priority is over {priority_max}; 0 to {priority_max} are allowed"
                ));
            }
            asks |= !asked.is_plain();
        }
        if self.count > ASKING_MESSAGES_MAX && (asks || self.has_schedules()) {
            return invalid(format!(
                "{} messages with TTLs, priorities or delays arrived in one frame; \
                 {ASKING_MESSAGES_MAX} are allowed, so split them over several frames",
                self.count
            ));
        }
        Ok(())
    }

    /// The messages in order.
    pub fn iter(&self) -> impl Iterator<Item = Message> + use<> {
        let mut reader = Reader::new(self.bytes.clone());
        (0..self.count).map(move |_| take_message(&mut reader))
    }

    /// Where each message's headers, or the `nil` in their place, begin in the block's bytes.
    pub(crate) fn header_positions(&self) -> impl Iterator<Item = usize> + use<> {
        let mut reader = Reader::new(self.bytes.clone());
        (0..self.count).map(move |_| {
            let fields = reader.array().expect(CHECKED);
            let position = reader.at();
            skip_fields(&mut reader, fields);
            position
        })
    }

    /// Replaces the bytes with a copy that differs only inside binary values.
    pub(crate) fn replace_bytes(&mut self, bytes: Bytes) {
        assert_eq!(bytes.len(), self.bytes.len());
        self.bytes = bytes;
    }

    /// Returns `count` messages starting at the zero-based index `first`, without copying.
    ///
    /// # Panics
    /// If the block has fewer than `first + count` messages.
    #[must_use]
    pub fn slice(&self, first: u32, count: u32) -> MessageBlock {
        let end = u64::from(first) + u64::from(count);
        assert!(end <= u64::from(self.count), "{first} + {count} of {} messages", self.count);
        if count == self.count {
            return self.clone();
        }
        let mut reader = Reader::new(self.bytes.clone());
        skip_messages(&mut reader, first);
        let start = reader.at();
        skip_messages(&mut reader, count);
        let keys = self.keys.as_ref().map(|all| Box::new(keys::slice(all, first, count)));
        MessageBlock { count, bytes: reader.since(start), plain: self.plain, keys }
    }

    /// Copies the messages into a new buffer, so that they do not keep the original block in
    /// memory.
    #[must_use]
    pub fn detached(&self) -> MessageBlock {
        let keys = self.keys.as_ref().map(|keys| Box::new(Bytes::copy_from_slice(keys)));
        MessageBlock { bytes: Bytes::copy_from_slice(&self.bytes), keys, ..*self }
    }

    /// Splits off the first `count` messages without copying. Repeated splitting scans the block
    /// once, whereas [`MessageBlock::slice`] rescans from the start each time.
    ///
    /// # Panics
    /// If the block has fewer than `count` messages.
    #[must_use]
    pub fn split_to(&mut self, count: u32) -> MessageBlock {
        let front = self.split_messages_to(count);
        let keys = self.keys.as_mut().map(|all| Box::new(all.split_to(keys::end_of(all, count))));
        MessageBlock { keys, ..front }
    }

    /// Splits off the first `count` messages, and leaves all keys here.
    fn split_messages_to(&mut self, count: u32) -> MessageBlock {
        assert!(count <= self.count, "{count} of {} messages", self.count);
        let mut reader = Reader::new(self.bytes.clone());
        skip_messages(&mut reader, count);
        self.count -= count;
        let bytes = self.bytes.split_to(reader.at());
        MessageBlock { count, bytes, plain: self.plain, keys: None }
    }

    /// Refuses a block that holds a message over `bytes_max`.
    ///
    /// # Errors
    /// [`ErrorCode::MessageTooLarge`], with both sizes.
    pub fn check_sizes(&self, bytes_max: usize) -> Result<(), ErrorBody> {
        self.check_sizes_by(bytes_max, Message::size)
    }

    /// Like [`MessageBlock::check_sizes`], but allows for [`HEADERS_ALLOWANCE_BYTES`].
    ///
    /// # Errors
    /// [`ErrorCode::MessageTooLarge`], with both sizes.
    pub fn check_sizes_with_allowance(&self, bytes_max: usize) -> Result<(), ErrorBody> {
        self.check_sizes_by(bytes_max, |one| size_limit_needed(one.size(), one.body.len()))
    }

    fn check_sizes_by(
        &self,
        bytes_max: usize,
        needed: impl Fn(&Message) -> usize,
    ) -> Result<(), ErrorBody> {
        if self.len() <= bytes_max {
            return Ok(());
        }
        match self.iter().find(|message| needed(message) > bytes_max).map(|one| one.size()) {
            None => Ok(()),
            Some(size) => Err(ErrorBody::not_done(
                ErrorCode::MessageTooLarge,
                format!("a message of {size} bytes is over the limit of {bytes_max} bytes"),
            )),
        }
    }
}

/// Validates one message's headers and body, skipping any further fields. Returns the field count.
fn check_message(reader: &mut Reader) -> Result<u32, FrameError> {
    let fields = reader.array().map_err(|error| error.at("a message"))?;
    if fields < 2 {
        return Err(FrameError::from(Problem::Missing).at("a message's body"));
    }
    let start = reader.at();
    if !reader.nil() {
        check_headers(reader, start).map_err(|error| error.at("a message's headers"))?;
    }
    reader.skip_bin().map_err(|error| error.at("a message's body"))?;
    for _ in 2..fields {
        walk(reader, Rules::UNKNOWN_FIELD).map_err(|error| error.at("a message"))?;
    }
    Ok(fields)
}

fn check_headers(reader: &mut Reader, start: usize) -> Result<(), FrameError> {
    match reader.clone().head()? {
        Head::Map(_) => walk(reader, Rules::HEADERS)?,
        other => {
            return Err(Problem::Expected { expected: "a map or nil", found: other.name() }.into());
        }
    }
    let bytes = reader.at() - start;
    if bytes > HEADERS_BYTES_MAX {
        let (value, max) = (bytes as u64, HEADERS_BYTES_MAX as u64);
        return Err(Problem::Limit { what: "bytes of headers", value, max }.into());
    }
    Ok(())
}

const CHECKED: &str = "a block's messages are validated when it is created";

fn take_message(reader: &mut Reader) -> Message {
    let fields = reader.array().expect(CHECKED);
    let start = reader.at();
    let headers = if reader.nil() {
        None
    } else {
        walk(reader, Rules::UNKNOWN_FIELD).expect(CHECKED);
        Some(reader.since(start))
    };
    let body = reader.bin().expect(CHECKED);
    for _ in 2..fields {
        walk(reader, Rules::UNKNOWN_FIELD).expect(CHECKED);
    }
    Message { headers, body }
}

/// The field count of a message without properties: headers and body.
const PLAIN_FIELDS: u32 = 2;

/// Zero-based field indexes of the priority and the TTL.
const PRIORITY_AT: u32 = 2;
const TTL_AT: u32 = 3;

fn take_properties(reader: &mut Reader) -> Properties {
    let mut properties = Properties::default();
    take_fields(reader, |at, value| properties.set(at, value)).expect(CHECKED);
    properties
}

/// Skips one message, and calls `found` with the index and value of each unsigned integer that
/// follows its body.
fn take_fields(reader: &mut Reader, found: impl FnMut(u32, u64)) -> Result<(), FrameError> {
    let fields = reader.array()?;
    if !reader.nil() {
        walk(reader, Rules::UNKNOWN_FIELD)?;
    }
    reader.skip_bin()?;
    take_trailing_fields(reader, fields, found)
}

/// Like [`take_fields`], from the end of the body of a message with `fields` fields.
#[inline]
fn take_trailing_fields(
    reader: &mut Reader,
    fields: u32,
    mut found: impl FnMut(u32, u64),
) -> Result<(), FrameError> {
    for at in PLAIN_FIELDS..fields {
        if reader.nil() {
            continue;
        }
        let start = reader.at();
        match reader.head()? {
            Head::UInt(value) => found(at, value),
            _ => {
                reader.rewind(start);
                walk(reader, Rules::UNKNOWN_FIELD)?;
            }
        }
    }
    Ok(())
}

fn skip_messages(reader: &mut Reader, count: u32) {
    #[cfg(test)]
    tests::SKIPPED.set(tests::SKIPPED.get() + u64::from(count));
    for _ in 0..count {
        let fields = reader.array().expect(CHECKED);
        skip_fields(reader, fields);
    }
}

#[inline]
fn skip_fields(reader: &mut Reader, fields: u32) {
    if !reader.nil() {
        walk(reader, Rules::UNKNOWN_FIELD).expect(CHECKED);
    }
    reader.skip_bin().expect(CHECKED);
    for _ in 2..fields {
        walk(reader, Rules::UNKNOWN_FIELD).expect(CHECKED);
    }
}

/// Encoded as a non-empty array with one element per message. A keyed block wraps that in a map, so
/// that a decoder without keys fails instead of ignoring them.
impl Wire for MessageBlock {
    fn put(&self, out: &mut BytesMut) {
        if let Some(keys) = &self.keys {
            keys::put_prefix(out, keys);
        }
        put_array(out, self.count);
        out.put_slice(&self.bytes);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let keys = keys::take_prefix(reader)?;
        let block = match reader.array()? {
            0 => return Err(Problem::None.into()),
            count => MessageBlock::take_messages(reader, count)?,
        };
        match keys {
            Some(keys) => block.with_keys(keys),
            None => Ok(block),
        }
    }
}

impl std::fmt::Debug for MessageBlock {
    /// Never shows a body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MessageBlock({} messages, {} bytes)", self.count, self.bytes.len())
    }
}

impl std::fmt::Debug for Message {
    /// Never shows a body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Message({} bytes)", self.size())
    }
}

/// Builds a message block incrementally.
#[derive(Default)]
pub struct MessageBlockBuilder {
    count: u32,
    bytes: BytesMut,
    /// Whether any message has properties.
    has_properties: bool,
    /// Empty until the routing keys differ.
    keys: Vec<u8>,
}

impl MessageBlockBuilder {
    /// Adds a message. Headers are an encoded map from [`crate::headers::Headers::encode`].
    pub fn push(&mut self, headers: Option<&[u8]>, body: &[u8]) {
        self.put(PLAIN_FIELDS, headers, body);
    }

    /// Adds a message with properties.
    pub fn push_with_properties(&mut self, headers: Option<&[u8]>, body: &[u8], asks: Properties) {
        let fields = asks.fields();
        self.put(fields, headers, body);
        if fields > PLAIN_FIELDS {
            match asks.priority {
                0 => put_nil(&mut self.bytes),
                priority => put_uint(&mut self.bytes, priority.into()),
            }
            if let Some(ttl_ms) = asks.ttl_ms {
                put_uint(&mut self.bytes, ttl_ms);
            }
            self.has_properties = true;
        }
    }

    #[inline]
    fn put(&mut self, fields: u32, headers: Option<&[u8]>, body: &[u8]) {
        self.bytes.reserve(headers.map_or(1, <[u8]>::len) + body.len() + 6);
        put_array(&mut self.bytes, fields);
        match headers {
            Some(headers) => self.bytes.put_slice(headers),
            None => put_nil(&mut self.bytes),
        }
        put_bin_header(&mut self.bytes, body.len());
        self.bytes.put_slice(body);
        self.count += 1;
    }

    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The encoded size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the block and resets the builder.
    #[must_use]
    pub fn finish(&mut self) -> MessageBlock {
        let count = std::mem::take(&mut self.count);
        let plain = !std::mem::take(&mut self.has_properties);
        let keys = (!self.keys.is_empty()).then(|| Box::new(std::mem::take(&mut self.keys).into()));
        MessageBlock { count, bytes: self.bytes.split().freeze(), plain, keys }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        /// The number of messages skipped to find message boundaries.
        pub(super) static SKIPPED: Cell<u64> = const { Cell::new(0) };
    }

    /// Splitting must take linear time. Rescanning the block for each run would take hours for a
    /// million messages with alternating routes.
    #[test]
    fn a_block_is_scanned_once_however_many_runs_it_is_split_into() {
        let messages = (0..10_000_u32).map(|n| (None, Bytes::from(n.to_be_bytes().to_vec())));
        let whole = MessageBlock::from_messages(messages);
        let mut rest = whole.clone();
        for n in 0..5_000 {
            let run = rest.split_to(2);
            assert_eq!(run, whole.slice(2 * n, 2));
        }
        assert!(rest.is_empty() && rest.bytes().is_empty());
        SKIPPED.set(0);
        let mut rest = whole;
        while !rest.is_empty() {
            assert_eq!(rest.split_to(1).count(), 1);
        }
        assert_eq!(SKIPPED.get(), 10_000);
    }
}
