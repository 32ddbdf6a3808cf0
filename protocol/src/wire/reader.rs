//! A MessagePack reader over one complete frame. Every length and count is checked against the
//! remaining bytes before use.

use bytes::Bytes;
use rmp::Marker;

use super::{Rules, Wire, walk};
use crate::frame::{FrameError, Problem};

/// A value's header: a scalar, or a type with its length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Head {
    Nil,
    Bool(bool),
    UInt(u64),
    /// A negative number.
    Int(i64),
    Float(f64),
    Str(u32),
    Bin(u32),
    Array(u32),
    Map(u32),
    /// An extension's length in bytes, including its type byte.
    Ext(u32),
}

impl Head {
    /// The type's name, for error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Head::Nil => "nil",
            Head::Bool(_) => "a boolean",
            Head::UInt(_) => "an unsigned integer",
            Head::Int(_) => "a negative integer",
            Head::Float(_) => "a float",
            Head::Str(_) => "a string",
            Head::Bin(_) => "binary",
            Head::Array(_) => "an array",
            Head::Map(_) => "a map",
            Head::Ext(_) => "an extension",
        }
    }

    fn type_error(self, expected: &'static str) -> FrameError {
        Problem::Expected { expected, found: self.name() }.into()
    }
}

/// A cursor in a frame.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    at: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Reader {
        Reader { bytes, at: 0 }
    }

    /// The current byte position.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// Returns to an earlier position.
    pub(crate) fn rewind(&mut self, to: usize) {
        self.at = self.at.min(to);
    }

    /// Bytes not read yet.
    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// The bytes read since `start`, without copying.
    pub(crate) fn since(&self, start: usize) -> Bytes {
        self.bytes.slice(start..self.at)
    }

    /// The next `count` bytes.
    pub(crate) fn take(&mut self, count: usize) -> Result<&[u8], FrameError> {
        self.need(count)?;
        let start = self.at;
        self.at += count;
        Ok(&self.bytes[start..self.at])
    }

    /// The next `count` bytes, sharing the frame's buffer.
    pub(crate) fn share(&mut self, count: usize) -> Result<Bytes, FrameError> {
        self.need(count)?;
        let start = self.at;
        self.at += count;
        Ok(self.bytes.slice(start..self.at))
    }

    /// Splits off the next value, of any type, as a separate reader.
    pub(crate) fn split_value(&mut self) -> Result<Reader, FrameError> {
        let start = self.at;
        walk(self, Rules::UNKNOWN_FIELD)?;
        Ok(Reader::new(self.since(start)))
    }

    /// Decodes a value that must consume all remaining bytes.
    pub(crate) fn finish<T: Wire>(&mut self) -> Result<T, FrameError> {
        let value = T::take(self)?;
        match self.remaining() {
            0 => Ok(value),
            bytes => Err(FrameError::TrailingBytes { bytes }),
        }
    }

    fn need(&self, count: usize) -> Result<(), FrameError> {
        if count > self.remaining() {
            return Err(Problem::Truncated { need: count, have: self.remaining() }.into());
        }
        Ok(())
    }

    fn number<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let mut number = [0; N];
        number.copy_from_slice(self.take(N)?);
        Ok(number)
    }

    fn u8(&mut self) -> Result<u8, FrameError> {
        Ok(self.number::<1>()?[0])
    }

    fn u16(&mut self) -> Result<u16, FrameError> {
        Ok(u16::from_be_bytes(self.number()?))
    }

    fn u32(&mut self) -> Result<u32, FrameError> {
        Ok(u32::from_be_bytes(self.number()?))
    }

    fn u64(&mut self) -> Result<u64, FrameError> {
        Ok(u64::from_be_bytes(self.number()?))
    }

    /// Reads a value's header. The declared length or count never exceeds what the remaining bytes
    /// can hold.
    pub(crate) fn head(&mut self) -> Result<Head, FrameError> {
        let head = match Marker::from_u8(self.u8()?) {
            Marker::FixPos(value) => Head::UInt(u64::from(value)),
            Marker::FixNeg(value) => Head::Int(i64::from(value)),
            Marker::Null => Head::Nil,
            Marker::True => Head::Bool(true),
            Marker::False => Head::Bool(false),
            Marker::U8 => Head::UInt(u64::from(self.u8()?)),
            Marker::U16 => Head::UInt(u64::from(self.u16()?)),
            Marker::U32 => Head::UInt(u64::from(self.u32()?)),
            Marker::U64 => Head::UInt(self.u64()?),
            Marker::I8 => signed(i64::from(self.u8()? as i8)),
            Marker::I16 => signed(i64::from(self.u16()? as i16)),
            Marker::I32 => signed(i64::from(self.u32()? as i32)),
            Marker::I64 => signed(self.u64()? as i64),
            Marker::F32 => Head::Float(f64::from(f32::from_bits(self.u32()?))),
            Marker::F64 => Head::Float(f64::from_bits(self.u64()?)),
            Marker::FixStr(bytes) => Head::Str(u32::from(bytes)),
            Marker::Str8 => Head::Str(u32::from(self.u8()?)),
            Marker::Str16 => Head::Str(u32::from(self.u16()?)),
            Marker::Str32 => Head::Str(self.u32()?),
            Marker::Bin8 => Head::Bin(u32::from(self.u8()?)),
            Marker::Bin16 => Head::Bin(u32::from(self.u16()?)),
            Marker::Bin32 => Head::Bin(self.u32()?),
            Marker::FixArray(count) => Head::Array(u32::from(count)),
            Marker::Array16 => Head::Array(u32::from(self.u16()?)),
            Marker::Array32 => Head::Array(self.u32()?),
            Marker::FixMap(count) => Head::Map(u32::from(count)),
            Marker::Map16 => Head::Map(u32::from(self.u16()?)),
            Marker::Map32 => Head::Map(self.u32()?),
            Marker::FixExt1 => Head::Ext(2),
            Marker::FixExt2 => Head::Ext(3),
            Marker::FixExt4 => Head::Ext(5),
            Marker::FixExt8 => Head::Ext(9),
            Marker::FixExt16 => Head::Ext(17),
            Marker::Ext8 => Head::Ext(u32::from(self.u8()?) + 1),
            Marker::Ext16 => Head::Ext(u32::from(self.u16()?) + 1),
            Marker::Ext32 => Head::Ext(self.u32()?.saturating_add(1)),
            Marker::Reserved => return Err(Problem::ReservedByte.into()),
        };
        self.check_announced(head)?;
        Ok(head)
    }

    fn check_announced(&self, head: Head) -> Result<(), FrameError> {
        let least_bytes = match head {
            Head::Str(bytes) | Head::Bin(bytes) | Head::Ext(bytes) => bytes as usize,
            // Every element takes at least one byte.
            Head::Array(count) => count as usize,
            Head::Map(count) => (count as usize).saturating_mul(2),
            Head::Nil | Head::Bool(_) | Head::UInt(_) | Head::Int(_) | Head::Float(_) => 0,
        };
        self.need(least_bytes)
    }

    /// Consumes the next value if it is nil, and returns whether it was.
    pub(crate) fn nil(&mut self) -> bool {
        let nil = self.bytes.get(self.at) == Some(&Marker::Null.to_u8());
        self.at += usize::from(nil);
        nil
    }

    /// Consumes the next value's header if it is that of a map with `entries` entries, and returns
    /// whether it was.
    pub(crate) fn map_of(&mut self, entries: u8) -> bool {
        let marker = self.bytes.get(self.at).copied().map(Marker::from_u8);
        if !matches!(marker, Some(Marker::FixMap(_) | Marker::Map16 | Marker::Map32)) {
            return false;
        }
        let start = self.at;
        let found = self.head() == Ok(Head::Map(entries.into()));
        if !found {
            self.at = start;
        }
        found
    }

    pub(crate) fn bool(&mut self) -> Result<bool, FrameError> {
        match self.head()? {
            Head::Bool(value) => Ok(value),
            other => Err(other.type_error("a boolean")),
        }
    }

    /// An unsigned number of at most `max`.
    pub(crate) fn uint(&mut self, max: u64) -> Result<u64, FrameError> {
        match self.head()? {
            Head::UInt(value) if value <= max => Ok(value),
            Head::UInt(value) => Err(Problem::OutOfRange { value, max }.into()),
            other => Err(other.type_error("an unsigned integer")),
        }
    }

    /// A signed number from `min`, which is negative, to `max`, which is not.
    pub(crate) fn int(&mut self, min: i64, max: i64) -> Result<i64, FrameError> {
        match self.head()? {
            Head::UInt(value) if value <= max as u64 => Ok(value as i64),
            Head::UInt(value) => Err(Problem::OutOfRange { value, max: max as u64 }.into()),
            Head::Int(value) if value >= min => Ok(value),
            Head::Int(value) => Err(Problem::TooLow { value, min }.into()),
            other => Err(other.type_error("an integer")),
        }
    }

    pub(crate) fn str(&mut self) -> Result<&str, FrameError> {
        match self.head()? {
            Head::Str(bytes) => {
                std::str::from_utf8(self.take(bytes as usize)?).map_err(|_| Problem::NotUtf8.into())
            }
            other => Err(other.type_error("a string")),
        }
    }

    /// Reads a binary value without copying.
    pub(crate) fn bin(&mut self) -> Result<Bytes, FrameError> {
        match self.head()? {
            Head::Bin(bytes) => self.share(bytes as usize),
            other => Err(other.type_error("binary")),
        }
    }

    /// Skips a binary value, and returns its length.
    pub(crate) fn skip_bin(&mut self) -> Result<usize, FrameError> {
        match self.head()? {
            Head::Bin(bytes) => self.take(bytes as usize).map(<[u8]>::len),
            other => Err(other.type_error("binary")),
        }
    }

    /// Reads an array's element count. At least that many bytes remain.
    pub(crate) fn array(&mut self) -> Result<u32, FrameError> {
        match self.head()? {
            Head::Array(count) => Ok(count),
            other => Err(other.type_error("an array")),
        }
    }
}

fn signed(value: i64) -> Head {
    u64::try_from(value).map_or(Head::Int(value), Head::UInt)
}
