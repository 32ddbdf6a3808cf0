//! MessagePack encoding and decoding of frame fields. Implemented directly on `rmp` markers,
//! because a derived decoder rejects unknown trailing fields, copies bodies and trusts declared
//! counts.

mod errors;
mod items;
mod put;
mod reader;
mod table;
mod values;
mod walk;

pub(crate) use items::Items;
pub(crate) use put::{put_array, put_bin_header, put_map, put_nil, put_str, put_uint};
pub(crate) use reader::{Head, Reader};
pub(crate) use table::{
    Emit, Field, Kinds, Table, count_elements, put_elements, put_row, wire_table,
};
pub(crate) use values::{wire_enum, wire_struct};
pub(crate) use walk::{Rules, walk};

use bytes::BytesMut;

use crate::frame::FrameError;

/// A value that can be encoded in a frame and decoded from one.
pub(crate) trait Wire {
    /// Encodes the value.
    fn put(&self, out: &mut BytesMut);

    /// Decodes a value.
    fn take(reader: &mut Reader) -> Result<Self, FrameError>
    where
        Self: Sized;
}

/// A struct encoded as consecutive array elements, either in its own array or after a frame's kind.
pub(crate) trait Fields {
    /// The number of fields to write. Trailing fields added in later versions are omitted when they
    /// have default values, which preserves the older encoding.
    fn count(&self) -> u32;

    /// Writes the fields.
    fn put_fields(&self, out: &mut BytesMut);

    /// Reads the fields.
    fn take_fields(items: &mut Items<'_>) -> Result<Self, FrameError>
    where
        Self: Sized;
}

impl<T: Fields> Fields for Box<T> {
    fn count(&self) -> u32 {
        T::count(self)
    }

    fn put_fields(&self, out: &mut BytesMut) {
        T::put_fields(self, out);
    }

    fn take_fields(items: &mut Items<'_>) -> Result<Self, FrameError> {
        T::take_fields(items).map(Box::new)
    }
}

/// Whether a field added in a later version has its default value and may be omitted.
pub(crate) fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}
