//! Wire primitives: big-endian integers, short strings and long strings.
//!
//! ```text
//! short string   length: u8    bytes
//! long string    length: u32   bytes
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use crate::{Exception, ReplyCode};

const SHORT_STRING_MAX: usize = u8::MAX as usize;

/// A cursor over a frame's payload. Every read checks the length first.
pub(crate) struct Reader<'a> {
    source: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(source: &'a Bytes) -> Self {
        Self { source, rest: source }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Exception> {
        let (head, rest) = self.rest.split_first_chunk().ok_or_else(|| self.truncated(N))?;
        self.rest = rest;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Exception> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Exception> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Exception> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Exception> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn short_string(&mut self) -> Result<&'a [u8], Exception> {
        let length = self.u8()?;
        self.take(length.into())
    }

    pub(crate) fn long_string(&mut self) -> Result<&'a [u8], Exception> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    /// A short string that shares the payload's memory.
    pub(crate) fn shared_short_string(&mut self) -> Result<Bytes, Exception> {
        self.short_string().map(|bytes| self.source.slice_ref(bytes))
    }

    /// A long string that shares the payload's memory.
    pub(crate) fn shared_long_string(&mut self) -> Result<Bytes, Exception> {
        self.long_string().map(|bytes| self.source.slice_ref(bytes))
    }

    /// Consumes a long string and returns a reader of its contents.
    pub(crate) fn nested(&mut self) -> Result<Reader<'a>, Exception> {
        Ok(Reader { source: self.source, rest: self.long_string()? })
    }

    /// Fails if bytes are left.
    pub(crate) fn finish(&self) -> Result<(), Exception> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(Exception::new(
                ReplyCode::FrameError,
                format!("{left} unexpected bytes after the last field"),
            )),
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Exception> {
        let (head, rest) =
            self.rest.split_at_checked(length).ok_or_else(|| self.truncated(length))?;
        self.rest = rest;
        Ok(head)
    }

    #[cold]
    fn truncated(&self, needed: usize) -> Exception {
        let left = self.rest.len();
        let text = format!("a field needs {needed} bytes, but only {left} are left");
        Exception::new(ReplyCode::FrameError, text)
    }
}

/// The longest prefix of `text` that fits a short string and ends at a character boundary.
pub(crate) fn short_prefix(text: &str) -> &str {
    let mut end = text.len().min(SHORT_STRING_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Writes a short string. Longer input is cut, so that the frame stays well formed.
pub(crate) fn put_short_string(out: &mut BytesMut, bytes: &[u8]) {
    let length = bytes.len().min(SHORT_STRING_MAX);
    out.put_u8(length as u8);
    out.put_slice(&bytes[..length]);
}

/// Writes text as a short string. Longer text is cut at a character boundary.
pub(crate) fn put_short_text(out: &mut BytesMut, text: &str) {
    put_short_string(out, short_prefix(text).as_bytes());
}

pub(crate) fn put_long_string(out: &mut BytesMut, bytes: &[u8]) {
    put_sized(out, |out| out.put_slice(bytes));
}

/// Writes what `contents` writes, preceded by its length as a `u32`.
pub(crate) fn put_sized(out: &mut BytesMut, contents: impl FnOnce(&mut BytesMut)) {
    let length_at = out.len();
    out.put_u32(0);
    let start = out.len();
    contents(out);
    let length = u32::try_from(out.len() - start).expect("AMQP values are smaller than 4 GiB");
    out[length_at..start].copy_from_slice(&length.to_be_bytes());
}
