//! The cursors of links in streams, as they were before a backup saved its first queue.
//!
//! A pause does not stop a link that reads a stream. Its later cursor could pass messages that the
//! saved target lacks, and the restored link would skip them (guarantee G19).

use std::collections::HashMap;

use bellwether_client::admin::{CursorName, Offset};
use bellwether_protocol::client::{QueueOutline, SavedCursor};
use bellwether_protocol::ids::QueueId;
use bellwether_shovel::Link;

#[derive(Clone, Default)]
pub struct LinkCursors {
    by_stream: HashMap<QueueId, HashMap<CursorName, Offset>>,
}

impl LinkCursors {
    /// Remembers the cursors of a stream, unless earlier ones are known.
    pub fn record(&mut self, stream: QueueId, outline: QueueOutline) {
        let of_links = outline.cursors.into_iter().filter(is_of_link);
        let offsets = of_links.map(|cursor| (cursor.name, cursor.offset));
        self.by_stream.entry(stream).or_insert_with(|| offsets.collect());
    }

    /// Moves the links' cursors in `outline` back. One that is new goes to the stream's start.
    pub fn rewind(&self, stream: QueueId, outline: &mut QueueOutline) {
        let recorded = self.by_stream.get(&stream);
        for cursor in outline.cursors.iter_mut().filter(|cursor| is_of_link(cursor)) {
            let earlier = recorded.and_then(|offsets| offsets.get(&cursor.name));
            cursor.offset = cursor.offset.min(earlier.copied().unwrap_or(outline.first));
            cursor.acked.clear();
        }
    }
}

fn is_of_link(cursor: &SavedCursor) -> bool {
    Link::is_identity(cursor.name.as_str())
}
