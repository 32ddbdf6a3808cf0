//! The manifest on disk: two preallocated files that are overwritten in place, so that a full disk
//! does not stop it. The *current* file holds a whole manifest, followed by changes. When it is full,
//! the other one receives the whole manifest.
//!
//! ```text
//! record: | magic: 8 | crc32c of the rest: u32 | format: u32 | sequence: u64 | kind: u32
//!         | payload length: u32 | payload (postcard) |, padded to a multiple of 512
//! ```
//!
//! A lost last record looks like a torn write, and leaves an older manifest. That is harmless unless
//! a segment has been freed since. An *anchor* in the other file therefore repeats the sequence
//! number of each record that unlists a segment.
//!
//! Releases up to 0.1.3 change the journal and ignore these files. But at their start they delete any
//! index file that has no segment, so an empty file with such a name, the *sentinel*, exists only
//! while the manifest is being maintained.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_protocol::ids::StoreId;
use serde::Serialize;
use tracing::{info, warn};

use super::{Changes, Manifest};
use crate::data_dir::mark_if_failed;
use crate::disk::{
    Disk, DiskFile, is_media_error, is_out_of_space, is_starved, read_skipping_bad_pages,
};
use crate::format::{BLOCK, array_at, u32_at};

pub const FILE_NAMES: [&str; 2] = ["manifest-0", "manifest-1"];
pub const SENTINEL_NAME: &str = "index-ffffffff";

const MAGIC: [u8; 8] = *b"BWmanfst";
const FORMAT: u32 = 1;

/// The positions of a record's fields. The checksum covers everything from the format on.
const CRC_AT: usize = 8;
const FORMAT_AT: usize = 12;
const SEQUENCE_AT: usize = 16;
const KIND_AT: usize = 24;
const LENGTH_AT: usize = 28;
const HEAD_BYTES: usize = 32;

/// A record with this sequence number or a higher one is invalid, so that counting on from a valid
/// one cannot overflow.
const SEQUENCE_LIMIT: u64 = u64::MAX / 2;

/// The kinds of records.
const WHOLE: u32 = 1;
const CHANGES: u32 = 2;
const ANCHOR: u32 = 3;

/// The smallest file is this share of a segment, and at least one page.
const SEGMENT_SHARE: u64 = 256;
const FILE_BYTES_MIN: u64 = 4096;

/// The most that is read of a file. It holds the manifest of over a million logs.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// What a start finds of the manifest.
#[derive(Debug, Default)]
pub struct StoredManifest {
    pub manifest: Option<Manifest>,
    /// The manifest was maintained until the broker stopped. Otherwise it describes some earlier
    /// moment, and its segments may have been freed since.
    pub is_maintained: bool,
    /// What is wrong with the files.
    pub damage: Option<String>,
    /// The index of the current file, and the highest sequence number in either.
    current: usize,
    sequence: u64,
}

/// A record with a valid checksum.
struct Record<'a> {
    format: u32,
    sequence: u64,
    kind: u32,
    payload: &'a [u8],
}

impl StoredManifest {
    /// Reads the manifest. One of a newer format, or of a store other than `stores`, counts as absent.
    pub fn load(disk: &dyn Disk, stores: &[StoreId]) -> io::Result<StoredManifest> {
        let names = disk.list_files()?;
        let exists = |name: &str| names.iter().any(|one| one == name);
        let mut stored = StoredManifest::default();
        // The sequence number of the last record that is part of `stored.manifest`.
        let mut newest = 0;
        let mut is_newer_format = false;
        for (index, name) in FILE_NAMES.into_iter().enumerate() {
            if !exists(name) {
                stored.damage = Some(format!("{name} is missing"));
                continue;
            }
            let (bytes, is_readable) = read_file(disk, name)?;
            if !is_readable {
                stored.damage = Some(format!("the disk cannot read all of {name}"));
            }
            let starts = (0..bytes.len()).step_by(BLOCK as usize);
            for record in starts.filter_map(|at| Record::decode(&bytes[at..])) {
                stored.sequence = stored.sequence.max(record.sequence);
                is_newer_format |= record.format > FORMAT;
            }
            if let Some((sequence, manifest)) = replay(&bytes)
                && sequence > newest
            {
                newest = sequence;
                stored.current = index;
                stored.manifest = Some(manifest);
            }
        }
        let is_whole = stored.manifest.is_some() && newest == stored.sequence;
        if !is_whole {
            stored.damage.get_or_insert_with(|| "its newest record is unreadable".to_owned());
        }
        let is_foreign = stored.manifest.as_ref().is_some_and(|it| !stores.contains(&it.store()));
        if is_foreign || (is_newer_format && !is_whole) {
            stored.manifest = None;
            stored.damage = None;
        }
        if !exists(SENTINEL_NAME) {
            stored.damage = None;
        }
        stored.is_maintained = exists(SENTINEL_NAME) && stored.damage.is_none();
        Ok(stored)
    }
}

/// Reads a file from the disk itself, and makes it durable before the other one is overwritten. The
/// flag is `false` if parts are unreadable.
fn read_file(disk: &dyn Disk, name: &str) -> io::Result<(Vec<u8>, bool)> {
    let file = disk.open(name)?;
    mark_if_failed(disk, file.sync())?;
    let mut bytes = vec![0; file.length()?.min(FILE_BYTES_MAX) as usize];
    match read_skipping_bad_pages(&mut bytes, 0, |into, at| file.read_uncached(into, at)) {
        Ok(unreadable) => Ok((bytes, unreadable.is_empty())),
        Err(error) if is_media_error(&error) => Ok((Vec::new(), false)),
        Err(error) => Err(error),
    }
}

/// The manifest that a file holds, and the sequence number of its last record.
fn replay(bytes: &[u8]) -> Option<(u64, Manifest)> {
    let whole = Record::decode(bytes).filter(|record| record.is(WHOLE))?;
    let mut manifest: Manifest = postcard::from_bytes(whole.payload).ok()?;
    let mut sequence = whole.sequence;
    let mut position = whole.length();
    while let Some(record) = bytes.get(position..).and_then(Record::decode)
        && record.is(CHANGES)
        && record.sequence == sequence + 1
        && let Ok(changes) = postcard::from_bytes(record.payload)
    {
        manifest.apply(&changes);
        sequence = record.sequence;
        position += record.length();
    }
    Some((sequence, manifest))
}

impl Record<'_> {
    fn encode(sequence: u64, kind: u32, content: &impl Serialize) -> Vec<u8> {
        let payload = postcard::to_vec(content).expect("numbers and maps always encode");
        let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&FORMAT.to_be_bytes());
        bytes.extend_from_slice(&sequence.to_be_bytes());
        bytes.extend_from_slice(&kind.to_be_bytes());
        bytes.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&payload);
        let crc = crc32c::crc32c(&bytes[FORMAT_AT..]);
        bytes[CRC_AT..FORMAT_AT].copy_from_slice(&crc.to_be_bytes());
        bytes.resize(bytes.len().next_multiple_of(BLOCK as usize), 0);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Record<'_>> {
        if bytes.len() < HEAD_BYTES || bytes[..CRC_AT] != MAGIC {
            return None;
        }
        let end = HEAD_BYTES + u32_at(bytes, LENGTH_AT) as usize;
        let checked = bytes.get(FORMAT_AT..end)?;
        let sequence = u64::from_be_bytes(array_at(bytes, SEQUENCE_AT));
        if u32_at(bytes, CRC_AT) != crc32c::crc32c(checked) || sequence >= SEQUENCE_LIMIT {
            return None;
        }
        Some(Record {
            format: u32_at(bytes, FORMAT_AT),
            sequence,
            kind: u32_at(bytes, KIND_AT),
            payload: &bytes[HEAD_BYTES..end],
        })
    }

    fn is(&self, kind: u32) -> bool {
        self.format == FORMAT && self.kind == kind
    }

    fn length(&self) -> usize {
        (HEAD_BYTES + self.payload.len()).next_multiple_of(BLOCK as usize)
    }
}

/// Keeps a manifest on disk up to date.
pub struct ManifestFiles {
    disk: Arc<dyn Disk>,
    manifest: Manifest,
    /// `None` before the first write, and while the manifest cannot be maintained.
    files: Option<[Arc<dyn DiskFile>; 2]>,
    /// The files are created again, in other blocks, before the next write.
    are_damaged: bool,
    is_suspended: bool,
    current: usize,
    sequence: u64,
    /// Where the next record goes in the current file.
    position: u64,
    bytes_min: u64,
}

/// Why the manifest was not written.
enum WriteError {
    /// The journal can go on without it.
    Unwritable(io::Error),
    Fatal(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        if is_out_of_space(&error) || is_starved(&error) || is_media_error(&error) {
            WriteError::Unwritable(error)
        } else {
            WriteError::Fatal(error)
        }
    }
}

impl ManifestFiles {
    /// The first [`ManifestFiles::write`] replaces `stored` with a new manifest.
    pub fn new(
        disk: Arc<dyn Disk>,
        store: StoreId,
        stored: &StoredManifest,
        segment_bytes: u64,
    ) -> ManifestFiles {
        ManifestFiles {
            disk,
            manifest: Manifest::new(store),
            files: None,
            are_damaged: stored.damage.is_some(),
            is_suspended: false,
            current: stored.current,
            sequence: stored.sequence,
            position: 0,
            bytes_min: (segment_bytes / SEGMENT_SHARE).max(FILE_BYTES_MIN),
        }
    }

    /// Makes the changes durable. If the files cannot be written, it durably marks the manifest as
    /// not maintained, and the next call tries again.
    pub fn write(&mut self, changes: &Changes) -> io::Result<()> {
        self.manifest.apply(changes);
        match self.try_write(changes) {
            Ok(()) => Ok(()),
            Err(WriteError::Fatal(error)) => Err(error),
            Err(WriteError::Unwritable(error)) => {
                if !self.is_suspended {
                    self.is_suspended = true;
                    warn!(
                        %error,
                        "the journal's manifest cannot be written; retrying. Until then, a restart \
                         may not notice a lost file"
                    );
                }
                self.are_damaged |= is_media_error(&error);
                self.files = None;
                self.remove_sentinel()
            }
        }
    }

    fn try_write(&mut self, changes: &Changes) -> Result<(), WriteError> {
        let Some(files) = self.files.clone() else { return self.start() };
        let record = Record::encode(self.sequence + 1, CHANGES, changes);
        let file = &*files[self.current];
        if self.position + record.len() as u64 > file.length()? {
            return self.write_whole(&files);
        }
        self.sequence += 1;
        self.write_durably(file, &record, self.position)?;
        self.position += record.len() as u64;
        let unlists_segment = changes.unlisted_segments().next().is_some();
        if unlists_segment {
            self.write_anchor(&files)?;
        }
        Ok(())
    }

    /// Opens or creates the files, and writes the whole manifest and then the sentinel.
    fn start(&mut self) -> Result<(), WriteError> {
        if self.are_damaged {
            self.remove_sentinel().map_err(WriteError::Fatal)?;
        }
        let names = self.disk.list_files()?;
        let exists = |name: &str| names.iter().any(|one| one == name);
        let open = |name| {
            let is_reusable = exists(name) && !self.are_damaged;
            if is_reusable { self.disk.open(name) } else { self.disk.create(name) }
        };
        let files = [open(FILE_NAMES[0])?, open(FILE_NAMES[1])?];
        self.write_whole(&files)?;
        if !exists(SENTINEL_NAME) {
            self.sync_dir().map_err(WriteError::Fatal)?;
            self.disk.create(SENTINEL_NAME)?;
            self.sync_dir().map_err(WriteError::Fatal)?;
        }
        if self.is_suspended {
            self.is_suspended = false;
            info!("the journal's manifest is written again");
        }
        self.files = Some(files);
        self.are_damaged = false;
        Ok(())
    }

    fn write_whole(&mut self, files: &[Arc<dyn DiskFile>; 2]) -> Result<(), WriteError> {
        self.sequence += 1;
        let record = Record::encode(self.sequence, WHOLE, &self.manifest);
        // The space for changes keeps the cost of this write proportional to them.
        let wanted = (2 * record.len() as u64).next_power_of_two().max(self.bytes_min);
        for file in files {
            if file.length()? < wanted {
                match file.allocate(wanted) {
                    // The record may still fit.
                    Err(error) if is_out_of_space(&error) => {}
                    allocated => allocated?,
                }
            }
        }
        let other = 1 - self.current;
        self.write_durably(&*files[other], &record, 0)?;
        self.current = other;
        self.position = record.len() as u64;
        self.write_anchor(files)
    }

    /// Also overwrites the outdated manifest in the other file.
    fn write_anchor(&self, files: &[Arc<dyn DiskFile>; 2]) -> Result<(), WriteError> {
        let anchor = Record::encode(self.sequence, ANCHOR, &());
        self.write_durably(&*files[1 - self.current], &anchor, 0)
    }

    fn write_durably(&self, file: &dyn DiskFile, bytes: &[u8], at: u64) -> Result<(), WriteError> {
        file.write_at(&[IoSlice::new(bytes)], at)?;
        mark_if_failed(&*self.disk, file.sync()).map_err(WriteError::Fatal)
    }

    fn remove_sentinel(&self) -> io::Result<()> {
        match self.disk.remove(SENTINEL_NAME) {
            Ok(()) => self.sync_dir(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self) -> io::Result<()> {
        mark_if_failed(&*self.disk, self.disk.sync_dir())
    }
}
