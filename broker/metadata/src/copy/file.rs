//! The metadata copy on disk: two preallocated files that take turns. The one with the higher
//! sequence number is current. When it is full, a snapshot overwrites the other, so a crash leaves
//! one intact, and a full disk matters only once the tree has outgrown the files.
//!
//! ```text
//! file:   | header frame | frame of a TreeCopy | frames of changes … | unused |
//! frame:  | length: u32 | CRC-32C of the length and payload: u32 | payload |
//! header: | format: u8 | sequence: u64 | seed: u32 |
//! ```
//!
//! Integers are big-endian, and payloads after the header are postcard. Their checksums start from
//! the random seed, so the frames of a file's earlier turns are invalid. Reading ends at the first
//! invalid frame. Corruption therefore gives an older copy, which never makes a tree look outdated.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_coordinator::rebuild::copy::{COPY_FORMAT, Change, TreeCopy};
use bellwether_journal::NewerFormat;
use bellwether_journal::disk::{Disk, DiskFile};
use tracing::{debug, warn};

pub const NAMES: [&str; 2] = ["metadata-0", "metadata-1"];

/// The space after a snapshot, if the snapshot is smaller than this: about 1,000 more queues.
const HEADROOM_BYTES_MIN: u64 = 1024 * 1024;

pub(super) struct CopyFile {
    disk: Arc<dyn Disk>,
    copy: TreeCopy,
    /// The sequence number of the current file. Its parity selects the name.
    sequence: u64,
    /// Empty until the first snapshot of this process.
    files: Vec<Arc<dyn DiskFile>>,
    /// `None` if the next save must be a snapshot.
    tail: Option<Tail>,
    is_saved: bool,
    has_failed_sync: bool,
}

/// Where the next frame goes.
struct Tail {
    seed: u32,
    at: u64,
    capacity: u64,
}

impl CopyFile {
    pub fn open(disk: Arc<dyn Disk>, is_new: bool) -> Result<CopyFile, NewerFormat> {
        let mut found = Vec::new();
        for name in NAMES {
            match read(&*disk, name) {
                Ok(bytes) => found.extend(parse(name, &bytes)?),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => warn!(name, %error, "a file of the metadata copy cannot be read"),
            }
        }
        let (sequence, copy) = found.into_iter().max_by_key(|(sequence, _)| *sequence).unzip();
        let empty = || TreeCopy { salt: rand::random(), ..TreeCopy::default() };
        Ok(CopyFile {
            disk,
            copy: copy.filter(|_| !is_new).unwrap_or_else(empty),
            sequence: sequence.unwrap_or(0),
            files: Vec::new(),
            tail: None,
            is_saved: true,
            has_failed_sync: false,
        })
    }

    pub fn copy(&self) -> &TreeCopy {
        &self.copy
    }

    /// Applies `changes` and makes the copy durable. After an error, the next call includes them.
    pub fn save(&mut self, changes: Vec<Change>) -> io::Result<()> {
        self.is_saved &= changes.is_empty();
        if self.is_saved {
            return Ok(());
        }
        let needs_snapshot = |change: &Change| match change {
            Change::Read { is_full, .. } => *is_full,
            // The first history changes the file's format.
            Change::History(_) => self.copy.history.is_none(),
            Change::Position(_) | Change::Written(..) | Change::Pinned(..) => false,
        };
        let needs_snapshot = changes.iter().any(needs_snapshot);
        let tail = self.tail.take().filter(|_| !needs_snapshot);
        let appended = tail.map(|tail| (frame(tail.seed, &encode(&changes)), tail));
        changes.into_iter().for_each(|change| self.copy.apply(change));
        if self.has_failed_sync {
            return Err(io::Error::other("a sync has failed, and is not retried before a restart"));
        }
        match appended.filter(|(frame, tail)| tail.at + frame.len() as u64 <= tail.capacity) {
            Some((frame, tail)) => {
                self.write(self.sequence, &frame, tail.at)?;
                self.tail = Some(Tail { at: tail.at + frame.len() as u64, ..tail });
            }
            None => self.write_snapshot()?,
        }
        self.is_saved = true;
        Ok(())
    }

    /// Makes an empty copy durable. After an error, the copy is as before.
    pub fn discard(&mut self) -> io::Result<()> {
        let empty = TreeCopy { salt: self.copy.salt, ..TreeCopy::default() };
        let before = std::mem::replace(&mut self.copy, empty);
        (self.tail, self.is_saved) = (None, false);
        self.save(Vec::new()).inspect_err(|_| self.copy = before)
    }

    fn write_snapshot(&mut self) -> io::Result<()> {
        if self.files.is_empty() {
            self.open_files()?;
        }
        let sequence = self.sequence + 1;
        let seed = rand::random::<u32>();
        let (format, snapshot) = self.copy.encode_in(&self.copy);
        let header = [&[format][..], &sequence.to_be_bytes(), &seed.to_be_bytes()].concat();
        let bytes = [frame(0, &header), frame(seed, &snapshot)].concat();
        let at = bytes.len() as u64;
        let wanted = at + at.max(HEADROOM_BYTES_MIN);
        for file in &self.files {
            if file.length()? < wanted
                && let Err(error) = file.allocate(wanted)
            {
                debug!(%error, "the metadata copy continues in the space that it has");
            }
        }
        self.write(sequence, &bytes, 0)?;
        self.sequence = sequence;
        self.tail = Some(Tail { seed, at, capacity: self.files[slot(sequence)].length()? });
        Ok(())
    }

    fn open_files(&mut self) -> io::Result<()> {
        let open = |name| match self.disk.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.disk.create(name),
            opened => opened,
        };
        self.files = NAMES.into_iter().map(open).collect::<io::Result<_>>()?;
        // An earlier process may not have synced the current file, and the other is overwritten next.
        let synced = match self.sequence {
            0 => self.disk.sync_dir(),
            sequence => self.files[slot(sequence)].sync(),
        };
        synced.inspect_err(|_| self.has_failed_sync = true)
    }

    fn write(&mut self, sequence: u64, bytes: &[u8], at: u64) -> io::Result<()> {
        let file = &self.files[slot(sequence)];
        file.write_at(&[IoSlice::new(bytes)], at)?;
        file.sync().inspect_err(|_| self.has_failed_sync = true)
    }
}

fn slot(sequence: u64) -> usize {
    usize::from(sequence % 2 == 1)
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("maps, lists and numbers always encode")
}

pub(super) fn frame(seed: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[..], &checksum(seed, &length, payload), payload].concat()
}

fn checksum(seed: u32, length: &[u8], payload: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, length), payload).to_be_bytes()
}

pub(super) fn read(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// The file's sequence number and copy, unless it has no intact snapshot.
fn parse(name: &str, bytes: &[u8]) -> Result<Option<(u64, TreeCopy)>, NewerFormat> {
    let mut rest = bytes;
    let parsed = match next_frame(0, &mut rest) {
        Some([format @ 1..=COPY_FORMAT, header @ ..]) => replay(*format, header, rest),
        Some([found, ..]) => {
            let found = u32::from(*found);
            let known = u32::from(COPY_FORMAT);
            return Err(NewerFormat { what: format!("the metadata copy {name}"), found, known });
        }
        Some([]) | None => None,
    };
    if parsed.is_none() && bytes.iter().take(8).any(|byte| *byte != 0) {
        warn!(name, "ignoring an incomplete or corrupt file of the metadata copy");
    }
    Ok(parsed)
}

fn replay(format: u8, header: &[u8], mut rest: &[u8]) -> Option<(u64, TreeCopy)> {
    let (sequence, seed) = header.split_first_chunk()?;
    let seed = u32::from_be_bytes(seed.try_into().ok()?);
    let snapshot = next_frame(seed, &mut rest)?;
    let mut copy = TreeCopy::decode_in::<TreeCopy>(format, snapshot, |copy| copy).ok()?;
    while let Some(payload) = next_frame(seed, &mut rest) {
        let changes: Vec<Change> = postcard::from_bytes(payload).ok()?;
        changes.into_iter().for_each(|change| copy.apply(change));
    }
    Some((u64::from_be_bytes(*sequence), copy))
}

pub(super) fn next_frame<'a>(seed: u32, bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (stored, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *bytes = rest;
    (!payload.is_empty() && checksum(seed, length, payload) == *stored).then_some(payload)
}
