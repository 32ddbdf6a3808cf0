//! A stream's cursors in a checkpoint:
//!
//! ```text
//! | version: u8 = 9 | a list of CursorV9 in postcard | a checkpoint of version 1 to 8 |
//! ```

use std::collections::BTreeMap;

use bellwether_log::Cursor;
use bellwether_protocol::ids::{Offset, POSITION_MAX};
use bellwether_protocol::names::CursorName;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct CursorV9 {
    name: String,
    offset: u64,
    reader: Option<u64>,
    is_held: bool,
}

pub(super) fn encode(cursors: &BTreeMap<CursorName, Cursor>) -> Vec<CursorV9> {
    let stored = |(name, &Cursor { offset, reader, is_held }): (&CursorName, &Cursor)| CursorV9 {
        name: name.to_string(),
        offset: offset.0,
        reader,
        is_held,
    };
    cursors.iter().map(stored).collect()
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(stored: Vec<CursorV9>) -> Option<BTreeMap<CursorName, Cursor>> {
    let cursor = |CursorV9 { name, offset, reader, is_held }| {
        let cursor = Cursor { offset: Offset(offset), reader, is_held };
        (offset <= POSITION_MAX).then_some((CursorName::new(name).ok()?, cursor))
    };
    stored.into_iter().map(cursor).collect()
}
