//! Framing and field types. Numbers are big-endian, and a length of -1 reads as empty.
//!
//! ```text
//! string: | length: i16 | UTF-8 |    bytes: | length: i32 | data |    list: | count: u32 | items |
//! ```

use bellwether_protocol::stream::StreamPosition;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Code, Error, key};

pub(crate) const SIZE_BYTES: usize = 4;

/// A field of a frame.
pub(crate) trait Wire: Sized {
    fn put(&self, out: &mut BytesMut);
    fn read(input: &mut Bytes) -> Result<Self, Error>;
}

/// A frame whose fields are still encoded.
pub(crate) struct RawFrame {
    pub key: u16,
    pub version: u16,
    pub fields: Bytes,
}

impl RawFrame {
    /// Removes the first frame from `input`, if it is complete.
    pub fn split(input: &mut BytesMut, bytes_max: usize) -> Result<Option<RawFrame>, Error> {
        let Some(size) = input.first_chunk() else { return Ok(None) };
        let size = u32::from_be_bytes(*size) as usize;
        check_size(size, bytes_max)?;
        if input.len() - SIZE_BYTES < size {
            return Ok(None);
        }
        input.advance(SIZE_BYTES);
        let mut fields = input.split_to(size).freeze();
        let (key, version) = read(&mut fields)?;
        if !(1..=key::version_max(key)).contains(&version) {
            return Err(Error::unknown(key, version));
        }
        Ok(Some(RawFrame { key, version, fields }))
    }
}

pub(crate) fn check_size(size: usize, bytes_max: usize) -> Result<(), Error> {
    if size <= bytes_max {
        return Ok(());
    }
    let text = format!("frame too large: it has {size} bytes, and {bytes_max} are allowed");
    Err(Error::new(Code::FRAME_TOO_LARGE, text))
}

/// Appends what `write` writes, behind its size.
#[inline]
pub(crate) fn put_sized(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    0_u32.put(out);
    write(out);
    let size = (out.len() - start - SIZE_BYTES) as u32;
    out[start..start + SIZE_BYTES].copy_from_slice(&size.to_be_bytes());
}

#[inline]
pub(crate) fn read<T: Wire>(input: &mut Bytes) -> Result<T, Error> {
    T::read(input)
}

/// Reads a last field that some peers omit.
pub(crate) fn read_optional<T: Wire + Default>(input: &mut Bytes) -> Result<T, Error> {
    if input.is_empty() { Ok(T::default()) } else { read(input) }
}

#[inline]
fn split(input: &mut Bytes, length: i32) -> Result<Bytes, Error> {
    match usize::try_from(length) {
        Ok(length) if length <= input.len() => Ok(input.split_to(length)),
        Err(_) if length == -1 => Ok(Bytes::new()),
        Ok(_) | Err(_) => Err(truncated()),
    }
}

fn truncated() -> Error {
    Error::malformed("a field extends beyond its end")
}

/// Appends fields to `$out`.
macro_rules! put {
    ($out:expr $(, $field:expr)*) => {{
        $($field.put($out);)*
    }};
}

/// Implements [`Wire`] for a struct whose fields follow each other.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* }) => {
        impl Wire for $name {
            fn put(&self, out: &mut BytesMut) {
                $(self.$field.put(out);)*
            }

            fn read(input: &mut Bytes) -> Result<Self, Error> {
                Ok($name { $($field: read(input)?),* })
            }
        }
    };
}

pub(crate) use {put, wire_struct};

macro_rules! wire_numbers {
    ($($number:ty),*) => {$(
        impl Wire for $number {
            #[inline]
            fn put(&self, out: &mut BytesMut) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            #[inline]
            fn read(input: &mut Bytes) -> Result<Self, Error> {
                let number = Self::from_be_bytes(*input.first_chunk().ok_or_else(truncated)?);
                input.advance(size_of::<Self>());
                Ok(number)
            }
        }
    )*};
}

wire_numbers!(u8, u16, u32, u64, i16, i32, i64);

impl Wire for Code {
    fn put(&self, out: &mut BytesMut) {
        out.put_u16(self.0);
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        read(input).map(Code)
    }
}

/// Text that exceeds the length field is shortened.
impl Wire for String {
    fn put(&self, out: &mut BytesMut) {
        let mut length = self.len().min(i16::MAX as usize);
        while !self.is_char_boundary(length) {
            length -= 1;
        }
        out.put_u16(length as u16);
        out.put_slice(&self.as_bytes()[..length]);
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        let length: i16 = read(input)?;
        let text = split(input, length.into())?;
        String::from_utf8(text.to_vec()).map_err(|_| Error::malformed("a string is not UTF-8"))
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        out.put_slice(self);
    }

    #[inline]
    fn read(input: &mut Bytes) -> Result<Self, Error> {
        let length = read(input)?;
        split(input, length)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        for item in self {
            item.put(out);
        }
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        let mut items = Vec::new();
        for _ in 0..read::<u32>(input)? {
            items.push(read(input)?);
        }
        Ok(items)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut BytesMut) {
        put!(out, self.0, self.1);
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        Ok((read(input)?, read(input)?))
    }
}

/// A type, followed by the offset or the time if it has one. Type 0 names no position, and also
/// stands for those that the protocol lacks.
impl Wire for Option<StreamPosition> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Some(StreamPosition::First) => out.put_u16(1),
            Some(StreamPosition::Last) => out.put_u16(2),
            Some(StreamPosition::Next) => out.put_u16(3),
            Some(StreamPosition::Offset(offset)) => put!(out, 4_u16, offset),
            Some(StreamPosition::Time(ms)) => put!(out, 5_u16, ms),
            Some(_) | None => out.put_u16(0),
        }
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        Ok(Some(match read::<u16>(input)? {
            0 => return Ok(None),
            1 => StreamPosition::First,
            2 => StreamPosition::Last,
            3 => StreamPosition::Next,
            4 => StreamPosition::Offset(read(input)?),
            5 => StreamPosition::Time(read::<i64>(input)?.max(0).cast_unsigned()),
            _ => return Err(Error::malformed("an offset type is not one of 0 to 5")),
        }))
    }
}
