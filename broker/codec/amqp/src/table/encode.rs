//! Table encoding. It recurses once per level, and decoding limits the number of levels.

use bytes::{BufMut, BytesMut};

use super::{Field, Table};
use crate::wire::{put_long_string, put_short_text, put_sized};

impl Table {
    /// Writes the table with its length prefix. Names are cut to 255 bytes.
    pub fn encode(&self, out: &mut BytesMut) {
        put_sized(out, |out| self.encode_entries(out));
    }

    /// Writes the entries without a length prefix, as in an AMQPLAIN response.
    pub fn encode_entries(&self, out: &mut BytesMut) {
        for (name, value) in &self.0 {
            put_short_text(out, name);
            value.encode(out);
        }
    }
}

impl Field {
    /// Writes the type letter and the value.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Bool(value) => tagged(out, b't').put_u8((*value).into()),
            Self::I8(value) => tagged(out, b'b').put_i8(*value),
            Self::U8(value) => tagged(out, b'B').put_u8(*value),
            Self::I16(value) => tagged(out, b's').put_i16(*value),
            Self::U16(value) => tagged(out, b'u').put_u16(*value),
            Self::I32(value) => tagged(out, b'I').put_i32(*value),
            Self::U32(value) => tagged(out, b'i').put_u32(*value),
            Self::I64(value) => tagged(out, b'l').put_i64(*value),
            Self::F32(value) => tagged(out, b'f').put_f32(*value),
            Self::F64(value) => tagged(out, b'd').put_f64(*value),
            Self::Decimal { scale, value } => {
                tagged(out, b'D').put_u8(*scale);
                out.put_u32(*value);
            }
            Self::LongString(bytes) => put_long_string(tagged(out, b'S'), bytes),
            Self::Bytes(bytes) => put_long_string(tagged(out, b'x'), bytes),
            Self::Array(values) => put_sized(tagged(out, b'A'), |out| {
                values.iter().for_each(|value| value.encode(out));
            }),
            Self::Timestamp(seconds) => tagged(out, b'T').put_u64(*seconds),
            Self::Table(table) => table.encode(tagged(out, b'F')),
            Self::Void => out.put_u8(b'V'),
        }
    }
}

fn tagged(out: &mut BytesMut, letter: u8) -> &mut BytesMut {
    out.put_u8(letter);
    out
}
