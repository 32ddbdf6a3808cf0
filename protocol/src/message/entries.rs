//! Reads a block's messages and their properties in one pass. Deliveries spend much of their time
//! here.

use bytes::Bytes;

use super::{CHECKED, MessageBlock, Properties, take_trailing_fields};
use crate::wire::{Reader, Rules, walk};

/// One message of a block, with its properties.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry<'a> {
    /// The encoded map, if there is one; [`crate::headers::Headers::decode`] reads it.
    pub headers: Option<Bytes>,
    /// The payload.
    pub body: &'a [u8],
    /// The priority and the TTL.
    pub properties: Properties,
}

impl MessageBlock {
    /// The messages and their properties, in order. This is faster than [`MessageBlock::iter`] with
    /// [`MessageBlock::properties`].
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let all: &[u8] = &self.bytes;
        let mut reader = Reader::new(self.bytes.clone());
        (0..self.count).map(move |_| match split_body_only(&all[reader.at()..]) {
            Some((body, bytes)) => {
                reader.take(bytes).expect(CHECKED);
                Entry { headers: None, body, properties: Properties::default() }
            }
            None => take_entry(&mut reader, all),
        })
    }
}

/// The first message's body and its encoded size, if that message is `[nil, bin 8 | bin 16]`.
#[inline]
fn split_body_only(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (start, size) = match bytes {
        [0x92, 0xc0, 0xc4, size, ..] => (4, usize::from(*size)),
        [0x92, 0xc0, 0xc5, high, low, ..] => (5, usize::from(u16::from_be_bytes([*high, *low]))),
        _ => return None,
    };
    Some((bytes.get(start..start + size)?, start + size))
}

/// `all` is what `reader` reads.
fn take_entry<'a>(reader: &mut Reader, all: &'a [u8]) -> Entry<'a> {
    let fields = reader.array().expect(CHECKED);
    let start = reader.at();
    let headers = (!reader.nil()).then(|| {
        walk(reader, Rules::UNKNOWN_FIELD).expect(CHECKED);
        reader.since(start)
    });
    let size = reader.skip_bin().expect(CHECKED);
    let body = &all[reader.at() - size..reader.at()];
    let mut properties = Properties::default();
    take_trailing_fields(reader, fields, |at, value| properties.set(at, value)).expect(CHECKED);
    Entry { headers, body, properties }
}

impl std::fmt::Debug for Entry<'_> {
    /// Never shows a body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({} bytes of body, {:?})", self.body.len(), self.properties)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_agree_with_the_separate_iterators() {
        let headers: &[u8] = b"\x81\xa1k\x07";
        let all_properties = [
            Properties::default(),
            Properties { ttl_ms: None, priority: 3 },
            Properties { ttl_ms: Some(70_000), priority: 0 },
        ];
        let mut block = MessageBlock::builder();
        for size in [0, 1, 255, 256, 65_535, 65_536] {
            for properties in all_properties {
                block.push_with_properties(None, &vec![0x92; size], properties);
                block.push_with_properties(Some(headers), &vec![0xc0; size], properties);
            }
        }
        let block = block.finish();
        assert_eq!(block.entries().count(), 36);
        for (entry, (message, properties)) in
            block.entries().zip(block.iter().zip(block.properties()))
        {
            assert_eq!(entry, Entry { headers: message.headers, body: &message.body, properties });
        }
    }
}
