//! The `Disk` implementation for the real file system.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::buffer::spare_capacity;
use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::Errno;

use super::{Disk, DiskFile, Lock, LockError, is_out_of_space};

/// Maximum buffers in one pwritev on Linux and macOS (IOV_MAX).
const PARTS_MAX: usize = 1024;

/// The errors of a file system that lacks a call. The first two differ only on macOS.
const UNSUPPORTED: [Errno; 3] = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS];

/// The directory holds messages, so only the broker's user may read or list its files.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// A directory on the real file system.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    /// Kept open to fsync the directory.
    dir_handle: File,
}

impl RealDisk {
    /// Opens the directory, creating it if missing.
    ///
    /// # Errors
    /// Any file system error.
    pub fn new(dir: &Path) -> io::Result<RealDisk> {
        std::fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
        // An empty directory is new, whoever created it: an operator, or a start that was cut short.
        if std::fs::read_dir(dir)?.next().is_none() {
            sync_ancestors(dir, |ancestor| File::open(ancestor)?.sync_all())?;
        }
        warn_if_world_accessible(dir)?;
        Ok(RealDisk { dir: dir.to_owned(), dir_handle: File::open(dir)? })
    }

    fn open_with(&self, name: &str, options: &mut OpenOptions) -> io::Result<Arc<dyn DiskFile>> {
        let file = options.read(true).write(true).mode(FILE_MODE).open(self.dir.join(name))?;
        Ok(Arc::new(RealFile { file }))
    }
}

impl Disk for RealDisk {
    fn list_files(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            // The journal never creates a name that is not UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_with(name, OpenOptions::new().create(true).truncate(true))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_with(name, &mut OpenOptions::new())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        // The standard library calls fsync on Linux and F_FULLFSYNC on macOS.
        self.dir_handle.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let about = rustix::fs::fstatvfs(&self.dir_handle)?;
        Ok(about.f_bavail.saturating_mul(about.f_frsize))
    }

    fn lock(&self) -> Result<Box<dyn Lock>, LockError> {
        let path = self.dir.join("lock");
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)
            .map_err(LockError::Io)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Err(LockError::Held { by: holder(&mut file) }),
            Err(error) => return Err(LockError::Io(error.into())),
        }
        file.set_len(0).map_err(LockError::Io)?;
        match writeln!(file, "process {}", std::process::id()) {
            // The text only improves an error message, and a broker must start on a full disk.
            Err(error) if is_out_of_space(&error) => {
                tracing::debug!(%error, "the lock file does not name this process");
            }
            written => written.map_err(LockError::Io)?,
        }
        Ok(Box::new(HeldLock { _file: file }))
    }
}

/// Makes the path to a new directory durable. Without it, a power failure could lose the directory
/// with every confirmed message in it (G1). Any ancestor on the same file system may be new too.
fn sync_ancestors(dir: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let dir = dir.canonicalize()?;
    let device = dir.metadata()?.dev();
    for ancestor in dir.ancestors().skip(1) {
        if ancestor.metadata()?.dev() != device {
            break;
        }
        match sync(ancestor) {
            // The broker can read every directory that it created.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            synced => synced?,
        }
    }
    Ok(())
}

/// Warns if other users can access the directory. The mode of an existing directory is left alone,
/// because it may be intentional.
fn warn_if_world_accessible(dir: &Path) -> io::Result<()> {
    let mode = std::fs::metadata(dir)?.permissions().mode();
    if mode & 0o007 != 0 {
        let (mode, directory) = (format!("{:03o}", mode & 0o777), dir.display());
        tracing::warn!(
            %directory, mode,
            "the data directory holds messages and is accessible to other users of this machine: \
             chmod 700 it"
        );
    }
    Ok(())
}

/// Reads the holder's description from the lock file.
fn holder(file: &mut File) -> String {
    let mut text = String::new();
    match file.read_to_string(&mut text) {
        Ok(_) if !text.trim().is_empty() => text.trim().to_owned(),
        Ok(_) | Err(_) => "another process".to_owned(),
    }
}

/// The lock is released when the file closes, even if the process is killed.
#[derive(Debug)]
struct HeldLock {
    _file: File,
}

impl Lock for HeldLock {}

#[derive(Debug)]
struct RealFile {
    file: File,
}

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        self.file.read_exact_at(into, position)
    }

    /// The buffer is not zeroed first. The allocator zeroes a large one by giving its pages back,
    /// and the read would then fault each of them in again.
    fn read_new(&self, length: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = position + bytes.len() as u64;
            match rustix::io::pread(&self.file, spare_capacity(&mut bytes), at) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// macOS cannot evict a range from the page cache, so a scrub may read cached data there.
    #[cfg(not(target_os = "linux"))]
    fn read_uncached(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        self.read_at(into, position)
    }

    #[cfg(target_os = "linux")]
    fn read_uncached(&self, into: &mut [u8], position: u64) -> io::Result<()> {
        use rustix::fs::Advice;

        let length = std::num::NonZeroU64::new(into.len() as u64);
        let forget = || rustix::fs::fadvise(&self.file, position, length, Advice::DontNeed);
        // This is only advice. If the file system rejects it, read through the page cache.
        let takes_advice = forget().is_ok();
        self.file.read_exact_at(into, position)?;
        if takes_advice {
            forget()?;
        }
        Ok(())
    }

    fn write_at(&self, parts: &[IoSlice<'_>], mut position: u64) -> io::Result<()> {
        for chunk in parts.chunks(PARTS_MAX) {
            let mut left: Vec<IoSlice<'_>> = chunk.to_vec();
            let mut left = left.as_mut_slice();
            // Skip leading empty parts: a call with only empty parts writes 0 bytes, which counts
            // as an error.
            IoSlice::advance_slices(&mut left, 0);
            while !left.is_empty() {
                match rustix::io::pwritev(&self.file, left, position) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        position += written as u64;
                        IoSlice::advance_slices(&mut left, written);
                    }
                    Err(Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// On macOS, fsync leaves the data in the drive's cache. Only F_FULLFSYNC flushes it (G1).
    #[cfg(target_vendor = "apple")]
    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::fcntl_fullfsync(&self.file)?)
    }

    #[cfg(not(target_vendor = "apple"))]
    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        Ok(rustix::fs::ftruncate(&self.file, length)?)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, length) {
            Ok(()) => Ok(()),
            // Some file systems lack fallocate. There a full disk shows up at the write, and is
            // fatal.
            Err(error) if UNSUPPORTED.contains(&error) => self.truncate(length),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_files_and_directories_are_private_to_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("made/on/demand");
        let disk = RealDisk::new(&directory).unwrap();
        disk.create("file").unwrap();
        let _lock = disk.lock().unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&directory), mode(&dir.path().join("made"))), (0o700, 0o700));
        for file in ["file", "lock"] {
            assert_eq!(mode(&directory.join(file)), 0o600, "{file}");
        }
    }

    #[test]
    fn a_read_into_a_new_buffer_returns_exactly_the_range_or_fails() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::new(dir.path()).unwrap().create("file").unwrap();
        file.write_at(&[IoSlice::new(b"0123456789")], 0).unwrap();
        assert_eq!(file.read_new(3, 2).unwrap(), b"234");
        assert_eq!(file.read_new(0, 20).unwrap(), b"");
        assert_eq!(file.read_new(3, 8).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn every_new_level_above_a_data_directory_is_synced_and_a_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let directory = top.join("a/b/data");
        RealDisk::new(&directory).unwrap();
        let mut synced = Vec::new();
        let record = |ancestor: &Path| {
            synced.push(ancestor.to_owned());
            Ok(())
        };
        sync_ancestors(&directory, record).unwrap();
        assert_eq!(synced[..3], [top.join("a/b"), top.join("a"), top]);
        assert!(sync_ancestors(&directory, |_| Err(Errno::IO.into())).is_err());
        assert!(sync_ancestors(&directory, |_| Err(Errno::ACCESS.into())).is_ok());
    }

    #[test]
    fn any_number_of_parts_of_any_length_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(dir.path()).unwrap();
        for parts in [0, 1, 2, PARTS_MAX - 1, PARTS_MAX, PARTS_MAX + 1, 3 * PARTS_MAX] {
            let file = disk.create("file").unwrap();
            let mut slices: Vec<IoSlice<'_>> = (0..parts).map(|_| IoSlice::new(b"ab")).collect();
            // A group without zero fill ends with an empty slice.
            slices.push(IoSlice::new(&[]));
            file.write_at(&slices, 10).unwrap();
            let length = if parts == 0 { 0 } else { 10 + 2 * parts as u64 };
            assert_eq!(file.length().unwrap(), length, "{parts} parts");
        }
    }
}
