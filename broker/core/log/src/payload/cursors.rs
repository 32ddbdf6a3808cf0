//! The payload of a `Cursors` record. Entries fill it:
//!
//! ```text
//! | state: u8 | offset: u64 | reader: u64 | name_length: u8 | name |
//! ```
//!
//! Fields that the state does not have are 0. In a `CursorsWithGaps` record, each entry goes on:
//!
//! ```text
//! | acked_ranges: u16 | (first: u64 | end: u64) for each |
//! ```
//!
//! A `reader` that begins with the bytes `REPL` marks a reset to offset 0: see [`Cursor::replays`].

use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use bytes::{Buf, BufMut, BytesMut};

use super::{PayloadReader, RANGE_BYTES};
use crate::cursor::{Cursor, have_gaps};
use crate::record::RecordError;

const ENTRY_FIXED_BYTES: usize = 18;
const ACKED_FIXED_BYTES: usize = 2;

const DELETED: u8 = 0;
/// An operator has set the cursor, so it has no reader.
const SET: u8 = 1;
const RELEASED: u8 = 2;
const HELD: u8 = 3;

type Change = (CursorName, Option<Cursor>);

pub(super) fn length(changes: &[Change]) -> usize {
    let fixed = ENTRY_FIXED_BYTES + if have_gaps(changes) { ACKED_FIXED_BYTES } else { 0 };
    let entry = |(name, cursor): &Change| {
        fixed + name.as_str().len() + acked(cursor.as_ref()).len() * RANGE_BYTES
    };
    changes.iter().map(entry).sum()
}

pub(super) fn encode(changes: &[Change], out: &mut BytesMut) {
    let with_gaps = have_gaps(changes);
    for (name, cursor) in changes {
        let cursor = cursor.as_ref();
        out.put_u8(match cursor {
            None => DELETED,
            Some(Cursor { reader: None, .. }) => SET,
            Some(Cursor { is_held: false, .. }) => RELEASED,
            Some(Cursor { is_held: true, .. }) => HELD,
        });
        out.put_u64(cursor.map_or(0, |cursor| cursor.offset.0));
        out.put_u64(cursor.and_then(|cursor| cursor.reader).unwrap_or(0));
        out.put_u8(name.as_str().len() as u8);
        out.put_slice(name.as_str().as_bytes());
        if with_gaps {
            out.put_u16(acked(cursor).len() as u16);
            for range in acked(cursor) {
                out.put_u64(range.first.0);
                out.put_u64(range.end.0);
            }
        }
    }
}

pub(super) fn decode(
    payload: &mut PayloadReader,
    with_gaps: bool,
) -> Result<Vec<Change>, RecordError> {
    let mut changes = Vec::new();
    while payload.rest.has_remaining() {
        payload.require(ENTRY_FIXED_BYTES)?;
        let (state, offset) = (payload.rest.get_u8(), Offset(payload.rest.get_u64()));
        let (reader, length) = (payload.rest.get_u64(), payload.rest.get_u8());
        let name = payload.name(length, "invalid cursor name")?;
        let acked = if with_gaps { decode_acked(payload)? } else { Vec::new() };
        let cursor = match (state, reader) {
            (DELETED, 0) if offset == Offset(0) && acked.is_empty() => None,
            (SET, 0) => Some(Cursor { offset, acked, reader: None, is_held: false }),
            (RELEASED | HELD, _) => {
                Some(Cursor { offset, acked, reader: Some(reader), is_held: state == HELD })
            }
            _ => return Err(payload.error("invalid cursor state")),
        };
        if cursor.as_ref().is_some_and(|cursor| !cursor.is_valid()) {
            return Err(payload.error("cursor offsets are too large, too many or out of order"));
        }
        changes.push((name, cursor));
    }
    if with_gaps && !have_gaps(&changes) {
        return Err(payload.error("no cursor has gaps"));
    }
    Ok(changes)
}

fn acked(cursor: Option<&Cursor>) -> &[OffsetRange] {
    cursor.map_or(&[], |cursor| &cursor.acked)
}

fn decode_acked(payload: &mut PayloadReader) -> Result<Vec<OffsetRange>, RecordError> {
    payload.require(ACKED_FIXED_BYTES)?;
    let count = usize::from(payload.rest.get_u16());
    payload.require(count * RANGE_BYTES)?;
    let mut offset = || Offset(payload.rest.get_u64());
    Ok((0..count).map(|_| OffsetRange::new(offset(), offset())).collect())
}
