//! Method fields: how each Rust type of a method's field is read and written.
//!
//! Adjacent `bool` fields share an octet, starting at its lowest bit.

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::{Reader, put_long_string, put_short_text};
use crate::{Exception, ReplyCode, Table};

pub(super) trait MethodField: Sized {
    fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception>;
    fn write(&self, output: &mut FieldWriter<'_>);
}

pub(super) struct FieldReader<'a> {
    reader: Reader<'a>,
    /// The octet that holds the current run of bits.
    bits: u8,
    /// The mask of the next bit in `bits`, or 0 if the next bit starts an octet.
    next_bit: u8,
}

impl<'a> FieldReader<'a> {
    pub(super) fn new(reader: Reader<'a>) -> Self {
        Self { reader, bits: 0, next_bit: 0 }
    }

    /// Ends a run of bits and returns the reader for whole octets.
    pub(super) fn octets(&mut self) -> &mut Reader<'a> {
        self.next_bit = 0;
        &mut self.reader
    }
}

pub(super) struct FieldWriter<'a> {
    out: &'a mut BytesMut,
    /// The mask of the next bit in the last octet, or 0 if the next bit starts an octet.
    next_bit: u8,
}

impl<'a> FieldWriter<'a> {
    pub(super) fn new(out: &'a mut BytesMut) -> Self {
        Self { out, next_bit: 0 }
    }

    fn octets(&mut self) -> &mut BytesMut {
        self.next_bit = 0;
        self.out
    }
}

impl MethodField for bool {
    fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception> {
        if input.next_bit == 0 {
            input.bits = input.reader.u8()?;
            input.next_bit = 1;
        }
        let value = input.bits & input.next_bit != 0;
        input.next_bit <<= 1;
        Ok(value)
    }

    fn write(&self, output: &mut FieldWriter<'_>) {
        if output.next_bit == 0 {
            output.out.put_u8(0);
            output.next_bit = 1;
        }
        if *self {
            let last = output.out.len() - 1;
            output.out[last] |= output.next_bit;
        }
        output.next_bit <<= 1;
    }
}

macro_rules! integer_fields {
    ($($integer:ty),*) => {$(
        impl MethodField for $integer {
            fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception> {
                input.octets().array().map(Self::from_be_bytes)
            }

            fn write(&self, output: &mut FieldWriter<'_>) {
                output.octets().put_slice(&self.to_be_bytes());
            }
        }
    )*};
}

integer_fields!(u8, u16, u32, u64);

/// A short string.
impl MethodField for String {
    fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception> {
        match std::str::from_utf8(input.octets().short_string()?) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => Err(Exception::new(
                ReplyCode::SyntaxError,
                format!("names, keys and tags must be UTF-8: {error}"),
            )),
        }
    }

    fn write(&self, output: &mut FieldWriter<'_>) {
        put_short_text(output.octets(), self);
    }
}

/// A long string. It is copied, so that keeping it does not keep the read buffer alive.
impl MethodField for Bytes {
    fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception> {
        input.octets().long_string().map(Bytes::copy_from_slice)
    }

    fn write(&self, output: &mut FieldWriter<'_>) {
        put_long_string(output.octets(), self);
    }
}

impl MethodField for Table {
    fn read(input: &mut FieldReader<'_>) -> Result<Self, Exception> {
        Table::decode_entries(&Bytes::read(input)?)
    }

    fn write(&self, output: &mut FieldWriter<'_>) {
        self.encode(output.octets());
    }
}
