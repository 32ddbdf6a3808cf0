//! Chunks: up to [`ROWS_MAX`] rows of a table in frame-of-reference encoding. A cell holds its
//! distance from its column's base in as few bytes as the column needs, so a constant column takes
//! none.

use std::ops::RangeInclusive;

use super::Row;

pub(super) const ROWS_MAX: usize = 256;

/// The unused capacity of a chunk is at most one part in this many, and a few rows.
const SLACK_DIVISOR: usize = 8;
const SLACK_ROWS: usize = 8;

#[derive(Clone)]
pub(super) struct Chunk<const N: usize> {
    bases: [u64; N],
    formats: [Format; N],
    /// The rows in the order of their keys, each of `stride` bytes.
    cells: Vec<u8>,
    /// No row has a higher key, and every row of the next chunk has.
    pub key_max: u64,
    stride: u16,
    len: u16,
    /// The rows that were added since it was last empty.
    added: u16,
}

#[derive(Clone, Copy, Default)]
struct Format {
    /// The bytes of a cell.
    width: u8,
    /// Whether the cell 0 means the value 0. An optional time then needs no wide cells.
    keeps_zero: bool,
}

impl<const N: usize> Chunk<N> {
    /// `rows` must be sorted, and not empty.
    pub fn of(rows: &[Row<N>]) -> Chunk<N> {
        let mut chunk = Chunk {
            bases: rows[0],
            formats: [Format::default(); N],
            cells: Vec::new(),
            key_max: rows[rows.len() - 1][0],
            stride: 0,
            len: 0,
            added: rows.len() as u16,
        };
        chunk.repack(rows);
        chunk
    }

    pub fn len(&self) -> usize {
        self.len.into()
    }

    /// Whether new keys belong in another chunk. A queue that kept one chunk would have to repack it
    /// whenever its values outgrow their bases.
    pub fn is_sealed(&self) -> bool {
        self.len > 0 && usize::from(self.added) >= ROWS_MAX
    }

    pub fn memory(&self) -> usize {
        self.cells.capacity()
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<N>> {
        (0..self.len()).map(|at| self.row(at))
    }

    pub fn row(&self, at: usize) -> Row<N> {
        let mut position = at * usize::from(self.stride);
        let mut row = self.bases;
        for (column, value) in row.iter_mut().enumerate() {
            let width = usize::from(self.formats[column].width);
            if width > 0 {
                *value = self.read(column, position);
                position += width;
            }
        }
        row
    }

    /// Like `binary_search`.
    pub fn search(&self, key: u64) -> Result<usize, usize> {
        let key_at = |at: usize| self.read(0, at * usize::from(self.stride));
        let mut range = 0..self.len();
        // Most callers want the newest row, or else the oldest one.
        let mut guesses = [range.end.saturating_sub(1), 0].into_iter();
        while !range.is_empty() {
            let at = guesses.next().unwrap_or_else(|| range.start.midpoint(range.end));
            match key_at(at).cmp(&key) {
                std::cmp::Ordering::Less => range.start = at + 1,
                std::cmp::Ordering::Equal => return Ok(at),
                std::cmp::Ordering::Greater => range.end = at,
            }
        }
        Err(range.start)
    }

    /// Whether any row can have a value of `wanted` in this column.
    pub fn may_have(&self, column: usize, wanted: &RangeInclusive<u64>) -> bool {
        let format = self.formats[column];
        let lowest = if format.keeps_zero { 0 } else { self.bases[column] };
        let highest = self.bases[column].saturating_add(format.cell_max());
        lowest <= *wanted.end() && *wanted.start() <= highest
    }

    pub fn insert(&mut self, at: usize, row: Row<N>) {
        if self.len == 0 {
            self.rebase(row);
        }
        self.key_max = self.key_max.max(row[0]);
        self.added = self.added.saturating_add(1);
        let stride = usize::from(self.stride);
        let end = self.cells.len();
        if self.cells.capacity() < end + stride {
            self.cells.reserve_exact(end / (2 * SLACK_DIVISOR) + SLACK_ROWS / 2 * stride);
        }
        self.cells.resize(end + stride, 0);
        self.cells.copy_within(at * stride..end, (at + 1) * stride);
        self.len += 1;
        self.set(at, row);
    }

    pub fn set(&mut self, at: usize, row: Row<N>) {
        if !self.write(at, row) {
            let with_new = |other: usize| if other == at { row } else { self.row(other) };
            let rows: Vec<_> = (0..self.len()).map(with_new).collect();
            self.repack(&rows);
        }
    }

    pub fn remove(&mut self, at: usize) {
        let stride = usize::from(self.stride);
        self.cells.drain(at * stride..(at + 1) * stride);
        self.len -= 1;
        let used = self.cells.len();
        if self.cells.capacity() > used + used / SLACK_DIVISOR + SLACK_ROWS * stride {
            self.cells.shrink_to(used + stride);
        }
    }

    /// Keeps the widths of an empty chunk, so that a short queue settles on them.
    fn rebase(&mut self, row: Row<N>) {
        self.key_max = row[0];
        self.added = 0;
        for (column, format) in self.formats.iter_mut().enumerate() {
            format.keeps_zero = false;
            self.bases[column] = if format.width == 8 { 0 } else { row[column] };
        }
    }

    fn read(&self, column: usize, position: usize) -> u64 {
        let format = self.formats[column];
        let rest = &self.cells[position..];
        let word = match rest.first_chunk() {
            Some(word) => u64::from_le_bytes(*word),
            None => rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        let cell = word & format.cell_max();
        if cell == 0 && format.keeps_zero { 0 } else { self.bases[column] + cell }
    }

    /// Returns whether every value fits its column. Otherwise the row is left undefined.
    fn write(&mut self, at: usize, row: Row<N>) -> bool {
        let mut position = at * usize::from(self.stride);
        for (column, value) in row.into_iter().enumerate() {
            let Some(mut cell) = self.cell(column, value) else { return false };
            let end = position + usize::from(self.formats[column].width);
            for byte in &mut self.cells[position..end] {
                *byte = cell as u8;
                cell >>= 8;
            }
            position = end;
        }
        true
    }

    fn cell(&self, column: usize, value: u64) -> Option<u64> {
        let format = self.formats[column];
        if format.keeps_zero && value == 0 {
            return Some(0);
        }
        let cell = value.checked_sub(self.bases[column])?;
        (u64::from(format.keeps_zero) <= cell && cell <= format.cell_max()).then_some(cell)
    }

    fn repack(&mut self, rows: &[Row<N>]) {
        for column in 0..N {
            if rows.iter().any(|row| self.cell(column, row[column]).is_none()) {
                self.choose_format(column, rows);
            }
        }
        self.stride = self.formats.iter().map(|format| u16::from(format.width)).sum();
        self.len = rows.len() as u16;
        self.cells = vec![0; rows.len() * usize::from(self.stride)];
        for (at, row) in rows.iter().enumerate() {
            assert!(self.write(at, *row), "the formats were chosen for these rows");
        }
    }

    fn choose_format(&mut self, column: usize, rows: &[Row<N>]) {
        let values = || rows.iter().map(|row| row[column]);
        let keeps_zero = values().any(|value| value == 0);
        let highest = values().max().unwrap_or(0);
        let lowest = values().filter(|value| *value > 0).min().unwrap_or(1) - u64::from(keeps_zero);
        let span = highest - lowest;
        let width = (u64::BITS - span.leading_zeros()).div_ceil(8) as u8;
        // A constant column is read from its base alone.
        let format = Format { width, keeps_zero: keeps_zero && width > 0 };
        // A falling column gets room below, so that it is not repacked at each step.
        let is_falling = lowest < self.bases[column];
        let room = if is_falling || width == 8 { format.cell_max() - span } else { 0 };
        self.bases[column] = lowest.saturating_sub(if width == 8 { room } else { room / 2 });
        self.formats[column] = format;
    }
}

impl Format {
    fn cell_max(self) -> u64 {
        u64::MAX.checked_shr(u64::BITS - 8 * u32::from(self.width)).unwrap_or(0)
    }
}
