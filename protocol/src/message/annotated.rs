//! Changes the headers of a block's messages, for annotations and for marks.

use bytes::{BufMut, Bytes, BytesMut};

use super::{CHECKED, HEADERS_ALLOWANCE_BYTES, MessageBlock, take_message};
use crate::annotations::merge;
use crate::wire::Reader;

/// About what a mark adds to a message.
const USUAL_GROWTH_BYTES: usize = 64;

impl MessageBlock {
    /// A copy in which each message has the annotations that `annotations_of` returns for its
    /// index. A message stays as it is if its headers would exceed [`HEADERS_ALLOWANCE_BYTES`].
    #[must_use]
    pub fn annotated<'a>(&self, annotations_of: impl Fn(u32) -> Option<&'a Bytes>) -> MessageBlock {
        self.with_headers(|index, old| merge(old, annotations_of(index)?, HEADERS_ALLOWANCE_BYTES))
    }

    /// A copy with the headers that `replace` returns, if any, for a message's index and headers.
    pub(crate) fn with_headers(
        &self,
        replace: impl Fn(u32, Option<&Bytes>) -> Option<Bytes>,
    ) -> MessageBlock {
        let mut out = BytesMut::new();
        let mut reader = Reader::new(self.bytes.clone());
        let mut copied = 0;
        for index in 0..self.count {
            let mut fields = reader.clone();
            let old = take_message(&mut reader).headers;
            let Some(merged) = replace(index, old.as_ref()) else { continue };
            if out.is_empty() {
                out.reserve(self.bytes.len() + (self.count - index) as usize * USUAL_GROWTH_BYTES);
            }
            fields.array().expect(CHECKED);
            out.put_slice(&self.bytes[copied..fields.at()]);
            out.put_slice(&merged);
            // Absent headers are a one-byte nil.
            copied = fields.at() + old.map_or(1, |headers| headers.len());
        }
        if out.is_empty() {
            return self.clone();
        }
        out.put_slice(&self.bytes[copied..]);
        MessageBlock { bytes: out.freeze(), ..self.clone() }
    }
}
