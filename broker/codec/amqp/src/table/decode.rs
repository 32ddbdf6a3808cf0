//! Table decoding. Open tables and arrays are kept on an explicit stack, so that input cannot
//! overflow the thread's stack.

use bytes::{Buf, Bytes};

use super::{Field, TABLE_DEPTH_MAX, Table};
use crate::wire::{Reader, short_prefix};
use crate::{Exception, ReplyCode};

impl Table {
    /// Decodes the length-prefixed table at the start of `input` and advances past it. Strings
    /// share the memory of `input`.
    pub fn decode(input: &mut Bytes) -> Result<Self, Exception> {
        let mut reader = Reader::new(input);
        let table = Self::read(&mut reader)?;
        let consumed = input.len() - reader.remaining();
        input.advance(consumed);
        Ok(table)
    }

    /// Decodes entries that have no length prefix, as in an AMQPLAIN response.
    pub fn decode_entries(entries: &Bytes) -> Result<Self, Exception> {
        read_entries(Reader::new(entries))
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Exception> {
        read_entries(reader.nested()?)
    }
}

/// A nested table or array whose end has not been reached.
struct Open<'a> {
    /// Its name in the parent. Empty if the parent is an array.
    name: String,
    reader: Reader<'a>,
    items: Items,
}

enum Items {
    Table(Vec<(String, Field)>),
    Array(Vec<Field>),
}

fn read_entries(mut outermost: Reader<'_>) -> Result<Table, Exception> {
    let mut entries = Vec::new();
    let mut stack: Vec<Open<'_>> = Vec::new();
    loop {
        let (name, value) = match stack.pop_if(|open| open.reader.remaining() == 0) {
            Some(Open { name, items: Items::Table(entries), .. }) => {
                (name, Field::Table(Table(entries)))
            }
            Some(Open { name, items: Items::Array(values), .. }) => (name, Field::Array(values)),
            None if stack.is_empty() && outermost.remaining() == 0 => return Ok(Table(entries)),
            None => match read_item(&mut outermost, &mut stack)? {
                Some(item) => item,
                None => continue,
            },
        };
        match stack.last_mut().map(|open| &mut open.items) {
            None => entries.push((name, value)),
            Some(Items::Table(entries)) => entries.push((name, value)),
            Some(Items::Array(values)) => values.push(value),
        }
    }
}

/// Reads the next item of the innermost container. Returns a scalar, or opens a container.
fn read_item<'a>(
    outermost: &mut Reader<'a>,
    stack: &mut Vec<Open<'a>>,
) -> Result<Option<(String, Field)>, Exception> {
    let (reader, named) = match stack.last_mut() {
        Some(open) => (&mut open.reader, matches!(open.items, Items::Table(_))),
        None => (outermost, true),
    };
    let name = if named { read_name(reader)? } else { String::new() };
    let items = match reader.u8()? {
        b'F' => Items::Table(Vec::new()),
        b'A' => Items::Array(Vec::new()),
        letter => return Ok(Some((name, read_scalar(letter, reader)?))),
    };
    let reader = reader.nested()?;
    stack.push(Open { name, reader, items });
    if stack.len() >= TABLE_DEPTH_MAX {
        let text = format!("tables and arrays may nest at most {TABLE_DEPTH_MAX} levels deep");
        return Err(Exception::new(ReplyCode::SyntaxError, text));
    }
    Ok(None)
}

/// RabbitMQ accepts any bytes in a name, so invalid UTF-8 is replaced and not refused.
fn read_name(reader: &mut Reader<'_>) -> Result<String, Exception> {
    let name = String::from_utf8_lossy(reader.short_string()?);
    Ok(short_prefix(&name).to_owned())
}

fn read_scalar(letter: u8, reader: &mut Reader<'_>) -> Result<Field, Exception> {
    Ok(match letter {
        b't' => Field::Bool(reader.u8()? != 0),
        b'b' => Field::I8(i8::from_be_bytes(reader.array()?)),
        b'B' => Field::U8(reader.u8()?),
        b's' => Field::I16(i16::from_be_bytes(reader.array()?)),
        b'u' => Field::U16(reader.u16()?),
        b'I' => Field::I32(i32::from_be_bytes(reader.array()?)),
        b'i' => Field::U32(reader.u32()?),
        // py-amqp writes the specification's `L` for large integers.
        b'l' | b'L' => Field::I64(i64::from_be_bytes(reader.array()?)),
        b'f' => Field::F32(f32::from_be_bytes(reader.array()?)),
        b'd' => Field::F64(f64::from_be_bytes(reader.array()?)),
        b'D' => Field::Decimal { scale: reader.u8()?, value: reader.u32()? },
        b'S' => Field::LongString(reader.shared_long_string()?),
        b'x' => Field::Bytes(reader.shared_long_string()?),
        b'T' => Field::Timestamp(reader.u64()?),
        b'V' => Field::Void,
        _ => {
            let text = format!("unknown field type '{}'", letter.escape_ascii());
            return Err(Exception::new(ReplyCode::SyntaxError, text));
        }
    })
}
