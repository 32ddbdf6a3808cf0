//! Packed tables: sorted rows of numbers that take few bytes each, because neighbouring rows are
//! alike. They hold what the state knows about each waiting message.
//!
//! The division into chunks depends on a table's history, and so differs between nodes. Neither the
//! state nor its stored form may depend on it. A snapshot has the number of rows, and then each row
//! as its differences from the previous one, encoded with postcard:
//!
//! ```text
//! | the changed columns, one bit each: u16 | difference: i64 | ... |
//! ```

mod chunk;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::LogError;
use crate::command::{put, take};
use chunk::{Chunk, ROWS_MAX};

/// Neighbouring chunks are merged when they have this few rows together.
const MERGED_ROWS_MAX: usize = ROWS_MAX / 4 * 3;

/// The first column is the key.
pub(crate) type Row<const N: usize> = [u64; N];

#[derive(Clone, Default)]
pub(crate) struct Table<const N: usize> {
    /// Only the sole chunk of an empty table is empty.
    chunks: VecDeque<Chunk<N>>,
    len: usize,
}

impl<const N: usize> Table<N> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The memory that it has allocated. It differs between nodes.
    pub fn memory(&self) -> usize {
        let of_cells: usize = self.chunks.iter().map(Chunk::memory).sum();
        of_cells + self.chunks.capacity() * size_of::<Chunk<N>>()
    }

    pub fn get(&self, key: u64) -> Option<Row<N>> {
        let (chunk, at) = self.find(key)?;
        Some(self.chunks[chunk].row(at))
    }

    pub fn first(&self) -> Option<Row<N>> {
        self.chunks.front()?.rows().next()
    }

    pub fn last(&self) -> Option<Row<N>> {
        let chunk = self.chunks.back()?;
        Some(chunk.row(chunk.len().checked_sub(1)?))
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<N>> {
        self.chunks.iter().flat_map(Chunk::rows)
    }

    /// The rows from this key on.
    pub fn rows_from(&self, key: u64) -> impl Iterator<Item = Row<N>> {
        self.chunks.range(self.chunk_for(key)..).flat_map(move |chunk| {
            let (Ok(first) | Err(first)) = chunk.search(key);
            (first..chunk.len()).map(|at| chunk.row(at))
        })
    }

    /// The rows with a value of `wanted` in this column. It skips the chunks that can have none.
    pub fn select(
        &self,
        column: usize,
        wanted: RangeInclusive<u64>,
    ) -> impl Iterator<Item = Row<N>> {
        let of_chunks = wanted.clone();
        let chunks = self.chunks.iter().filter(move |chunk| chunk.may_have(column, &of_chunks));
        chunks.flat_map(Chunk::rows).filter(move |row| wanted.contains(&row[column]))
    }

    /// Frees each chunk once it is read.
    pub fn into_rows(self) -> impl Iterator<Item = Row<N>> {
        self.chunks.into_iter().flat_map(|chunk| (0..chunk.len()).map(move |at| chunk.row(at)))
    }

    /// Adds a row, or replaces the one with its key. Returns whether the key is new.
    pub fn insert(&mut self, row: Row<N>) -> bool {
        let index = self.chunk_for(row[0]);
        match self.chunks.get(index).map(|chunk| chunk.search(row[0])) {
            Some(Ok(at)) => {
                self.chunks[index].set(at, row);
                return false;
            }
            Some(Err(at)) => self.insert_into(index, at, row),
            None => self.append(row),
        }
        self.len += 1;
        true
    }

    /// Changes the other columns of a row, and returns the result.
    pub fn update(&mut self, key: u64, change: impl FnOnce(&mut Row<N>)) -> Option<Row<N>> {
        let (chunk, at) = self.find(key)?;
        let mut row = self.chunks[chunk].row(at);
        change(&mut row);
        self.chunks[chunk].set(at, row);
        Some(row)
    }

    pub fn remove(&mut self, key: u64) -> Option<Row<N>> {
        let (index, at) = self.find(key)?;
        let row = self.chunks[index].row(at);
        self.chunks[index].remove(at);
        self.len -= 1;
        if self.chunks.len() > 1 {
            self.tidy(index);
        }
        Some(row)
    }

    /// # Errors
    /// The bytes are not rows with ascending keys.
    pub fn take(bytes: &mut &[u8]) -> Result<Table<N>, LogError> {
        let mut table = Table::default();
        let mut row = [0u64; N];
        for index in 0..take::<u64>(bytes)? {
            let previous_key = row[0];
            let changed: u16 = take(bytes)?;
            for column in (0..N).filter(|column| changed & 1 << column != 0) {
                row[column] = row[column].wrapping_add_signed(take(bytes)?);
            }
            if index > 0 && row[0] <= previous_key {
                return Err(LogError::Malformed);
            }
            table.insert(row);
        }
        Ok(table)
    }

    /// The only chunk that can have this key, or the number of chunks.
    fn chunk_for(&self, key: u64) -> usize {
        match self.chunks.back() {
            Some(last) if last.key_max < key => self.chunks.len(),
            Some(_) | None => self.chunks.partition_point(|chunk| chunk.key_max < key),
        }
    }

    fn find(&self, key: u64) -> Option<(usize, usize)> {
        let index = self.chunk_for(key);
        Some((index, self.chunks.get(index)?.search(key).ok()?))
    }

    fn append(&mut self, row: Row<N>) {
        match self.chunks.back_mut() {
            Some(last) if !last.is_sealed() => last.insert(last.len(), row),
            Some(_) | None => self.add_chunk(self.chunks.len(), &[row]),
        }
    }

    fn insert_into(&mut self, index: usize, at: usize, row: Row<N>) {
        let chunk = &mut self.chunks[index];
        chunk.insert(at, row);
        if chunk.len() > ROWS_MAX {
            let rows: Vec<_> = chunk.rows().collect();
            let (lower, upper) = rows.split_at(rows.len() / 2);
            *chunk = Chunk::of(lower);
            self.add_chunk(index + 1, upper);
        }
    }

    fn add_chunk(&mut self, index: usize, rows: &[Row<N>]) {
        if self.chunks.len() == self.chunks.capacity() {
            self.chunks.reserve_exact(1 + self.chunks.len() / 4);
        }
        self.chunks.insert(index, Chunk::of(rows));
    }

    /// Removes a chunk that is empty, or merges it with a neighbour. The last chunk is still growing.
    fn tidy(&mut self, index: usize) {
        let is_mergeable = |lower: &usize| {
            lower + 2 < self.chunks.len()
                && self.chunks[*lower].len() + self.chunks[lower + 1].len() <= MERGED_ROWS_MAX
        };
        if self.chunks[index].len() == 0 {
            self.chunks.remove(index);
        } else if let Some(lower) = (index.saturating_sub(1)..=index).find(is_mergeable) {
            let rows: Vec<_> = self.chunks.range(lower..lower + 2).flat_map(Chunk::rows).collect();
            self.chunks[lower] = Chunk::of(&rows);
            self.chunks.remove(lower + 1);
        }
        if self.chunks.capacity() > 2 * self.chunks.len() {
            self.chunks.shrink_to_fit();
        }
    }
}

/// Encodes `count` rows for [`Table::take`].
pub(crate) fn put_rows<const N: usize>(
    count: usize,
    rows: impl Iterator<Item = Row<N>>,
    mut out: Vec<u8>,
) -> Vec<u8> {
    out = put(&(count as u64), out);
    let mut previous = [0; N];
    for row in rows {
        let changed = || (0..N).filter(|column| row[*column] != previous[*column]);
        out = put(&changed().map(|column| 1 << column).sum::<u16>(), out);
        for column in changed() {
            out = put(&row[column].wrapping_sub(previous[column]).cast_signed(), out);
        }
        previous = row;
    }
    out
}
