//! Keyed blocks: a routing key for each message, so that messages with different keys can share a
//! frame and a log record.
//!
//! The keys are stored beside the messages, each as one length byte followed by its UTF-8.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{MessageBlock, MessageBlockBuilder};
use crate::frame::{FrameError, Problem};
use crate::names::RoutingKey;
use crate::wire::{Reader, put_bin_header, put_map, put_str};

/// Maximum messages in a keyed block.
pub const KEYED_MESSAGES_MAX: u32 = 1024;

/// Maximum bytes of a keyed block's messages. A delivery repeats the address for each of them, and
/// must still fit into a frame.
pub const KEYED_BYTES_MAX: usize = 256 * 1024;

/// Maximum bytes of a keyed block's encoded keys.
pub const KEYS_BYTES_MAX: usize = 32 * 1024;

const CHECKED: &str = "a block's keys are validated when they are attached";

/// The names in the map that wraps a keyed block on the wire, in order.
const KEYS: &str = "keys";
const MESSAGES: &str = "messages";

impl MessageBlock {
    /// Attaches encoded keys, as [`MessageBlock::encoded_keys`] returns them.
    ///
    /// # Errors
    /// If there is not exactly one valid key per message, or a limit is exceeded.
    pub fn with_keys(self, keys: Bytes) -> Result<MessageBlock, FrameError> {
        check_limit("messages with keys", self.count as usize, KEYED_MESSAGES_MAX as usize)?;
        check_limit("bytes of messages with keys", self.len(), KEYED_BYTES_MAX)?;
        check_limit("bytes of keys", keys.len(), KEYS_BYTES_MAX)?;
        let mut rest = &keys[..];
        for _ in 0..self.count {
            let key = next_key(&mut rest).ok_or(Problem::Missing).map_err(in_key)?;
            let key = std::str::from_utf8(key).map_err(|_| in_key(Problem::NotUtf8))?;
            RoutingKey::check(key).map_err(|invalid| in_key(invalid.into()))?;
        }
        if !rest.is_empty() {
            return Err(in_key(Problem::Expected { expected: "one per message", found: "more" }));
        }
        Ok(MessageBlock { keys: Some(Box::new(keys)), ..self })
    }

    /// Whether each message has its own routing key.
    #[must_use]
    pub fn is_keyed(&self) -> bool {
        self.keys.is_some()
    }

    /// The encoded keys of a keyed block.
    #[must_use]
    pub fn encoded_keys(&self) -> Option<&Bytes> {
        self.keys.as_deref()
    }

    /// Each message's routing key. Empty unless the block is keyed.
    pub fn keys(&self) -> impl Iterator<Item = RoutingKey> {
        let mut rest = self.keys.as_ref().map_or(&[][..], |keys| &keys[..]);
        std::iter::from_fn(move || next_key(&mut rest).map(routing_key))
    }

    /// The bytes that this block's keys take in a keyed block. `common` is the routing key of its
    /// frame.
    #[must_use]
    pub fn keys_len(&self, common: &RoutingKey) -> usize {
        self.keys.as_ref().map_or(self.count as usize * encoded_len(common), |keys| keys.len())
    }

    /// Splits off the leading messages that share a routing key, as a block without keys. `common`
    /// is the routing key of the frame or record. Returns `None` if no message is left.
    pub fn split_by_key(&mut self, common: &RoutingKey) -> Option<(RoutingKey, MessageBlock)> {
        if self.is_empty() {
            return None;
        }
        let Some(keys) = &mut self.keys else {
            let bytes = std::mem::take(&mut self.bytes);
            let all = MessageBlock { bytes, keys: None, ..*self };
            self.count = 0;
            return Some((common.clone(), all));
        };
        let first = &keys[..=usize::from(keys[0])];
        let count = keys.chunks(first.len()).take_while(|next| *next == first).count();
        let (key, length) = (routing_key(&first[1..]), first.len());
        keys.advance(count * length);
        Some((key, self.split_messages_to(count as u32)))
    }

    /// Concatenates blocks, each with the routing key of its frame, into a keyed block. The caller
    /// observes the limits of a keyed block.
    #[must_use]
    pub fn concat_keyed<'a>(
        parts: impl Iterator<Item = (&'a RoutingKey, &'a MessageBlock)> + Clone,
    ) -> MessageBlock {
        let mut keys = Vec::new();
        for (common, block) in parts.clone() {
            match &block.keys {
                Some(own) => keys.extend_from_slice(own),
                None => (0..block.count).for_each(|_| put_key(&mut keys, common)),
            }
        }
        let block = MessageBlock::concat(parts.map(|(_, block)| block));
        MessageBlock { keys: Some(Box::new(keys.into())), ..block }
    }
}

impl MessageBlockBuilder {
    /// Whether a message with `key` keeps the keys within their limits. `common` is the first
    /// message's key. The caller keeps the messages within [`KEYED_BYTES_MAX`].
    #[must_use]
    pub fn has_room_for_key(&self, common: &RoutingKey, key: &RoutingKey) -> bool {
        let before = match self.keys.len() {
            0 if key == common => return true,
            0 => self.count as usize * encoded_len(common),
            bytes => bytes,
        };
        self.count < KEYED_MESSAGES_MAX && before + encoded_len(key) <= KEYS_BYTES_MAX
    }

    /// Sets the routing key of the next message. `common` is the first message's key. The block
    /// becomes keyed once a key differs from it.
    pub fn push_key(&mut self, common: &RoutingKey, key: &RoutingKey) {
        if self.keys.is_empty() {
            if key == common {
                return;
            }
            (0..self.count).for_each(|_| put_key(&mut self.keys, common));
        }
        put_key(&mut self.keys, key);
    }
}

/// The length of the first `count` keys.
pub(super) fn end_of(keys: &[u8], count: u32) -> usize {
    (0..count).fold(0, |at, _| at + 1 + usize::from(keys[at]))
}

/// `count` keys, after skipping `first`.
pub(super) fn slice(keys: &Bytes, first: u32, count: u32) -> Bytes {
    let start = end_of(keys, first);
    keys.slice(start..start + end_of(&keys[start..], count))
}

/// Writes what precedes the messages of a keyed block on the wire.
pub(super) fn put_prefix(out: &mut BytesMut, keys: &[u8]) {
    put_map(out, 2);
    put_str(out, KEYS);
    put_bin_header(out, keys.len());
    out.put_slice(keys);
    put_str(out, MESSAGES);
}

/// Reads what [`put_prefix`] wrote, if the block is keyed.
pub(super) fn take_prefix(reader: &mut Reader) -> Result<Option<Bytes>, FrameError> {
    if !reader.map_of(2) {
        return Ok(None);
    }
    expect_name(reader, KEYS)?;
    let keys = reader.bin()?;
    expect_name(reader, MESSAGES)?;
    Ok(Some(keys))
}

fn expect_name(reader: &mut Reader, name: &str) -> Result<(), FrameError> {
    let expected = r#"a map of "keys" and then "messages""#;
    match reader.str()? == name {
        true => Ok(()),
        false => Err(Problem::Expected { expected, found: "another name" }.into()),
    }
}

fn next_key<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = *rest.split_off_first()?;
    rest.split_off(..usize::from(length))
}

fn routing_key(checked: &[u8]) -> RoutingKey {
    RoutingKey::new(std::str::from_utf8(checked).expect(CHECKED)).expect(CHECKED)
}

fn encoded_len(key: &RoutingKey) -> usize {
    1 + key.as_str().len()
}

fn put_key(out: &mut Vec<u8>, key: &RoutingKey) {
    // A name has at most 255 bytes.
    out.push(key.as_str().len() as u8);
    out.extend_from_slice(key.as_str().as_bytes());
}

fn in_key(problem: Problem) -> FrameError {
    FrameError::Field { place: "a message's routing key", problem }
}

fn check_limit(what: &'static str, value: usize, max: usize) -> Result<(), FrameError> {
    match value <= max {
        true => Ok(()),
        false => Err(Problem::Limit { what, value: value as u64, max: max as u64 }.into()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::Wire;

    fn key(text: &str) -> RoutingKey {
        RoutingKey::new(text).unwrap()
    }

    /// A block whose bodies are their routing keys.
    fn block(keys: &[String]) -> MessageBlock {
        let mut builder = MessageBlock::builder();
        for one in keys {
            builder.push_key(&key(&keys[0]), &key(one));
            builder.push(None, one.as_bytes());
        }
        builder.finish()
    }

    /// Splits the block by key, checks that each message has its own, and returns the keys.
    fn keys_of(mut block: MessageBlock, common: &str) -> Vec<String> {
        let mut keys = Vec::new();
        while let Some((key, run)) = block.split_by_key(&key(common)) {
            assert!(!run.is_keyed() && !run.is_empty());
            assert_ne!(keys.last(), Some(&key.to_string()), "a run is as long as possible");
            for message in run.iter() {
                assert_eq!(message.body, key.as_str());
                keys.push(key.to_string());
            }
        }
        keys
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn every_message_keeps_its_key_when_a_block_is_cut_joined_or_encoded(
            keys in proptest::collection::vec("[aé]{0,2}", 2..20),
            cut in any::<proptest::sample::Index>(),
        ) {
            let (whole, at) = (block(&keys), 1 + cut.index(keys.len() - 1));
            let mut encoded = BytesMut::new();
            whole.put(&mut encoded);
            let mut decoded: MessageBlock = Reader::new(encoded.freeze()).finish().unwrap();
            prop_assert_eq!(&decoded, &whole);
            let tail = whole.slice(at as u32, (keys.len() - at) as u32).detached();
            prop_assert_eq!(keys_of(decoded.split_to(at as u32), &keys[0]), &keys[..at]);
            prop_assert_eq!(&decoded, &tail);
            prop_assert_eq!(keys_of(tail, &keys[0]), &keys[at..]);

            let parts = [&keys[..at], &keys[at..]].map(|part| (key(&part[0]), block(part)));
            let joined = MessageBlock::concat_keyed(parts.iter().map(|(key, block)| (key, block)));
            let length: usize = parts.iter().map(|(key, block)| block.keys_len(key)).sum();
            prop_assert_eq!(joined.encoded_keys().map(Bytes::len), Some(length));
            prop_assert_eq!(keys_of(joined, "ignored"), keys);
        }
    }

    #[test]
    fn keys_that_are_invalid_or_do_not_match_the_messages_are_refused() {
        let two = block(&[String::new(), String::new()]);
        assert!(!two.is_keyed());
        for (keys, why) in [
            (&b"\x01a"[..], "missing"),
            (b"\x01a\x02b", "missing"),
            (b"\x01a\x01b\x01c", "one per message"),
            (b"\x01a\x01\xff", "UTF-8"),
            (b"\x01a\x01\n", "control characters"),
        ] {
            let error = two.clone().with_keys(Bytes::from_static(keys)).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn a_builder_stops_where_a_decoder_would_refuse() {
        for length in [1, 255] {
            let (first, other) = (key("first"), key(&"k".repeat(length)));
            let mut builder = MessageBlock::builder();
            builder.push(None, b"");
            while builder.has_room_for_key(&first, &other) {
                builder.push_key(&first, &other);
                builder.push(None, b"");
            }
            let revalidate = |block: MessageBlock| {
                let keys = block.encoded_keys().unwrap().clone();
                block.with_keys(keys)
            };
            let full = revalidate(builder.finish()).unwrap();
            let parts = [(&first, &full), (&other, &block(&[other.to_string()]))];
            assert!(revalidate(MessageBlock::concat_keyed(parts.into_iter())).is_err());
        }
    }
}
