//! The `Publish` frame. Only its second version has filter values.
//!
//! ```text
//! | publisher: u8 | count: u32 | count × ( id: u64 | filter value: string | entry ) |
//! ```

use bytes::{Bytes, BytesMut};

use crate::batch::BATCH_FLAG;
use crate::wire::{RawFrame, SIZE_BYTES, Wire, put, read};
use crate::{Batch, Error, key};

/// What has one publishing id. The highest bit of its first byte marks a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Message(Bytes),
    Batch(Batch),
}

/// One entry of a [`Publish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    pub id: u64,
    /// Empty if it has none.
    pub filter_value: String,
    pub entry: Entry,
}

/// A well-formed frame, which decodes its entries as it is iterated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub publisher: u8,
    has_filter_values: bool,
    count: u32,
    entries: Bytes,
}

impl Published {
    /// One message without a filter value.
    pub fn message(id: u64, message: impl Into<Bytes>) -> Published {
        Published { id, filter_value: String::new(), entry: Entry::Message(message.into()) }
    }
}

impl Publish {
    #[must_use]
    pub fn new(publisher: u8, all: &[Published]) -> Publish {
        let has_filter_values = all.iter().any(|one| !one.filter_value.is_empty());
        let mut entries = BytesMut::new();
        for one in all {
            one.id.put(&mut entries);
            if has_filter_values {
                one.filter_value.put(&mut entries);
            }
            one.entry.put(&mut entries);
        }
        Publish { publisher, has_filter_values, count: all.len() as u32, entries: entries.freeze() }
    }

    /// Whether `input` starts with such a frame, which may be incomplete.
    #[must_use]
    pub fn is_next_in(input: &[u8]) -> bool {
        input.get(SIZE_BYTES..).is_some_and(|frame| frame.starts_with(&key::PUBLISH.to_be_bytes()))
    }

    /// The size of the remaining entries.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries.len()
    }

    /// Checks all entries first, so that no part of a malformed frame is stored.
    pub(crate) fn read(RawFrame { version, mut fields, .. }: RawFrame) -> Result<Publish, Error> {
        let (publisher, count) = read(&mut fields)?;
        let publish = Publish { publisher, has_filter_values: version > 1, count, entries: fields };
        let mut rest = publish.clone();
        for _ in 0..count {
            rest.read_entry()?;
        }
        if !rest.entries.is_empty() {
            return Err(Error::malformed("a publish has more entries than it announces"));
        }
        Ok(publish)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        let version = 1 + u16::from(self.has_filter_values);
        put!(out, key::PUBLISH, version, self.publisher, self.count);
        out.extend_from_slice(&self.entries);
    }

    #[inline]
    fn read_entry(&mut self) -> Result<Published, Error> {
        let input = &mut self.entries;
        let id = read(input)?;
        let filter_value = if self.has_filter_values { read(input)? } else { String::new() };
        Ok(Published { id, filter_value, entry: read(input)? })
    }
}

impl Iterator for Publish {
    type Item = Published;

    #[inline]
    fn next(&mut self) -> Option<Published> {
        self.count = self.count.checked_sub(1)?;
        Some(self.read_entry().expect("the entries were checked when the frame was made"))
    }
}

impl Wire for Entry {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Entry::Message(message) => message.put(out),
            Entry::Batch(batch) => batch.put(out),
        }
    }

    #[inline]
    fn read(input: &mut Bytes) -> Result<Self, Error> {
        let is_batch = input.first().is_some_and(|byte| byte & BATCH_FLAG != 0);
        if is_batch { read(input).map(Entry::Batch) } else { read(input).map(Entry::Message) }
    }
}
