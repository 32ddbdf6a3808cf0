//! Field tables: the typed name-value lists that carry arguments and message headers.
//!
//! ```text
//! table   length: u32   (name: short string, type: u8, value)*
//! array   length: u32   (type: u8, value)*
//! ```
//!
//! The type letters are RabbitMQ's, which all clients use, and not the specification's.

mod decode;
mod encode;

use bytes::Bytes;

/// How deep tables and arrays may nest, counting the outermost table. The limit bounds the stack
/// that encoding, comparing and dropping a decoded table need.
pub const TABLE_DEPTH_MAX: usize = 32;

/// A field table. It keeps the order of its entries, and repeated names.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table(pub Vec<(String, Field)>);

impl Table {
    /// The first value called `name`.
    pub fn get(&self, name: &str) -> Option<&Field> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Replaces the first value called `name`, or appends an entry.
    pub fn set(&mut self, name: &str, value: Field) {
        match self.0.iter_mut().find(|(key, _)| key == name) {
            Some((_, slot)) => *slot = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }

    /// Removes every entry called `name` and returns the first one's value.
    pub fn remove(&mut self, name: &str) -> Option<Field> {
        let first = self.0.iter().position(|(key, _)| key == name)?;
        let (_, value) = self.0.remove(first);
        self.0.retain(|(key, _)| key != name);
        Some(value)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<Name: Into<String>> FromIterator<(Name, Field)> for Table {
    fn from_iter<I: IntoIterator<Item = (Name, Field)>>(entries: I) -> Self {
        Self(entries.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }
}

/// A value in a table or an array.
#[derive(Clone, Debug, PartialEq)]
pub enum Field {
    Bool(bool),
    I8(i8),
    U8(u8),
    I16(i16),
    U16(u16),
    I32(i32),
    U32(u32),
    I64(i64),
    F32(f32),
    F64(f64),
    /// `value` divided by ten to the power of `scale`.
    Decimal {
        scale: u8,
        value: u32,
    },
    /// Usually UTF-8 text, but any bytes are legal.
    LongString(Bytes),
    Bytes(Bytes),
    Array(Vec<Field>),
    /// Seconds since the Unix epoch.
    Timestamp(u64),
    Table(Table),
    Void,
}

impl Field {
    /// A long string with a copy of `text`.
    pub fn text(text: &str) -> Self {
        Self::LongString(Bytes::copy_from_slice(text.as_bytes()))
    }

    /// The text of a long string that is valid UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        let Self::LongString(bytes) = self else { return None };
        std::str::from_utf8(bytes).ok()
    }

    /// The value of an integer of any width. A timestamp is not an integer.
    pub fn as_integer(&self) -> Option<i64> {
        match *self {
            Self::I8(value) => Some(value.into()),
            Self::U8(value) => Some(value.into()),
            Self::I16(value) => Some(value.into()),
            Self::U16(value) => Some(value.into()),
            Self::I32(value) => Some(value.into()),
            Self::U32(value) => Some(value.into()),
            Self::I64(value) => Some(value),
            Self::Bool(_)
            | Self::F32(_)
            | Self::F64(_)
            | Self::Decimal { .. }
            | Self::LongString(_)
            | Self::Bytes(_)
            | Self::Array(_)
            | Self::Timestamp(_)
            | Self::Table(_)
            | Self::Void => None,
        }
    }

    /// The name of the type in RabbitMQ's error texts.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Bool(_) => "bool",
            Self::I8(_) => "byte",
            Self::U8(_) => "unsignedbyte",
            Self::I16(_) => "short",
            Self::U16(_) => "unsignedshort",
            Self::I32(_) => "signedint",
            Self::U32(_) => "unsignedint",
            Self::I64(_) => "long",
            Self::F32(_) => "float",
            Self::F64(_) => "double",
            Self::Decimal { .. } => "decimal",
            Self::LongString(_) => "longstr",
            Self::Bytes(_) => "binary",
            Self::Array(_) => "array",
            Self::Timestamp(_) => "timestamp",
            Self::Table(_) => "table",
            Self::Void => "void",
        }
    }
}
