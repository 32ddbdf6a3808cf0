//! The data directory: its lock, its identity file (store, broker and cluster id), and the marker
//! of a failed sync.

pub(crate) mod restore;

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_protocol::ids::{BrokerId, ClusterId, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::bit_flip::correct_bit_flip;
use crate::disk::{Disk, Lock, LockError, is_media_error};
use crate::format::{FORMAT, SegmentSeq};
use crate::recovery::{NewerFormat, RecoveryError};
use crate::segment::number_in;

const NAME: &str = "store.json";
const NEW_NAME: &str = "store.json.new";
/// A marker file that exists after a sync has failed.
const FAILED_NAME: &str = "failed";

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("data directory {dir}: {what}: {error}")]
    Io { dir: PathBuf, what: String, error: io::Error },
    #[error("data directory {dir} is read-only")]
    ReadOnly { dir: PathBuf },
    #[error("data directory {dir} is in use by {by}")]
    InUse { dir: PathBuf, by: String },
    #[error(
        "data directory {dir} belongs to broker {of}, this is broker {this}: start it with --id \
         {of}, or give this broker its own directory with --data. Delete the directory only if a \
         first start with a wrong --id created it and no broker ever became ready with it"
    )]
    OtherBroker { dir: PathBuf, of: BrokerId, this: BrokerId },
    #[error(
        "data directory {dir} belongs to cluster {of}, this is cluster {this}: start the broker \
         with that cluster's --zookeeper, or give it its own directory with --data"
    )]
    OtherCluster { dir: PathBuf, of: ClusterId, this: ClusterId },
    #[error("data directory {dir}: {newer}")]
    Newer { dir: PathBuf, newer: NewerFormat },
    #[error(
        "data directory {dir} cannot be used: {what}. Move the directory away and start with an \
         empty one, which is refilled from the other replicas"
    )]
    Damaged { dir: PathBuf, what: String },
    /// The verification after a failed sync has failed too.
    #[error(
        "data directory {dir}: a sync failed ({what}). Repair the storage and start the broker \
         again, or move the directory away and start with an empty one, which is refilled from the \
         other replicas"
    )]
    SyncFailed { dir: PathBuf, what: String },
    #[error("journal setting {0}")]
    Config(String),
}

impl OpenError {
    pub(crate) fn io(dir: &Path, what: &str, error: io::Error) -> OpenError {
        let dir = dir.to_owned();
        if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
            return OpenError::ReadOnly { dir };
        }
        OpenError::Io { dir, what: what.to_owned(), error }
    }

    pub(crate) fn recovery(dir: &Path, error: RecoveryError) -> OpenError {
        match error {
            RecoveryError::Io { what, error } => OpenError::io(dir, &what, error),
            RecoveryError::Newer(newer) => OpenError::Newer { dir: dir.to_owned(), newer },
            RecoveryError::Foreign { name, of } => OpenError::Damaged {
                dir: dir.to_owned(),
                what: format!("{name} was written by a different store, {of}"),
            },
        }
    }
}

/// Why the identity file could not be verified or repaired.
#[derive(Debug)]
pub(crate) enum RepairError {
    /// The file could not be read or written. Nothing else is affected.
    Io(io::Error),
    /// The directory sync failed, which may also have lost a segment's name.
    SyncFailed(io::Error),
}

/// The contents of `store.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    format: u32,
    store: Uuid,
    broker: u32,
    cluster: Option<Uuid>,
    /// Earlier store ids that existing segments still carry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<Uuid>,
    /// The first segment started under `store`. Recorded here because a corrupt segment header does
    /// not reveal its store id.
    #[serde(default, skip_serializing_if = "is_first")]
    begun: u32,
}

/// Whether the store id has never changed, as is the case for nearly all directories.
fn is_first(segment: &u32) -> bool {
    *segment == 0
}

impl Identity {
    fn new(broker: BrokerId, store: Uuid) -> Identity {
        let (cluster, former) = (None, Vec::new());
        Identity { format: FORMAT, store, broker: broker.0, cluster, former, begun: 0 }
    }
}

/// The identity as stored on disk. Without the checksum, a bit flip in an id would still parse, and
/// would assign the directory to another broker or cluster. Files from earlier versions have no
/// checksum.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    #[serde(flatten)]
    document: Identity,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc32c: Option<u32>,
}

impl Identity {
    /// A checksum of the values rather than the JSON text, because a later version may add fields.
    fn checksum(&self) -> u32 {
        let Identity { format, store, broker, cluster, former, begun } = self;
        let cluster = cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        let mut text = format!("{format} {store} {broker} {cluster}");
        for store in former {
            text += &format!(" {store}");
        }
        if !is_first(begun) {
            text += &format!(" from {begun}");
        }
        crc32c::crc32c(text.as_bytes())
    }
}

/// The data directory, locked for this process until dropped.
#[derive(Debug)]
pub struct DataDir {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    document: Mutex<Identity>,
    /// The cause of a failed sync, if the directory was marked when it was opened.
    failed_sync: Option<String>,
    _lock: Box<dyn Lock>,
}

impl DataDir {
    /// Locks the directory and checks that it belongs to `broker`.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        broker: BrokerId,
    ) -> Result<DataDir, OpenError> {
        let lock = disk.lock().map_err(|error| match error {
            LockError::Held { by } => OpenError::InUse { dir: dir.clone(), by },
            LockError::Io(error) => OpenError::io(&dir, "locking it", error),
        })?;
        let names = disk.list_files().map_err(|error| OpenError::io(&dir, "listing it", error))?;
        let failed_sync = names.iter().any(|name| name == FAILED_NAME).then(|| read_failed(&*disk));
        let document = if names.iter().any(|name| name == NAME) {
            let bytes = read_all(&*disk, NAME).map_err(|error| OpenError::io(&dir, NAME, error))?;
            match recover_from_bit_flip(&dir, &bytes) {
                Some(document) => {
                    tracing::error!(
                        "the data directory's identity file is damaged: a bit flipped in {NAME}. \
                         The checksum identified the bit and nothing is lost; check the disk"
                    );
                    document
                }
                None => parse(&dir, &bytes)?.document,
            }
        } else if names.iter().any(|name| number_in(name, "segment").is_some()) {
            let what = format!("it has segments, but no {NAME} to identify their store");
            return Err(OpenError::Damaged { dir, what });
        } else {
            let minted = Identity::new(broker, Uuid::new_v4());
            write(&*disk, &minted).map_err(|error| OpenError::io(&dir, NAME, error))?;
            minted
        };
        let of = BrokerId(document.broker);
        if of != broker {
            return Err(OpenError::OtherBroker { dir, of, this: broker });
        }
        Ok(DataDir { dir, disk, document: Mutex::new(document), failed_sync, _lock: lock })
    }

    pub(crate) fn failed_sync(&self) -> Option<&str> {
        self.failed_sync.as_deref()
    }

    /// Removes the marker of a failed sync. Call it once the journal is verified and has a new,
    /// synced segment.
    pub(crate) fn clear_failed_sync(&self) -> io::Result<()> {
        if self.failed_sync.is_none() {
            return Ok(());
        }
        self.disk.remove(FAILED_NAME)?;
        mark_if_failed(&*self.disk, self.disk.sync_dir())?;
        tracing::info!(
            "the journal is verified after a failed sync, and continues in a new segment"
        );
        Ok(())
    }

    /// Describes why recovery has failed in this directory.
    pub(crate) fn recovery_error(&self, error: RecoveryError) -> OpenError {
        match (&self.failed_sync, error) {
            (Some(cause), RecoveryError::Io { what, error }) => {
                let what = format!("{cause}; the disk still fails: {what}: {error}");
                OpenError::SyncFailed { dir: self.dir.clone(), what }
            }
            (_, error) => OpenError::recovery(&self.dir, error),
        }
    }

    /// Initializes an empty directory for `broker` with the given store id.
    #[cfg(any(test, feature = "simulation"))]
    pub fn initialize(disk: &dyn Disk, broker: BrokerId, store: StoreId) -> io::Result<()> {
        write(disk, &Identity::new(broker, store.0))
    }

    /// The store id, generated when the directory was initialized or last given a new id.
    #[must_use]
    pub fn id(&self) -> StoreId {
        StoreId(self.document().store)
    }

    /// The store ids that segments in the directory may carry: the current one first, then the
    /// former ones.
    pub(crate) fn stores(&self) -> Vec<StoreId> {
        let Identity { store, former, .. } = self.document();
        std::iter::once(store).chain(former).map(StoreId).collect()
    }

    /// The first segment started under the current store id.
    pub(crate) fn first_segment(&self) -> SegmentSeq {
        SegmentSeq(self.document().begun)
    }

    /// Durably assigns a new store id. Data held under the former ids is no longer vouched for, as
    /// if the disk had been lost. `segments` holds the store ids of the existing segments, and
    /// `next` is the first segment of the new id.
    pub(crate) fn assign_new_id(
        &self,
        segments: &BTreeSet<StoreId>,
        next: SegmentSeq,
    ) -> Result<(), OpenError> {
        let mut document = self.document.lock();
        let mut former = segments.clone();
        former.insert(StoreId(document.store));
        let former = former.into_iter().map(|store| store.0).collect();
        let (store, begun) = (Uuid::new_v4(), next.0);
        let renewed = Identity { store, former, begun, ..document.clone() };
        write(&*self.disk, &renewed).map_err(|error| OpenError::io(&self.dir, NAME, error))?;
        *document = renewed;
        Ok(())
    }

    #[must_use]
    pub fn broker(&self) -> BrokerId {
        BrokerId(self.document().broker)
    }

    /// The cluster that has claimed the directory, if any.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.document().cluster.map(ClusterId)
    }

    /// Durably claims the directory for `cluster`, unless it belongs to another. Call it as soon as
    /// the cluster is known, and before using any of the data. Blocks.
    ///
    /// # Errors
    /// [`OpenError::OtherCluster`], or an I/O error.
    pub fn claim(&self, cluster: ClusterId) -> Result<(), OpenError> {
        let mut document = self.document.lock();
        match document.cluster {
            Some(of) if of == cluster.0 => Ok(()),
            Some(of) => {
                let dir = self.dir.clone();
                Err(OpenError::OtherCluster { dir, of: ClusterId(of), this: cluster })
            }
            None => {
                let claimed = Identity { cluster: Some(cluster.0), ..document.clone() };
                write(&*self.disk, &claimed)
                    .map_err(|error| OpenError::io(&self.dir, NAME, error))?;
                *document = claimed;
                Ok(())
            }
        }
    }

    /// The directory's file system, for files that are kept beside the journal.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// Moves the journal's files and the `others` into a subdirectory, which it returns. The
    /// directory is then like a new one, and must be opened again. The journal must not have been
    /// started. Blocks.
    ///
    /// # Errors
    /// An I/O error. The identity file moves last, so the next start can finish the work.
    pub fn set_aside(&self, others: &[&str]) -> Result<PathBuf, OpenError> {
        let aside = self.dir.join(format!("set-aside-{}", self.id()));
        let is_ours = |name: &String| {
            others.contains(&name.as_str())
                || crate::manifest::FILE_NAMES.contains(&name.as_str())
                || ["segment", "index", "spare"].iter().any(|kind| number_in(name, kind).is_some())
        };
        let move_all = || {
            let target = crate::disk::RealDisk::new(&aside)?;
            let files = Vec::from_iter(self.disk.list_files()?.into_iter().filter(is_ours));
            for names in [files, vec![NAME.to_owned()]] {
                for name in names {
                    std::fs::rename(self.dir.join(&name), aside.join(&name))?;
                }
                target.sync_dir()?;
                self.disk.sync_dir()?;
            }
            Ok(())
        };
        move_all().map_err(|error| OpenError::io(&self.dir, "setting its logs aside", error))?;
        Ok(aside)
    }

    /// Checks the identity file against the identity in memory. If they differ, rewrites the file
    /// and returns what was wrong. Blocks.
    pub(crate) fn repair_identity(&self) -> Result<Option<String>, RepairError> {
        let document = self.document.lock();
        let what = match read_all(&*self.disk, NAME) {
            Ok(bytes) if recover_from_bit_flip(&self.dir, &bytes).is_some() => {
                format!("a bit flipped in {NAME}")
            }
            Ok(bytes) => match parse(&self.dir, &bytes) {
                Ok(found) if found.document == *document => return Ok(None),
                Ok(_) => format!("{NAME} is not what was written"),
                Err(error) => error.to_string(),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!("{NAME} is missing"),
            Err(error) if is_media_error(&error) => format!("{NAME} cannot be read: {error}"),
            Err(error) => return Err(RepairError::Io(error)),
        };
        replace(&*self.disk, &document).map_err(RepairError::Io)?;
        self.disk.sync_dir().map_err(RepairError::SyncFailed)?;
        Ok(Some(what))
    }

    fn document(&self) -> Identity {
        self.document.lock().clone()
    }
}

/// Writes the marker of a failed sync, best effort, so that the next start verifies the journal.
pub(crate) fn mark_sync_failed(disk: &dyn Disk, failure: &str) {
    if let Err(error) = write_failed(disk, failure) {
        tracing::error!(%error, "could not mark the data directory as untrustworthy");
    }
}

/// Passes on the result of a sync, and marks the directory if it failed. Otherwise the sync would
/// succeed at the next start without writing the lost data (guarantee G1).
pub(crate) fn mark_if_failed(disk: &dyn Disk, synced: io::Result<()>) -> io::Result<()> {
    synced.inspect_err(|error| mark_sync_failed(disk, &error.to_string()))
}

/// The cause in the marker. A failing disk may keep the file and lose its contents.
fn read_failed(disk: &dyn Disk) -> String {
    match read_all(disk, FAILED_NAME) {
        Ok(bytes) => match String::from_utf8_lossy(&bytes).trim_matches(['\0', ' ', '\n']) {
            "" => "cause unknown".to_owned(),
            text => text.to_owned(),
        },
        Err(error) => format!("cause unreadable: {error}"),
    }
}

fn write_failed(disk: &dyn Disk, what: &str) -> io::Result<()> {
    let file = disk.create(FAILED_NAME)?;
    file.write_at(&[IoSlice::new(what.as_bytes())], 0)?;
    file.sync()?;
    disk.sync_dir()
}

fn read_all(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Recovers the identity from `bytes` if they are one bit flip away from a valid checksum.
fn recover_from_bit_flip(dir: &Path, bytes: &[u8]) -> Option<Identity> {
    let checked = |bytes: &[u8]| parse(dir, bytes).ok().filter(|stored| stored.crc32c.is_some());
    match checked(bytes) {
        Some(_) => None,
        None => correct_bit_flip(bytes, checked).map(|stored| stored.document),
    }
}

fn parse(dir: &Path, bytes: &[u8]) -> Result<IdentityFile, OpenError> {
    let damaged = |error: serde_json::Error| OpenError::Damaged {
        dir: dir.to_owned(),
        what: format!("{NAME}: {error}"),
    };
    // Check the format first, because the rest may differ in a later format.
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let Versioned { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if format > FORMAT {
        let newer = NewerFormat { what: NAME.to_owned(), found: format, known: FORMAT };
        return Err(OpenError::Newer { dir: dir.to_owned(), newer });
    }
    let IdentityFile { document, crc32c } = serde_json::from_slice(bytes).map_err(damaged)?;
    if crc32c.is_some_and(|written| written != document.checksum()) {
        let what = format!("{NAME} is damaged: its checksum is wrong");
        return Err(OpenError::Damaged { dir: dir.to_owned(), what });
    }
    Ok(IdentityFile { document, crc32c })
}

/// Durably replaces the identity file.
fn write(disk: &dyn Disk, document: &Identity) -> io::Result<()> {
    replace(disk, document)?;
    mark_if_failed(disk, disk.sync_dir())
}

/// Atomically replaces the identity file. The caller must still sync the directory.
fn replace(disk: &dyn Disk, document: &Identity) -> io::Result<()> {
    let stored = IdentityFile { crc32c: Some(document.checksum()), document: document.clone() };
    let mut bytes = serde_json::to_vec_pretty(&stored)?;
    bytes.push(b'\n');
    let file = disk.create(NEW_NAME)?;
    file.write_at(&[IoSlice::new(&bytes)], 0)?;
    file.sync()?;
    disk.rename(NEW_NAME, NAME)
}
