//! The file system interface of the journal. It has a real implementation, and an in-memory one
//! that simulates crashes.

#[cfg(any(test, feature = "crash-disk"))]
pub mod crash;
mod real;
mod unreadable;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::sync::Arc;

use rustix::io::Errno;
use uuid::Uuid;

pub use real::RealDisk;
pub(crate) use unreadable::{is_media_error, read_skipping_bad_pages};

/// A data directory.
pub trait Disk: Send + Sync + Debug {
    /// Lists the names of all files in the directory.
    fn list_files(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, truncating any existing file of that name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing any file named `to`. Not durable before [`Disk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. Not durable before [`Disk::sync_dir`].
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Free bytes on the file system.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Returns 16 unique bytes that distinguish a recycled file from its earlier contents. Random,
    /// except on a disk that must be deterministic.
    fn nonce(&self) -> [u8; 16] {
        Uuid::new_v4().into_bytes()
    }
    /// Locks the directory for this process until the lock is dropped. Fails with `LockError::Held`
    /// if another process holds it.
    fn lock(&self) -> Result<Box<dyn Lock>, LockError>;
}

/// An exclusive lock on the data directory, released on drop.
pub trait Lock: Send + Sync + Debug {}

/// Why the data directory could not be locked.
#[derive(Debug)]
pub enum LockError {
    Held { by: String },
    Io(io::Error),
}

/// A file in the data directory. Positions are byte offsets from its start.
pub trait DiskFile: Send + Sync + Debug {
    fn length(&self) -> io::Result<u64>;
    /// Fills `into`. Reaching the end of the file first is an error.
    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<()>;
    /// Like `read_at`, into a new buffer of `length` bytes.
    fn read_new(&self, length: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_at(&mut bytes, position)?;
        Ok(bytes)
    }
    /// Like `read_at`, but bypasses the page cache where possible, and leaves no pages cached that
    /// would evict those of other readers.
    fn read_uncached(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        self.read_at(into, position)
    }
    /// Writes all parts consecutively, starting at `position`.
    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()>;
    /// Makes content and length durable (fdatasync).
    fn sync(&self) -> io::Result<()>;
    /// Truncates the file to `length`.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Extends the file to `length` and reserves its blocks.
    fn allocate(&self, length: u64) -> io::Result<()>;
}

/// Whether the file system, or the user's quota on it, has no space left.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the process or the machine has run out of file descriptors.
pub(crate) fn is_starved(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE))
}
