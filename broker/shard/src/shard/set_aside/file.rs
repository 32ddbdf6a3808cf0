//! Set-aside files in the data directory. A file holds batches of messages back to back, in the order
//! of their offsets. It gets its name only once it is complete and synced:
//!
//! ```text
//! set-aside-<queue id>-<first offset>-<messages>-<hash of the contents>.batches
//! set-aside-<queue id>-<store id>.batches      (release 0.1.4)
//! ```
//!
//! Every function blocks.

use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_journal::disk::{Disk, DiskFile};
use bellwether_log::{BATCH_BYTES_MAX, Batch, HEADER_BYTES};
use bellwether_protocol::client::SetAsideFile;
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use uuid::fmt::Hyphenated;

const PREFIX: &str = "set-aside-";
const SUFFIX: &str = ".batches";

/// The set-aside files, sorted by name and without the names of their queues.
pub fn list(disk: &dyn Disk) -> io::Result<Vec<SetAsideFile>> {
    let mut files = Vec::new();
    for name in disk.list_files()? {
        let Some((queue, messages)) = parse_name(&name) else { continue };
        let bytes = match disk.open(&name) {
            Ok(file) => file.length()?,
            // Another request has discarded it meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let mut file = SetAsideFile::new(name, queue, bytes);
        file.messages = messages;
        files.push(file);
    }
    files.sort_unstable_by(|one, other| one.file.cmp(&other.file));
    Ok(files)
}

/// The earliest epoch of a file's messages. Zero if its epochs identify nothing.
pub fn first_epoch(disk: &dyn Disk, name: &str) -> io::Result<Epoch> {
    let first = Reader::open(disk, name)?.batch_at(0)?;
    Ok(first.map_or(Epoch(0), |batch| batch.epoch()))
}

/// Deletes a set-aside file, if it exists.
pub fn discard(disk: &dyn Disk, name: &str) -> io::Result<()> {
    check_name(name)?;
    remove_if_present(disk, name)?;
    disk.sync_dir()
}

/// Reads the batches of a set-aside file.
pub struct Reader {
    file: Arc<dyn DiskFile>,
    length: u64,
}

impl Reader {
    pub fn open(disk: &dyn Disk, name: &str) -> io::Result<Reader> {
        check_name(name)?;
        let file = disk.open(name)?;
        Ok(Reader { length: file.length()?, file })
    }

    /// The batch that starts at byte `position`, or `None` at the end of the file.
    pub fn batch_at(&self, position: u64) -> io::Result<Option<Batch>> {
        if position >= self.length {
            return Ok(None);
        }
        let mut header = [0; HEADER_BYTES];
        self.file.read_at(&mut header, position)?;
        let damaged = || io::Error::other(format!("the file is damaged at byte {position}"));
        let length = Batch::length(&header).filter(|length| *length <= BATCH_BYTES_MAX);
        let mut bytes = vec![0; length.ok_or_else(damaged)?];
        self.file.read_at(&mut bytes, position)?;
        Batch::decode(&mut bytes.into()).map(Some).map_err(|_| damaged())
    }
}

/// The size and identity of a file. A repeated job arrives at the same name.
#[derive(Default)]
pub(super) struct Summary {
    pub messages: u64,
    pub bytes: u64,
    first: Option<Offset>,
    hasher: DefaultHasher,
}

impl Summary {
    pub fn add(&mut self, batch: &Batch) {
        self.messages += u64::from(batch.count());
        self.bytes += batch.bytes().len() as u64;
        self.first.get_or_insert(batch.base());
        // The header includes the batch's checksum.
        self.hasher.write(&batch.bytes()[..HEADER_BYTES]);
    }

    /// `None` for an empty file.
    pub fn file_name(&self, queue: QueueId) -> Option<String> {
        let Offset(first) = self.first?;
        let hash = self.hasher.finish();
        Some(format!("{PREFIX}{queue}-{first:016x}-{}-{hash:016x}{SUFFIX}", self.messages))
    }
}

/// Writes a file under a temporary name.
pub(super) struct Writer<'a> {
    disk: &'a dyn Disk,
    partial: String,
    file: Arc<dyn DiskFile>,
    position: u64,
}

impl<'a> Writer<'a> {
    pub fn create(disk: &'a dyn Disk, queue: QueueId) -> io::Result<Writer<'a>> {
        let partial = partial_name(queue);
        Ok(Writer { disk, file: disk.create(&partial)?, partial, position: 0 })
    }

    pub fn append(&mut self, batch: &Batch) -> io::Result<()> {
        self.file.write_at(&[IoSlice::new(batch.bytes())], self.position)?;
        self.position += batch.bytes().len() as u64;
        Ok(())
    }

    /// The caller must sync the directory.
    pub fn finish(self, name: &str) -> io::Result<()> {
        self.file.sync()?;
        self.disk.rename(&self.partial, name)
    }
}

/// Deletes what an unfinished [`Writer`] has left.
pub(super) fn remove_partial(disk: &dyn Disk, queue: QueueId) -> io::Result<()> {
    remove_if_present(disk, &partial_name(queue))
}

fn partial_name(queue: QueueId) -> String {
    format!("{PREFIX}{queue}.partial")
}

fn remove_if_present(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// The name comes from a client, which must reach no other file.
fn check_name(name: &str) -> io::Result<()> {
    let text = "the name is not that of a set-aside file; `bellwether set-aside list` shows them";
    parse_name(name).map(drop).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, text))
}

/// The queue and the number of messages.
fn parse_name(name: &str) -> Option<(QueueId, Option<u64>)> {
    let stem = name.strip_circumfix(PREFIX, SUFFIX)?;
    if !stem.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return None;
    }
    let (queue, rest) = stem.split_at_checked(Hyphenated::LENGTH)?;
    let fields: Vec<&str> = rest.strip_prefix('-')?.splitn(4, '-').collect();
    let messages = match fields[..] {
        [_first, messages, _hash] => messages.parse().ok(),
        _ => None,
    };
    Some((QueueId(queue.parse().ok()?), messages))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_set_aside_files_are_accepted() {
        let queue = QueueId(uuid::Uuid::from_u128(7));
        let summary = Summary { messages: 12, first: Some(Offset(3)), ..Summary::default() };
        assert_eq!(parse_name(&summary.file_name(queue).unwrap()), Some((queue, Some(12))));
        assert_eq!(parse_name(&format!("set-aside-{queue}-{queue}.batches")), Some((queue, None)));
        let outside = format!("set-aside-{queue}-1-/../../a.batches");
        for name in ["store.json", "set-aside-.batches", &partial_name(queue), &outside] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
