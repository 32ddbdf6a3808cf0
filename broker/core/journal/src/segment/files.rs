//! The open files of sealed segments. They are opened on demand and share a fixed number of file
//! descriptors, so that a large journal leaves the others to connections.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, RwLock};
use rustix::io::Errno;

use crate::disk::{Disk, DiskFile, is_starved};

/// The most sealed segments and index files that are open at once. Further reads wait.
pub const OPEN_FILES_MAX: usize = 16;

#[derive(Debug)]
pub struct FilePool {
    disk: Arc<dyn Disk>,
    /// Least recently used first. A file is in use while it has other references. One without a
    /// name is closed after its use.
    open: Mutex<VecDeque<PooledFile>>,
    returned: Condvar,
}

type PooledFile = (Option<String>, Arc<dyn DiskFile>);

impl FilePool {
    pub fn new(disk: Arc<dyn Disk>) -> FilePool {
        FilePool { disk, open: Mutex::default(), returned: Condvar::new() }
    }

    /// Runs `action` on a file, which must not use the pool itself.
    pub fn with<T>(
        &self,
        name: &str,
        stays_open: bool,
        action: impl FnOnce(&Arc<dyn DiskFile>) -> io::Result<T>,
    ) -> io::Result<T> {
        let result = action(&self.borrow(name, stays_open)?);
        self.open.lock().retain(|one| one.0.is_some() || !is_idle(one));
        self.returned.notify_all();
        result
    }

    fn borrow(&self, name: &str, stays_open: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut open = self.open.lock();
        let file = loop {
            let known = open.iter().position(|(known, _)| known.as_deref() == Some(name));
            if let Some((_, file)) = known.and_then(|at| open.remove(at)) {
                break file;
            }
            if open.len() < OPEN_FILES_MAX {
                match self.disk.open(name) {
                    // Closing a file frees a descriptor.
                    Err(error) if is_starved(&error) && !open.is_empty() => {}
                    opened => break opened?,
                }
            }
            match open.iter().position(is_idle) {
                Some(at) => drop(open.remove(at)),
                None => self.returned.wait(&mut open),
            }
        };
        open.push_back((stays_open.then(|| name.to_owned()), Arc::clone(&file)));
        Ok(file)
    }

    /// Opens a file and takes it out of the pool.
    fn take(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.borrow(name, true)?;
        self.open.lock().retain(|(known, _)| known.as_deref() != Some(name));
        self.returned.notify_all();
        Ok(file)
    }

    /// Adds an open file if the pool has space, and closes it otherwise.
    fn offer(&self, name: &str, file: Arc<dyn DiskFile>) {
        let mut open = self.open.lock();
        if open.len() < OPEN_FILES_MAX {
            open.push_front((Some(name.to_owned()), file));
        }
    }
}

fn is_idle((_, file): &PooledFile) -> bool {
    Arc::strong_count(file) == 1
}

/// A segment's file, which need not be open.
#[derive(Debug)]
pub struct SegmentFile {
    name: String,
    pool: Arc<FilePool>,
    handle: RwLock<Handle>,
}

#[derive(Debug)]
enum Handle {
    Pooled,
    /// The file has a descriptor of its own. Only the descriptor that wrote is sure to report a
    /// failed sync (guarantee G1), and only an open file can be read after its removal.
    Pinned(Arc<dyn DiskFile>),
    /// The file was freed when it could not be opened.
    Lost,
}

impl SegmentFile {
    pub fn new(
        name: String,
        pool: Arc<FilePool>,
        pinned: Option<Arc<dyn DiskFile>>,
    ) -> SegmentFile {
        SegmentFile {
            name,
            pool,
            handle: RwLock::new(pinned.map_or(Handle::Pooled, Handle::Pinned)),
        }
    }

    /// Keeps the file open until [`SegmentFile::unpin`].
    pub fn pin(&self) -> io::Result<()> {
        let mut handle = self.handle.write();
        self.pin_locked(&mut handle)
    }

    /// Pins the file before it loses its name. If that fails, pending reads are told to retry.
    pub fn detach(&self) -> io::Result<()> {
        let mut handle = self.handle.write();
        self.pin_locked(&mut handle).inspect_err(|_| *handle = Handle::Lost)
    }

    pub fn unpin(&self) {
        let mut handle = self.handle.write();
        if let Handle::Pinned(file) = std::mem::replace(&mut *handle, Handle::Pooled) {
            self.pool.offer(&self.name, file);
        }
    }

    fn pin_locked(&self, handle: &mut Handle) -> io::Result<()> {
        if let Handle::Pooled = handle {
            *handle = Handle::Pinned(self.pool.take(&self.name)?);
        }
        Ok(())
    }

    fn with<T>(&self, action: impl FnOnce(&Arc<dyn DiskFile>) -> io::Result<T>) -> io::Result<T> {
        match &*self.handle.read() {
            Handle::Pooled => self.pool.with(&self.name, true, action),
            Handle::Pinned(file) => action(file),
            Handle::Lost => Err(Errno::MFILE.into()),
        }
    }
}

impl DiskFile for SegmentFile {
    fn length(&self) -> io::Result<u64> {
        self.with(|file| file.length())
    }

    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        self.with(|file| file.read_at(into, position))
    }

    fn read_new(&self, length: usize, position: u64) -> io::Result<Vec<u8>> {
        self.with(|file| file.read_new(length, position))
    }

    fn read_uncached(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        self.with(|file| file.read_uncached(into, position))
    }

    fn write_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.with(|file| file.write_at(parts, position))
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|file| file.sync())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.with(|file| file.truncate(length))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.with(|file| file.allocate(length))
    }
}
