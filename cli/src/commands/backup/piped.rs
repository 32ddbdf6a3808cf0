//! Backups on standard output and input. A whole cluster's directory travels as a tar archive.
//!
//! Both directions pass through the temporary directory. A slow reader then keeps no queue paused,
//! and a restore validates the whole backup before it changes anything.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufWriter, IsTerminal as _, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::signals::Signals;

/// The name of a spooled backup in its temporary directory.
const FILE_NAME: &str = "backup";
const PRIVATE: u32 = 0o700;
const BUFFER_BYTES: usize = 1 << 20;
/// A backup has up to three files for each virtual host.
const FILES_MAX: usize = 300_000;

/// Whether `file` stands for standard output or input.
pub fn is_piped(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Whether `bytes` start with a tar header.
pub fn is_archive(bytes: &[u8]) -> bool {
    const MAGIC_AT: usize = 257;
    let magic = bytes.get(MAGIC_AT..).unwrap_or_default();
    magic.starts_with(b"ustar\0") || magic.starts_with(b"ustar  \0")
}

/// A backup on its way to standard output.
pub struct Outgoing(TempDir);

impl Outgoing {
    pub fn new() -> Result<Outgoing, Failure> {
        if io::stdout().is_terminal() {
            return Err(Failure::usage(
                "standard output is a terminal, which would corrupt the backup: redirect it, and \
                 run `kubectl exec` or `docker exec` without -t",
            ));
        }
        spool().map(Outgoing)
    }

    /// Where to write the backup.
    pub fn path(&self) -> PathBuf {
        self.0.path().join(FILE_NAME)
    }

    /// Sends the backup, if one was written.
    pub async fn send(self, signals: &mut Signals) -> Result<(), Failure> {
        let path = self.path();
        if !path.exists() {
            return Ok(());
        }
        let send = move || {
            let out = BufWriter::with_capacity(BUFFER_BYTES, io::stdout().lock());
            pack(&path, out).map_err(|error| {
                Failure::NotDone(format!("the backup on standard output is incomplete: {error}"))
            })
        };
        signals.interruptible(on_own_thread(send)).await
    }
}

/// A backup from standard input. Its directory is named after its contents, so that a repeated
/// restore finds the progress files that an interrupted one has left there.
pub struct Incoming {
    dir: PathBuf,
    is_archive: bool,
    files: Vec<PathBuf>,
    _lock: File,
}

impl Incoming {
    pub async fn receive(is_archive: bool, signals: &mut Signals) -> Result<Incoming, Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::usage("standard input is a terminal: pipe a backup into it"));
        }
        let spool = spool()?;
        let path = spool.path().to_owned();
        let receive = move || {
            unpack(io::stdin().lock(), &path, is_archive).map_err(|error| {
                Failure::NotDone(format!(
                    "cannot copy standard input to {}: {error}",
                    path.display()
                ))
            })
        };
        let digest = signals.interruptible(on_own_thread(receive)).await?;
        let dir = std::env::temp_dir().join(format!("bellwether-stdin-{digest:.16}"));
        Incoming::move_into(&dir, spool.path(), is_archive)
            .map_err(|error| Failure::NotDone(format!("{}: {error}", dir.display())))
    }

    /// Where to read the backup.
    pub fn path(&self) -> PathBuf {
        if self.is_archive { self.dir.clone() } else { self.dir.join(FILE_NAME) }
    }

    fn move_into(dir: &Path, spool: &Path, is_archive: bool) -> io::Result<Incoming> {
        DirBuilder::new().recursive(true).mode(PRIVATE).create(dir)?;
        // The name is predictable, so another user may have created it.
        let found = fs::symlink_metadata(dir)?;
        let is_own = found.is_dir() && found.uid() == fs::metadata(spool)?.uid();
        if !is_own || found.mode() & 0o777 != PRIVATE {
            return Err(io::Error::other("other users have access to it; set another TMPDIR"));
        }
        let _lock = lock(dir)?;
        let mut incoming = Incoming { dir: dir.to_owned(), is_archive, files: Vec::new(), _lock };
        for entry in fs::read_dir(spool)? {
            let entry = entry?;
            let target = dir.join(entry.file_name());
            fs::rename(entry.path(), &target)?;
            incoming.files.push(target);
        }
        Ok(incoming)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        let removed = self.files.iter().try_for_each(fs::remove_file);
        if let Err(error) = removed.and_then(|()| fs::remove_dir(&self.dir))
            && error.kind() != io::ErrorKind::DirectoryNotEmpty
        {
            print_warning(&format!("could not remove {}: {error}", self.dir.display()));
        }
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(io::Error::other("another restore is using it")),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

fn spool() -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("bellwether-").permissions(Permissions::from_mode(PRIVATE));
    builder.tempdir().map_err(|error| {
        Failure::NotDone(format!("{error}: set TMPDIR to a directory with space for the backup"))
    })
}

/// A pipe can block forever, and a signal must still end the command.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(Failure::not_done)?
}

fn pack(path: &Path, mut out: impl Write) -> io::Result<()> {
    if path.is_dir() {
        let mut archive = tar::Builder::new(&mut out);
        archive.sparse(false);
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            archive.append_path_with_name(entry.path(), entry.file_name())?;
        }
        archive.finish()?;
    } else {
        io::copy(&mut File::open(path)?, &mut out)?;
    }
    out.flush()
}

/// Writes `input` into `dir`, and returns the digest of its files in hexadecimal.
fn unpack(mut input: impl Read, dir: &Path, is_archive: bool) -> io::Result<String> {
    let mut digest = Sha256::new();
    let bytes = match is_archive {
        true => unpack_archive(&mut input, dir, &mut digest)?,
        false => store(&mut input, &dir.join(FILE_NAME), &mut digest)?,
    };
    if bytes == 0 {
        return Err(io::Error::other("it is empty; `kubectl exec` and `docker exec` need -i"));
    }
    // The writer would fail if the padding after an archive stayed unread.
    io::copy(&mut input, &mut io::sink())?;
    Ok(hex::encode(digest.finalize()))
}

/// Takes only regular files, without their directories. Returns their total size.
fn unpack_archive(input: &mut dyn Read, dir: &Path, digest: &mut Sha256) -> io::Result<u64> {
    let invalid = || io::Error::other("it is not a complete tar archive of one `backup --all`");
    let mut archive = tar::Archive::new(input);
    let mut total = 0;
    // Without `raw`, the reader would hold extension headers of any size in memory.
    for (index, entry) in archive.entries()?.raw(true).enumerate() {
        let mut entry = entry.map_err(|_| invalid())?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let path = entry.path()?.into_owned();
        let Some(Component::Normal(name)) = path.components().next_back() else {
            return Err(invalid());
        };
        let target = dir.join(name);
        if index >= FILES_MAX || target.exists() {
            return Err(invalid());
        }
        let bytes = store(&mut entry, &target, digest)?;
        if bytes != entry.size() {
            return Err(invalid());
        }
        total += bytes;
    }
    Ok(total)
}

fn store(input: &mut dyn Read, path: &Path, digest: &mut Sha256) -> io::Result<u64> {
    let mut file = File::create_new(path)?;
    let (mut buffer, mut total) = (Vec::new(), 0);
    while input.take(BUFFER_BYTES as u64).read_to_end(&mut buffer)? > 0 {
        file.write_all(&buffer)?;
        digest.update(&buffer);
        total += buffer.len() as u64;
        buffer.clear();
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive() -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("0.backup"), [7; 1000]).unwrap();
        let mut bytes = Vec::new();
        pack(dir.path(), &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn empty_truncated_and_other_input_is_refused() {
        let whole = archive();
        assert!(is_archive(&whole) && !is_archive(b"{}"));
        for (input, why) in [
            (&whole[..0], "it is empty"),
            (&whole[..100], "not a complete tar archive"),
            (&whole[..1000], "not a complete tar archive"),
            (&[b'x'; 2000][..], "not a complete tar archive"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let error = unpack(input, dir.path(), true).unwrap_err().to_string();
            assert!(error.contains(why), "{} bytes: {error}", input.len());
        }
    }

    #[test]
    fn only_the_progress_of_an_unfinished_restore_stays_behind() {
        let parent = tempfile::tempdir().unwrap();
        let receive = || {
            let spool = tempfile::tempdir_in(parent.path()).unwrap();
            let digest = unpack(&archive()[..], spool.path(), true).unwrap();
            Incoming::move_into(&parent.path().join(digest), spool.path(), true)
        };
        let first = receive().unwrap();
        let dir = first.path();
        assert_eq!(fs::read(dir.join("0.backup")).unwrap(), [7; 1000]);
        assert!(receive().is_err(), "two restores share a directory");
        fs::write(dir.join("0.backup.restoring"), "").unwrap();
        // A process that another test is starting may hold a copy of the descriptor.
        first._lock.unlock().unwrap();
        drop(first);
        assert!(!dir.join("0.backup").exists());

        let second = receive().unwrap();
        fs::remove_file(second.path().join("0.backup.restoring")).unwrap();
        drop(second);
        assert!(!dir.exists());
    }
}
