//! One file of the standalone store. It is intact as a whole or not at all.
//!
//! ```text
//! file:   | header, padded to 4 KiB | body | unused |
//! header: | format: u8 | sequence: u64 | body: extent | body before the last append: extent | CRC-32C |
//! extent: | length: u64 | CRC-32C: u32 |
//! ```
//!
//! Integers are big-endian. The body is a series of postcard lists of edits, of which the first is
//! a snapshot. An empty body marks a file that is being rewritten.

use std::io::{self, IoSlice};

use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::embedded::Documents;
use bellwether_journal::disk::{Disk, DiskFile};
use bytes::{Buf as _, BufMut as _, Bytes};

pub(super) const FORMAT: u8 = 1;
pub(super) const HEADER_BYTES: usize = 37;
pub(super) const BODY_AT: u64 = 4096;

type StoredEdit<'a> = (&'a str, Option<(i32, &'a [u8])>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub sequence: u64,
    body: Extent,
    previous: Extent,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Extent {
    length: u64,
    checksum: u32,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Flaw {
    #[error("its last write is incomplete")]
    Interrupted,
    #[error("the checksum of its {0} is wrong")]
    Checksum(&'static str),
    #[error("it has format {0}")]
    Newer(u8),
    #[error(transparent)]
    Unreadable(#[from] io::Error),
}

impl Header {
    pub fn of_snapshot(sequence: u64, snapshot: &[u8]) -> Header {
        let body = Extent::default().extended(snapshot);
        Header { sequence, body, previous: body }
    }

    pub fn after_append(self, edits: &[u8]) -> Header {
        Header { sequence: self.sequence + 1, body: self.body.extended(edits), previous: self.body }
    }

    /// The position in the file at which the body ends.
    pub fn end(self) -> u64 {
        BODY_AT + self.body.length
    }

    /// Writes the header and syncs the file.
    pub fn commit(self, file: &dyn DiskFile) -> io::Result<()> {
        let mut bytes = vec![FORMAT];
        bytes.put_u64(self.sequence);
        for extent in [self.body, self.previous] {
            bytes.put_u64(extent.length);
            bytes.put_u32(extent.checksum);
        }
        bytes.put_u32(crc32c::crc32c(&bytes));
        file.write_at(&[IoSlice::new(&bytes)], 0)?;
        file.sync()
    }

    fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Header, Flaw> {
        let (mut fields, mut checksum) = bytes.split_at(HEADER_BYTES - 4);
        if crc32c::crc32c(fields) != checksum.get_u32() {
            return Err(Flaw::Checksum("header"));
        }
        let (format, sequence) = (fields.get_u8(), fields.get_u64());
        if format != FORMAT {
            return Err(Flaw::Newer(format));
        }
        let mut extent = || Extent { length: fields.get_u64(), checksum: fields.get_u32() };
        Ok(Header { sequence, body: extent(), previous: extent() })
    }
}

impl Extent {
    fn extended(self, bytes: &[u8]) -> Extent {
        let checksum = crc32c::crc32c_append(self.checksum, bytes);
        Extent { length: self.length + bytes.len() as u64, checksum }
    }

    fn matches(self, body: &[u8]) -> bool {
        body.get(..self.length as usize).is_some_and(|it| crc32c::crc32c(it) == self.checksum)
    }
}

/// Reads a file's header and body. It bypasses the page cache, which after a failed sync may hold
/// data that the disk lacks.
pub(super) fn read(disk: &dyn Disk, name: &str) -> Result<(Header, Vec<u8>), Flaw> {
    let (file, mut first) = (disk.open(name)?, [0; BODY_AT as usize]);
    file.read_uncached(&mut first, 0)?;
    let header = Header::parse(first.first_chunk().expect("the header is shorter than its page"))?;
    if header.body.length == 0 {
        return Err(Flaw::Interrupted);
    }
    // The kernel evicts only whole pages.
    let pages = header.body.length.div_ceil(BODY_AT).saturating_mul(BODY_AT);
    let mut body = vec![0; pages.min(file.length()?.saturating_sub(BODY_AT)) as usize];
    file.read_uncached(&mut body, BODY_AT)?;
    body.truncate(header.body.length as usize);
    match header.body.matches(&body) {
        true => Ok((header, body)),
        false if header.previous.matches(&body) => Err(Flaw::Interrupted),
        false => Err(Flaw::Checksum("contents")),
    }
}

pub(super) fn encode<'a>(
    edits: impl Iterator<Item = (&'a Path, Option<&'a (Version, Bytes)>)>,
) -> Vec<u8> {
    let edits: Vec<StoredEdit<'_>> = edits
        .map(|(path, state)| (&*path.0, state.map(|(version, bytes)| (version.0, &bytes[..]))))
        .collect();
    postcard::to_vec(&edits).expect("lists and numbers always encode")
}

pub(super) fn replay(mut body: &[u8]) -> io::Result<Documents> {
    let mut documents = Documents::new();
    while !body.is_empty() {
        let edits: Vec<StoredEdit<'_>>;
        (edits, body) = postcard::take_from_bytes(body).map_err(io::Error::other)?;
        for (path, state) in edits {
            let path = Path(path.to_owned());
            match state {
                Some((version, bytes)) => {
                    documents.insert(path, (Version(version), Bytes::copy_from_slice(bytes)))
                }
                None => documents.remove(&path),
            };
        }
    }
    Ok(documents)
}
