//! The entries of a backlog, packed into a [`Table`] by their sequence numbers.

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::command::{put, take};
use crate::session::{Entry, Terms};
use crate::table::{Row, Table, put_rows};
use crate::{Filter, LogError, MessageId};

/// The columns. They are a stored format.
const SEQ: usize = 0;
const MESSAGE: usize = 1;
/// The QoS in the lowest byte, and the flags below.
const FLAGS: usize = 2;
const IS_EXPENDABLE: usize = 3;
/// The first subscription identifier plus one, or 0.
const FIRST_ID: usize = 4;
/// The number of the entry's [`Extra`], from 1, or 0.
const EXTRA: usize = 5;
const COLUMNS: usize = 6;

const RETAIN: u64 = 1 << 8;
const RECEIVED: u64 = 1 << 9;

/// Approximate memory of an [`Extra`] without its contents.
const EXTRA_BYTES: usize = 96;

#[derive(Default)]
pub(crate) struct Entries {
    table: Table<COLUMNS>,
    /// Each with the number of its entries. An unused one is empty.
    extras: Vec<(Extra, u64)>,
}

/// What no column can hold. All entries from the same subscriptions share it.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Extra {
    group: Option<Box<Filter>>,
    further_ids: Box<[u32]>,
}

impl Entries {
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory that it has allocated. It differs between nodes.
    pub fn memory(&self) -> u64 {
        self.table.memory() as u64 + self.extra_bytes()
    }

    /// The memory of its shared filters and lists of identifiers.
    pub fn extra_bytes(&self) -> u64 {
        let bytes = |extra: &Extra| {
            let text = extra.group.as_ref().map_or(0, |filter| filter.as_str().len());
            (EXTRA_BYTES + text + size_of_val(&*extra.further_ids)) as u64
        };
        self.extras.iter().filter(|(_, uses)| *uses > 0).map(|(extra, _)| bytes(extra)).sum()
    }

    /// The shared subscriptions of its entries, some perhaps repeated.
    pub fn groups(&self) -> impl Iterator<Item = &Filter> {
        self.extras.iter().filter_map(|(extra, _)| extra.group.as_deref())
    }

    pub fn get(&self, seq: u64) -> Option<Entry> {
        self.table.get(seq).map(|row| unpack(row, &self.extras))
    }

    pub fn front(&self) -> Option<Entry> {
        self.table.first().map(|row| unpack(row, &self.extras))
    }

    pub fn back(&self) -> Option<Entry> {
        self.table.last().map(|row| unpack(row, &self.extras))
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.table.rows().map(|row| unpack(row, &self.extras))
    }

    pub fn iter_from(&self, seq: u64) -> impl Iterator<Item = Entry> {
        self.table.rows_from(seq).map(|row| unpack(row, &self.extras))
    }

    /// The sequence numbers of the expendable entries, oldest first.
    pub fn expendable(&self) -> impl Iterator<Item = u64> {
        self.table.select(IS_EXPENDABLE, 1..=1).map(|row| row[SEQ])
    }

    /// Removes all entries.
    pub fn drain(&mut self) -> impl Iterator<Item = Entry> + use<> {
        let Entries { table, extras } = std::mem::take(self);
        table.into_rows().map(move |row| unpack(row, &extras))
    }

    /// Its sequence number must be new.
    pub fn insert(&mut self, entry: Entry) {
        let Entry { seq, message, terms, is_received, is_expendable, group } = entry;
        let ids = terms.ids.as_slice();
        let mut row = [0; COLUMNS];
        row[SEQ] = seq;
        row[MESSAGE] = message.0;
        row[FLAGS] = u64::from(terms.qos)
            + u64::from(terms.retain) * RETAIN
            + u64::from(is_received) * RECEIVED;
        row[IS_EXPENDABLE] = is_expendable.into();
        row[FIRST_ID] = ids.first().map_or(0, |id| u64::from(*id) + 1);
        if group.is_some() || ids.len() > 1 {
            let further_ids = ids.get(1..).unwrap_or_default().into();
            row[EXTRA] = self.use_extra(Extra { group, further_ids });
        }
        assert!(self.table.insert(row), "a sequence number is used once");
    }

    pub fn remove(&mut self, seq: u64) -> Option<Entry> {
        let row = self.table.remove(seq)?;
        let entry = unpack(row, &self.extras);
        if let Some(at) = (row[EXTRA] as usize).checked_sub(1) {
            let (extra, uses) = &mut self.extras[at];
            *uses -= 1;
            if *uses == 0 {
                *extra = Extra::default();
            }
            while self.extras.pop_if(|(_, uses)| *uses == 0).is_some() {}
        }
        Some(entry)
    }

    /// Returns whether the entry exists.
    pub fn mark_received(&mut self, seq: u64) -> bool {
        self.table.update(seq, |row| row[FLAGS] |= RECEIVED).is_some()
    }

    /// The packed stored form: the rows, and then the extras in the order of their first use.
    pub fn put(&self, out: Vec<u8>) -> Vec<u8> {
        let mut numbers = vec![0; self.extras.len()];
        let mut used = Vec::new();
        let renumbered = self.table.rows().map(|mut row| {
            if let Some(at) = (row[EXTRA] as usize).checked_sub(1) {
                if numbers[at] == 0 {
                    used.push(&self.extras[at].0);
                    numbers[at] = used.len() as u64;
                }
                row[EXTRA] = numbers[at];
            }
            row
        });
        let out = put_rows(self.len(), renumbered, out);
        put(&used, out)
    }

    /// # Errors
    /// The bytes are not from [`Entries::put`].
    pub fn take(bytes: &mut &[u8]) -> Result<Entries, LogError> {
        let table = Table::<COLUMNS>::take(bytes)?;
        let extras: Vec<_> = take::<Vec<Extra>>(bytes)?.into_iter().map(|it| (it, 0)).collect();
        // Packing them again leaves out whatever an edited backup has in unused bits.
        let mut entries = Entries::default();
        for row in table.into_rows() {
            if row[EXTRA] > extras.len() as u64 {
                return Err(LogError::Malformed);
            }
            entries.insert(unpack(row, &extras));
        }
        Ok(entries)
    }

    fn use_extra(&mut self, extra: Extra) -> u64 {
        let at = self.extras.iter().position(|(known, _)| *known == extra).unwrap_or_else(|| {
            let unused = self.extras.iter().position(|(_, uses)| *uses == 0);
            let at = unused.unwrap_or(self.extras.len());
            self.extras.resize_with(self.extras.len().max(at + 1), Default::default);
            self.extras[at].0 = extra;
            at
        });
        self.extras[at].1 += 1;
        at as u64 + 1
    }
}

fn unpack(row: Row<COLUMNS>, extras: &[(Extra, u64)]) -> Entry {
    let extra = (row[EXTRA] as usize).checked_sub(1).map(|at| &extras[at].0);
    let first_id = row[FIRST_ID].checked_sub(1).map(|id| id as u32);
    let further_ids = extra.map_or(&[][..], |extra| &extra.further_ids);
    let ids = first_id.into_iter().chain(further_ids.iter().copied()).collect();
    Entry {
        seq: row[SEQ],
        message: MessageId(row[MESSAGE]),
        terms: Terms { qos: row[FLAGS] as u8, retain: row[FLAGS] & RETAIN != 0, ids },
        is_received: row[FLAGS] & RECEIVED != 0,
        is_expendable: row[IS_EXPENDABLE] != 0,
        group: extra.and_then(|extra| extra.group.clone()),
    }
}

/// The stored form before [`crate::Rules::V4`]: a list of whole entries.
impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|entry| list.serialize_element(&entry))?;
        list.end()
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries, D::Error> {
        deserializer.deserialize_seq(Entries::default())
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Entries;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Entries, A::Error> {
        let mut previous = None;
        while let Some(entry) = list.next_element::<Entry>()? {
            if previous.replace(entry.seq) >= Some(entry.seq) {
                return Err(A::Error::custom("the sequence numbers do not ascend"));
            }
            self.insert(entry);
        }
        Ok(self)
    }
}
