//! A stream's cursors in a checkpoint:
//!
//! ```text
//! | version: u8 = 9 | a list of CursorV9 in postcard | a checkpoint of version 1 to 8 |
//! ```
//!
//! If any cursor has gaps, the acknowledged ranges of each come first, in the same order:
//!
//! ```text
//! | version: u8 = 12 | a list of Acked in postcard | a checkpoint of version 9 to 11 |
//! ```

use std::collections::BTreeMap;

use bellwether_log::Cursor;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct CursorV9 {
    name: String,
    offset: u64,
    reader: Option<u64>,
    is_held: bool,
}

/// (First offset, end) of each range.
pub(super) type Acked = Vec<(u64, u64)>;

pub(super) fn encode(cursors: &BTreeMap<CursorName, Cursor>) -> Vec<CursorV9> {
    let mut stored = Vec::with_capacity(cursors.len());
    for (name, cursor) in cursors {
        stored.push(CursorV9 {
            name: name.to_string(),
            offset: cursor.offset.0,
            reader: cursor.reader,
            is_held: cursor.is_held,
        });
    }
    stored
}

/// `None` if no cursor has gaps.
pub(super) fn encode_acked(cursors: &BTreeMap<CursorName, Cursor>) -> Option<Vec<Acked>> {
    if cursors.values().all(|cursor| cursor.acked.is_empty()) {
        return None;
    }
    let mut stored = Vec::with_capacity(cursors.len());
    for cursor in cursors.values() {
        let acked: Acked = cursor.acked.iter().map(|run| (run.first.0, run.end.0)).collect();
        stored.push(acked);
    }
    Some(stored)
}

/// The inverse of [`encode`] and [`encode_acked`]. `None` if the input is invalid.
pub(super) fn decode(
    stored: Vec<CursorV9>,
    acked: Option<Vec<Acked>>,
) -> Option<BTreeMap<CursorName, Cursor>> {
    let acked = acked.unwrap_or_else(|| vec![Acked::new(); stored.len()]);
    if acked.len() != stored.len() {
        return None;
    }
    let range = |(first, end)| OffsetRange::new(Offset(first), Offset(end));
    let mut cursors = BTreeMap::new();
    for (CursorV9 { name, offset, reader, is_held }, acked) in stored.into_iter().zip(acked) {
        let acked = acked.into_iter().map(range).collect();
        let cursor = Cursor { offset: Offset(offset), acked, reader, is_held };
        if !cursor.is_valid() {
            return None;
        }
        cursors.insert(CursorName::new(name).ok()?, cursor);
    }
    Some(cursors)
}
