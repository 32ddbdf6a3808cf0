//! The standalone store: the coordinator's tree in two mirrored files. No other broker has this
//! metadata, and every message depends on it, so one corrupt file must not lose it.
//!
//! The files are preallocated and compacted in place, so deletes still work on a full disk.
//!
//! *Invariants:*
//! - A write is acknowledged once both files are synced. Either one therefore has all such writes.
//! - A file changes only while the other is intact and synced, so a power failure spares one.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_coordinator::embedded::{Documents, Edits};
use bellwether_journal::NewerFormat;
use bellwether_journal::disk::{Disk, DiskFile};
use rustix::io::Errno;
use tracing::{debug, error, info};

use super::StandaloneError;
use super::file::{self, FORMAT, Flaw, Header};

pub(super) const NAMES: [&str; 2] = ["tree-0", "tree-1"];

/// The space after a snapshot, if the snapshot is smaller than this: about 4,000 more queues.
pub(super) const HEADROOM_BYTES_MIN: u64 = if cfg!(test) { 8 << 10 } else { 4 << 20 };

/// Do not use a store after an error. A failed sync is never retried (G1).
pub(super) struct Store {
    disk: Arc<dyn Disk>,
    documents: Documents,
    header: Header,
    /// Kept open, so that a write needs no new file descriptor.
    files: [Arc<dyn DiskFile>; 2],
}

/// What the files hold.
#[derive(Default)]
pub(super) struct Loaded {
    pub documents: Documents,
    /// Whether the file other than `source` is corrupt.
    pub is_damaged: bool,
    header: Header,
    source: usize,
}

impl Loaded {
    /// A tree that is in neither file.
    pub fn restored(documents: Documents) -> Loaded {
        Loaded { documents, is_damaged: true, ..Loaded::default() }
    }
}

/// Reads the newest intact file, and changes nothing. Only a store that `is_new` may have none.
pub(super) fn load(disk: &dyn Disk, is_new: bool) -> Result<Loaded, StandaloneError> {
    let (mut intact, mut flaws, mut is_damaged) = (Vec::new(), Vec::new(), false);
    for (index, name) in NAMES.into_iter().enumerate() {
        match file::read(disk, name) {
            Ok((header, body)) => intact.push((index, header, body)),
            Err(Flaw::Newer(found)) => {
                let what = format!("the metadata file {name}");
                return Err(NewerFormat { what, found: found.into(), known: FORMAT.into() }.into());
            }
            Err(Flaw::Unreadable(error)) if !is_damage(&error) => return Err(error.into()),
            Err(flaw) => {
                is_damaged |= !is_new && !matches!(flaw, Flaw::Interrupted);
                flaws.push(format!("{name}: {flaw}"));
            }
        }
    }
    let (what, newest) = (flaws.join("; "), intact.into_iter().max_by_key(|it| it.1.sequence));
    let Some((source, header, body)) = newest else {
        return if is_new { Ok(Loaded::default()) } else { Err(StandaloneError::Corrupt(what)) };
    };
    if is_damaged {
        report_damage(&what);
    } else if !what.is_empty() {
        info!(what, "restoring a metadata file from its mirror");
    }
    Ok(Loaded { documents: file::replay(&body)?, is_damaged, header, source })
}

impl Store {
    /// Compacts both files, which repairs them.
    pub fn open(disk: Arc<dyn Disk>, loaded: Loaded) -> io::Result<Store> {
        let Loaded { documents, is_damaged, header, source } = loaded;
        let open = |index: usize| match disk.open(NAMES[index]) {
            // A write to a part of an unreadable page would fail.
            _ if is_damaged && index != source => disk.create(NAMES[index]),
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAMES[index]),
            opened => opened,
        };
        let files = [open(0)?, open(1)?];
        disk.sync_dir()?;
        // A killed process may have left its last write unsynced.
        files[source].sync()?;
        let mut store = Store { disk, documents, header, files };
        store.rewrite(1 - source)?;
        Ok(store)
    }

    /// Makes `edits` durable, all or none.
    pub fn save(&mut self, mut edits: Edits) -> io::Result<()> {
        edits.retain(|path, state| self.documents.get(path) != state.as_ref());
        if edits.is_empty() {
            return Ok(());
        }
        let bytes = file::encode(edits.iter().map(|(path, state)| (path, state.as_ref())));
        for (path, state) in edits {
            match state {
                Some(state) => self.documents.insert(path, state),
                None => self.documents.remove(&path),
            };
        }
        let header = self.header.after_append(&bytes);
        if header.end() > self.files[0].length()?.min(self.files[1].length()?) {
            return self.rewrite(0);
        }
        for file in &self.files {
            file.write_at(&[IoSlice::new(&bytes)], self.header.end())?;
            header.commit(&**file)?;
        }
        self.header = header;
        Ok(())
    }

    /// Rereads the files, and rewrites them from memory if one is corrupt. Returns whether it was.
    pub fn scrub(&mut self) -> io::Result<bool> {
        let mut damaged = None;
        for (index, name) in NAMES.into_iter().enumerate() {
            match file::read(&*self.disk, name) {
                Ok((header, _)) if header == self.header => continue,
                Err(Flaw::Unreadable(error)) if !is_damage(&error) => {
                    debug!(name, %error, "the scrub skips a metadata file");
                    continue;
                }
                Ok(_) => report_damage(&format!("{name}: it is not what was written")),
                Err(flaw) => report_damage(&format!("{name}: {flaw}")),
            }
            (self.files[index], damaged) = (self.disk.create(name)?, Some(index));
        }
        let Some(first) = damaged else { return Ok(false) };
        self.disk.sync_dir()?;
        self.rewrite(first).map(|()| true)
    }

    /// Replaces both files with a snapshot, beginning with `first`.
    fn rewrite(&mut self, first: usize) -> io::Result<()> {
        let bytes = file::encode(self.documents.iter().map(|(path, state)| (path, Some(state))));
        let header = Header::of_snapshot(self.header.sequence + 1, &bytes);
        let wanted = header.end() + header.end().max(HEADROOM_BYTES_MIN);
        for file in &self.files {
            let length = file.length()?;
            match (length < wanted).then(|| file.allocate(wanted)) {
                Some(Err(error)) if length < header.end() => return Err(error),
                Some(Err(error)) => debug!(%error, "a metadata file keeps its size"),
                Some(Ok(())) | None => {}
            }
        }
        for file in [&*self.files[first], &*self.files[1 - first]] {
            // The first two syncs keep a power failure from looking like corruption.
            Header::default().commit(file)?;
            file.write_at(&[IoSlice::new(&bytes)], file::BODY_AT)?;
            file.sync()?;
            header.commit(file)?;
        }
        self.header = header;
        Ok(())
    }
}

/// Whether a read failed because of the file's contents, and not for lack of access or resources.
fn is_damage(error: &io::Error) -> bool {
    let others =
        [Errno::ACCESS, Errno::PERM, Errno::ROFS, Errno::MFILE, Errno::NFILE, Errno::NOMEM];
    Errno::from_io_error(error).is_none_or(|errno| !others.contains(&errno))
}

fn report_damage(what: &str) {
    error!(
        what,
        "a metadata file is damaged and is written again. Nothing is lost; check the disk"
    );
}
