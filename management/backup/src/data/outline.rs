//! What a backup of format 3 holds about a queue, apart from its messages.

use bellwether_client::admin::{CursorName, Offset};
use bellwether_protocol::client::{QueueOutline, SavedCursor};
use bellwether_protocol::ids::OffsetRange;
use serde::{Deserialize, Serialize};

use crate::Failure;

/// The limits that were in effect, and a stream's offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    pub max_length: Option<u64>,
    pub max_bytes: Option<u64>,
    pub max_age_ms: Option<u64>,
    /// The offset at which a stream begins. `None` for a queue.
    pub first: Option<u64>,
    pub cursors: Vec<CursorJson>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorJson {
    name: String,
    offset: u64,
    /// The first offset and the end of each acknowledged range beyond `offset`.
    acked: Vec<(u64, u64)>,
}

impl Outline {
    pub fn of(outline: QueueOutline, is_stream: bool) -> Outline {
        let QueueOutline { first, cursors, max_length, max_bytes, max_age_ms, .. } = outline;
        let json = |SavedCursor { name, offset, acked }| CursorJson {
            name: name.to_string(),
            offset: offset.0,
            acked: acked.iter().map(|range| (range.first.0, range.end.0)).collect(),
        };
        let first = is_stream.then_some(first.0);
        let cursors = cursors.into_iter().map(json).collect();
        Outline { max_length, max_bytes, max_age_ms, first, cursors }
    }

    pub fn saved_cursors(&self) -> Result<Vec<SavedCursor>, Failure> {
        let range =
            |&(first, end): &(u64, u64)| OffsetRange { first: Offset(first), end: Offset(end) };
        let saved = |cursor: &CursorJson| {
            let name = CursorName::new(&cursor.name).map_err(Failure::usage)?;
            Ok(SavedCursor {
                name,
                offset: Offset(cursor.offset),
                acked: cursor.acked.iter().map(range).collect(),
            })
        };
        self.cursors.iter().map(saved).collect()
    }

    /// Whether the limits of `target` are at least those of the original.
    pub fn fits_into(&self, target: &QueueOutline) -> bool {
        let limits = [(self.max_length, target.max_length), (self.max_bytes, target.max_bytes)];
        limits.iter().all(|(was, is)| was.unwrap_or(u64::MAX) <= is.unwrap_or(u64::MAX))
    }
}
