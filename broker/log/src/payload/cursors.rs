//! The payload of a `Cursors` record. Entries fill it:
//!
//! ```text
//! | state: u8 | offset: u64 | reader: u64 | name_length: u8 | name |
//! ```
//!
//! Fields that the state does not have are 0.

use bellwether_protocol::ids::{Offset, POSITION_MAX};
use bellwether_protocol::names::CursorName;
use bytes::{Buf, BufMut, BytesMut};

use super::PayloadReader;
use crate::record::{Cursor, RecordError};

const ENTRY_FIXED_BYTES: usize = 18;

const DELETED: u8 = 0;
/// An operator has set the cursor, so it has no reader.
const SET: u8 = 1;
const RELEASED: u8 = 2;
const HELD: u8 = 3;

type Change = (CursorName, Option<Cursor>);

pub(super) fn length(changes: &[Change]) -> usize {
    changes.iter().map(|(name, _)| ENTRY_FIXED_BYTES + name.as_str().len()).sum()
}

pub(super) fn encode(changes: &[Change], out: &mut BytesMut) {
    for (name, cursor) in changes {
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
    }
}

pub(super) fn decode(payload: &mut PayloadReader) -> Result<Vec<Change>, RecordError> {
    let mut changes = Vec::new();
    while payload.rest.has_remaining() {
        payload.require(ENTRY_FIXED_BYTES)?;
        let (state, offset) = (payload.rest.get_u8(), Offset(payload.rest.get_u64()));
        let (reader, length) = (payload.rest.get_u64(), payload.rest.get_u8());
        let cursor = match (state, reader) {
            _ if offset.0 > POSITION_MAX => return Err(payload.error("cursor offset too large")),
            (DELETED, 0) if offset == Offset(0) => None,
            (SET, 0) => Some(Cursor { offset, reader: None, is_held: false }),
            (RELEASED | HELD, _) => {
                Some(Cursor { offset, reader: Some(reader), is_held: state == HELD })
            }
            _ => return Err(payload.error("invalid cursor state")),
        };
        changes.push((payload.name(length, "invalid cursor name")?, cursor));
    }
    Ok(changes)
}
