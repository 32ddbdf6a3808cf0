//! Deduplication keys and publishing ids in a checkpoint:
//!
//! ```text
//! | version: u8 = 18 | KeysV18 in postcard | the keys | a checkpoint of version 1 to 17 |
//! each key: | key: u128, big-endian | DeltasV18 in postcard |
//! ```

use bellwether_log::{KeyWindow, MessageKey};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::publishing_ids::PublisherName;
use serde::{Deserialize, Serialize};

use super::VERSION_KEYS;
use crate::keys::{Entry, KeyHistory, KeyTable, Publishers};

/// A little more than the usual size of a key with its deltas.
const KEY_BYTES: usize = 20;

/// The offset and the stamp, each minus that of the previous key.
type DeltasV18 = (u64, i64);

/// The deltas of most keys: the next message of the same record.
const NEXT_IN_RECORD: (DeltasV18, [u8; 2]) = ((1, 0), [1, 0]);

#[derive(Serialize, Deserialize)]
struct KeysV18 {
    /// (Name, last id, end of its record), by name.
    publishers: Vec<(u128, u64, u64)>,
    table: Option<TableV18>,
}

#[derive(Serialize, Deserialize)]
struct TableV18 {
    follows_messages: bool,
    ttl_ms: u64,
    departed_max: u64,
    keys_max: u64,
    duplicates: u64,
    forgotten_early: u64,
    shrunk: Option<(u64, u64)>,
    keys: u64,
    /// How many of the last keys are in the window.
    in_window: u64,
}

/// Puts the section in front of `rest`.
pub(super) fn encode(table: Option<&KeyTable>, publishers: &Publishers, rest: &[u8]) -> Vec<u8> {
    const WRITABLE: &str = "writing to a Vec cannot fail";
    let publishers = publishers.iter_from(PublisherName(0));
    let head = KeysV18 {
        publishers: publishers.map(|(name, id, end)| (name.0, id, end.0)).collect(),
        table: table.map(encode_table),
    };
    let mut bytes = vec![VERSION_KEYS];
    postcard::to_extend(&head, &mut bytes).expect(WRITABLE);
    bytes.reserve(head.table.map_or(0, |table| table.keys as usize * KEY_BYTES) + rest.len());
    let mut previous = Entry::new(MessageKey::NONE, Offset(0), 0, false);
    for entry in table.into_iter().flat_map(|table| table.iter()) {
        bytes.extend_from_slice(&entry.key.0.to_be_bytes());
        let stamp = entry.stamp.wrapping_sub(previous.stamp).cast_signed();
        let deltas: DeltasV18 = (entry.offset.0 - previous.offset.0, stamp);
        if deltas == NEXT_IN_RECORD.0 {
            bytes.extend_from_slice(&NEXT_IN_RECORD.1);
        } else {
            postcard::to_extend(&deltas, &mut bytes).expect(WRITABLE);
        }
        previous = entry;
    }
    bytes.extend_from_slice(rest);
    bytes
}

/// Parses the section if it comes next, and advances past it. `None` if the input is invalid.
pub(super) fn take(bytes: &mut &[u8]) -> Option<(Option<Box<KeyTable>>, Publishers)> {
    let mut publishers = Publishers::default();
    let Some(section) = bytes.strip_prefix(&[VERSION_KEYS]) else {
        return Some((None, publishers));
    };
    let (head, rest) = postcard::take_from_bytes::<KeysV18>(section).ok()?;
    *bytes = rest;
    for (name, id, end) in head.publishers {
        publishers.record(PublisherName(name), id, Offset(end));
    }
    match head.table {
        Some(stored) => Some((Some(Box::new(take_table(&stored, bytes)?)), publishers)),
        None => Some((None, publishers)),
    }
}

fn encode_table(table: &KeyTable) -> TableV18 {
    let KeyWindow { follows_messages, ttl_ms, departed_max, keys_max } = table.window();
    let KeyHistory { duplicates, forgotten_early, shrunk } = table.history();
    TableV18 {
        follows_messages,
        ttl_ms,
        departed_max,
        keys_max,
        duplicates,
        forgotten_early,
        shrunk,
        keys: table.report().keys,
        in_window: table.in_window() as u64,
    }
}

fn take_table(stored: &TableV18, bytes: &mut &[u8]) -> Option<KeyTable> {
    let TableV18 { follows_messages, ttl_ms, departed_max, keys_max, .. } = *stored;
    let TableV18 { duplicates, forgotten_early, shrunk, .. } = *stored;
    let mut table = KeyTable::restore(
        KeyWindow { follows_messages, ttl_ms, departed_max, keys_max },
        KeyHistory { duplicates, forgotten_early, shrunk },
    );
    let window_start = stored.keys.checked_sub(stored.in_window)?;
    let mut entry = Entry::new(MessageKey::NONE, Offset(0), 0, false);
    for at in 0..stored.keys {
        let (key, rest) = bytes.split_first_chunk()?;
        let ((offset, stamp), rest) = postcard::take_from_bytes::<DeltasV18>(rest).ok()?;
        *bytes = rest;
        entry = Entry {
            key: MessageKey(u128::from_be_bytes(*key)),
            offset: Offset(entry.offset.0.checked_add(offset)?),
            stamp: entry.stamp.wrapping_add_signed(stamp),
        };
        if at < window_start && !entry.is_queued() {
            return None;
        }
        table.push(entry, at >= window_start);
    }
    Some(table)
}
