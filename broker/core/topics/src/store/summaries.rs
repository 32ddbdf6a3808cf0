//! The summaries of many messages, packed into a [`Table`] by their ids.

use std::num::NonZeroU32;

use super::{MessageId, Place, Summary};
use crate::LogError;
use crate::table::{Row, Table, put_rows};

/// The columns. Those up to [`FLAGS`] are a stored format.
const ID: usize = 0;
const OFFSET: usize = 1;
const FINGERPRINT: usize = 2;
const BYTES: usize = 3;
const EXPIRES_MS: usize = 4;
/// The place's index plus one, or 0 without a place.
const NUMBER: usize = 5;
const MEMORY: usize = 6;
/// The QoS in the lowest byte, and [`RETAIN`].
const FLAGS: usize = 7;
const COUNTS: [usize; 2] = [8, 9];
const STORED_COLUMNS: usize = FLAGS + 1;
const COLUMNS: usize = STORED_COLUMNS + COUNTS.len();

const RETAIN: u64 = 1 << 8;

/// Two numbers that the table's owner keeps with each summary.
pub(crate) type Counts = [u64; 2];

#[derive(Clone, Default)]
pub(crate) struct Summaries(Table<COLUMNS>);

impl Summaries {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The memory that it has allocated. It differs between nodes.
    pub fn memory(&self) -> u64 {
        self.0.memory() as u64
    }

    pub fn get(&self, id: MessageId) -> Option<(Summary, Counts)> {
        self.0.get(id.0).map(unpack)
    }

    /// Returns whether the id is new.
    pub fn insert(&mut self, id: MessageId, summary: Summary, counts: Counts) -> bool {
        let mut row = [0; COLUMNS];
        row[ID] = id.0;
        row[OFFSET] = summary.place.map_or(0, |place| place.offset);
        row[FINGERPRINT] = summary.fingerprint;
        row[BYTES] = summary.bytes.into();
        row[EXPIRES_MS] = summary.expires_ms().unwrap_or(0);
        row[NUMBER] = summary.place.map_or(0, |place| place.index() as u64 + 1);
        row[MEMORY] = summary.memory.into();
        row[FLAGS] = u64::from(summary.qos) + u64::from(summary.retain) * RETAIN;
        row[STORED_COLUMNS..].copy_from_slice(&counts);
        self.0.insert(row)
    }

    /// Changes one of a message's counts, and returns the result.
    pub fn update(
        &mut self,
        id: MessageId,
        count: usize,
        change: impl FnOnce(u64) -> u64,
    ) -> Option<(Summary, Counts)> {
        let column = COUNTS[count];
        self.0.update(id.0, |row| row[column] = change(row[column])).map(unpack)
    }

    pub fn remove(&mut self, id: MessageId) {
        self.0.remove(id.0);
    }

    /// Oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (MessageId, Summary, Counts)> {
        self.0.rows().map(with_id)
    }

    pub fn into_all(self) -> impl Iterator<Item = (MessageId, Summary, Counts)> {
        self.0.into_rows().map(with_id)
    }

    /// The messages with a place below the offset `end`.
    pub fn below(&self, end: u64) -> impl Iterator<Item = (MessageId, Summary, Counts)> {
        let rows = self.0.select(OFFSET, 0..=end);
        rows.filter(move |row| row[NUMBER] > 0 && row[OFFSET] < end).map(with_id)
    }

    /// Encodes the `count` summaries that `is_wanted` selects, without their counts.
    pub fn put(
        &self,
        count: usize,
        is_wanted: impl Fn(MessageId) -> bool,
        out: Vec<u8>,
    ) -> Vec<u8> {
        let wanted = self.0.rows().filter(|row| is_wanted(MessageId(row[ID])));
        let stored =
            |row: Row<COLUMNS>| -> Row<STORED_COLUMNS> { std::array::from_fn(|at| row[at]) };
        put_rows(count, wanted.map(stored), out)
    }

    /// # Errors
    /// The bytes are not from [`Summaries::put`].
    pub fn take(
        bytes: &mut &[u8],
    ) -> Result<impl Iterator<Item = (MessageId, Summary)> + use<>, LogError> {
        let rows = Table::<STORED_COLUMNS>::take(bytes)?.into_rows();
        let whole = rows.map(|row| std::array::from_fn(|at| row.get(at).copied().unwrap_or(0)));
        Ok(whole.map(with_id).map(|(id, summary, _)| (id, summary)))
    }
}

fn with_id(row: Row<COLUMNS>) -> (MessageId, Summary, Counts) {
    let (summary, counts) = unpack(row);
    (MessageId(row[ID]), summary, counts)
}

fn unpack(row: Row<COLUMNS>) -> (Summary, Counts) {
    let number = NonZeroU32::new(row[NUMBER] as u32);
    let summary = Summary {
        place: number.map(|number| Place::new(row[OFFSET], number.get() - 1)),
        fingerprint: row[FINGERPRINT],
        expires_ms: row[EXPIRES_MS].try_into().ok(),
        bytes: row[BYTES] as u32,
        memory: row[MEMORY] as u32,
        qos: row[FLAGS] as u8,
        retain: row[FLAGS] & RETAIN != 0,
    };
    (summary, COUNTS.map(|column| row[column]))
}
