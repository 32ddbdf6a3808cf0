//! Data backup writer. It writes to a `.part` file and creates the final name only after syncing,
//! so a file with that name is always complete.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{BufWriter, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bellwether_client::{ErrorCode, QueryError, QueueName};
use bellwether_management::operations::text::hex;
use bellwether_protocol::saved::SavedPage;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::format::{
    Begin, End, Entry, FORMAT_WITH_KEYS, FORMAT_WITH_STATE, FRAME_TARGET_BYTES, MAGIC, QueueBegin,
    QueueEnd,
};
use super::unreadable::is_silence;
use crate::Failure;

/// An unfinished backup file.
pub struct BackupWriter {
    file: BufWriter<File>,
    path: PathBuf,
    part: PathBuf,
    /// The position in the file at which the unfinished queue begins.
    queue_start: Option<u64>,
    queue: QueueEnd,
    sha256: Sha256,
    end: End,
    /// Raised by the first page of keys.
    format: u32,
    renamed: bool,
}

impl BackupWriter {
    /// Starts a backup that will be named `path`. Fails if `path` exists.
    pub fn begin(path: &Path, begin: Begin) -> Result<BackupWriter, Failure> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        if path.exists() {
            return Err(already_exists(path));
        }
        // Messages may be sensitive, so only the owner can read the file. A leftover from an
        // earlier run is overwritten.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&part).map_err(|error| failed(&part, &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("{} is being written by another backup", part.display());
                return Err(Failure::Usage(text));
            }
            Err(TryLockError::Error(error)) => return Err(failed(&part, &error)),
        }
        file.set_len(0).map_err(|error| failed(&part, &error))?;
        let mut written = BackupWriter {
            file: BufWriter::with_capacity(FRAME_TARGET_BYTES, file),
            path: path.to_owned(),
            part,
            queue_start: None,
            queue: QueueEnd::default(),
            sha256: Sha256::new(),
            end: End::default(),
            format: FORMAT_WITH_STATE,
            renamed: false,
        };
        written.put(&MAGIC)?;
        written.put(&FORMAT_WITH_STATE.to_be_bytes())?;
        written.entry(&Entry::Begin(begin))?;
        Ok(written)
    }

    pub fn queue(&mut self, queue: QueueBegin) -> Result<(), Failure> {
        let position = self.file.stream_position().map_err(|error| failed(&self.part, &error))?;
        self.queue_start = Some(position);
        self.entry(&Entry::Queue(queue))
    }

    pub fn page(&mut self, page: &SavedPage) -> Result<(), Failure> {
        let payload = page.encode();
        self.queue.add(page);
        self.sha256.update(&payload);
        self.entry(&Entry::Saved(SavedPage::default(), payload))
    }

    pub fn keys(&mut self, page: Bytes) -> Result<(), Failure> {
        self.format = self.format.max(FORMAT_WITH_KEYS);
        self.sha256.update(&page);
        self.entry(&Entry::Keys(page))
    }

    /// Writes a frame of messages and makes the file one of `format`, for tests of the reader.
    #[cfg(test)]
    pub fn stateless_messages(&mut self, format: u32, messages: &[super::format::BackupMessage]) {
        let mut payload = bytes::BytesMut::new();
        for message in messages {
            message.encode(&mut payload);
            self.queue.messages += 1;
            self.queue.bytes += message.size();
        }
        self.format = format;
        self.sha256.update(&payload);
        self.entry(&Entry::Messages(Vec::new(), payload.freeze())).unwrap();
    }

    /// Writes the current queue's trailer and returns its totals.
    pub fn end_queue(&mut self) -> Result<QueueEnd, Failure> {
        let sha256 = hex(&self.sha256.finalize_reset());
        let queue = QueueEnd { sha256, ..std::mem::take(&mut self.queue) };
        self.queue_start = None;
        self.end.queues += 1;
        self.end.messages += queue.messages;
        self.entry(&Entry::QueueEnd(queue.clone()))?;
        Ok(queue)
    }

    /// Ends the turn of a queue that could not be read, and removes what was written of it. Fails
    /// unless the backup can go on without that queue.
    pub fn leave_out(&mut self, name: &QueueName, error: &QueryError) -> Result<Turn, Failure> {
        let turn = match error {
            QueryError::NoSuchQueue { .. } => Turn::Deleted,
            QueryError::QueueStopped { .. } => Turn::Stopped,
            QueryError::Refused { code: ErrorCode::Changed, message } => {
                Turn::CutLost(message.clone())
            }
            _ if is_silence(error) => Turn::Silent,
            _ => return Err(Failure::NotDone(format!("queue {name}: {error}"))),
        };
        if let Some(start) = self.queue_start.take() {
            self.queue = QueueEnd::default();
            self.sha256 = Sha256::new();
            self.file.seek(SeekFrom::Start(start)).map_err(|error| failed(&self.part, &error))?;
            self.file.get_ref().set_len(start).map_err(|error| failed(&self.part, &error))?;
        }
        Ok(turn)
    }

    /// Writes the trailer, syncs the file and gives it its final name. Never overwrites an existing
    /// file.
    pub fn finish(mut self) -> Result<End, Failure> {
        self.entry(&Entry::End(self.end.clone()))?;
        let synced = self.file.flush().and_then(|()| {
            // The format is known only now.
            let file = self.file.get_ref();
            file.write_all_at(&self.format.to_be_bytes(), MAGIC.len() as u64)?;
            file.sync_all()
        });
        synced.map_err(|error| failed(&self.part, &error))?;
        match std::fs::hard_link(&self.part, &self.path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                return Err(already_exists(&self.path));
            }
            // The file system does not support hard links: fall back to a rename.
            Err(_) if self.path.exists() => return Err(already_exists(&self.path)),
            Err(_) => {
                std::fs::rename(&self.part, &self.path)
                    .map_err(|error| failed(&self.path, &error))?;
                self.renamed = true;
            }
        }
        sync_parent_dir(&self.path)?;
        Ok(self.end.clone())
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), Failure> {
        let frame = entry.to_frame().map_err(Failure::not_done)?;
        self.put(&frame)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| failed(&self.part, &error))
    }
}

/// Removes the `.part` name. A finished backup remains under its final name.
impl Drop for BackupWriter {
    fn drop(&mut self) {
        if !self.renamed
            && let Err(error) = std::fs::remove_file(&self.part)
        {
            eprintln!("warning: could not remove {}: {error}", self.part.display());
        }
    }
}

/// Syncs the parent directory of `path`. Until then, a power loss can undo the creation or rename
/// of the file.
pub fn sync_parent_dir(path: &Path) -> Result<(), Failure> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| failed(dir, &error))
}

pub fn already_exists(path: &Path) -> Failure {
    Failure::Usage(format!("{} already exists; choose another name", path.display()))
}

fn failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::NotDone(format!("{}: {error}", path.display()))
}

/// What became of a queue when its turn came.
pub enum Turn {
    Saved(QueueEnd),
    Deleted,
    /// No replica can serve the queue without an operator.
    Stopped,
    /// No leader answered within the timeout.
    Silent,
    /// The leader no longer has the queue's part of the cut, for this reason.
    CutLost(String),
}
