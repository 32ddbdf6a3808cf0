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
type Acked = Vec<(u64, u64)>;

pub(super) fn encode(cursors: &BTreeMap<CursorName, Cursor>) -> Vec<CursorV9> {
    let stored = |(name, &Cursor { offset, reader, is_held, .. }): (&CursorName, &Cursor)| {
        CursorV9 { name: name.to_string(), offset: offset.0, reader, is_held }
    };
    cursors.iter().map(stored).collect()
}

/// `None` if no cursor has gaps.
pub(super) fn encode_acked(cursors: &BTreeMap<CursorName, Cursor>) -> Option<Vec<Acked>> {
    let acked = |one: &Cursor| one.acked.iter().map(|run| (run.first.0, run.end.0)).collect();
    cursors.values().any(|one| !one.acked.is_empty()).then(|| cursors.values().map(acked).collect())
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
    let cursor = |(CursorV9 { name, offset, reader, is_held }, acked): (_, Acked)| {
        let acked = acked.into_iter().map(range).collect();
        let cursor = Cursor { offset: Offset(offset), acked, reader, is_held };
        cursor.is_valid().then_some((CursorName::new(name).ok()?, cursor))
    };
    stored.into_iter().zip(acked).map(cursor).collect()
}
