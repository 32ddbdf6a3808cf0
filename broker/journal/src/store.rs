//! The data folder's identity: whose it is, and that only one process uses it.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bellwether_protocol::ids::{BrokerId, ClusterId, StoreId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::disk::{Disk, Lock, LockError, is_lost};
use crate::format::{FORMAT, SegmentSeq};
use crate::recovery::{NewerFormat, RecoveryError};
use crate::segment::number_in;
use crate::turned::turn_back;

const NAME: &str = "store.json";
const NEW_NAME: &str = "store.json.new";
/// There when a sync has failed.
const FAILED_NAME: &str = "failed";

/// Why the data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("data folder {dir}: {what}: {error}")]
    Io { dir: PathBuf, what: String, error: io::Error },
    #[error("data folder {dir} is read-only")]
    ReadOnly { dir: PathBuf },
    #[error("data folder {dir} is in use by {by}")]
    InUse { dir: PathBuf, by: String },
    #[error(
        "data folder {dir} belongs to broker {of}, this is broker {this}: start it with --id {of}, or give this broker a folder of its own with --data. Only a folder that a first start with a wrong --id has made, and with which no broker was ever ready, may be deleted"
    )]
    OtherBroker { dir: PathBuf, of: BrokerId, this: BrokerId },
    #[error(
        "data folder {dir} belongs to cluster {of}, this is cluster {this}: start the broker with the --zookeeper of that one, or give it a folder of its own with --data"
    )]
    OtherCluster { dir: PathBuf, of: ClusterId, this: ClusterId },
    #[error("data folder {dir}: {newer}")]
    Newer { dir: PathBuf, newer: NewerFormat },
    #[error(
        "data folder {dir} cannot be used: {what}. Move the folder away and start with an empty one: it is filled from the other replicas"
    )]
    Damaged { dir: PathBuf, what: String },
    /// The kernel may have thrown away what it could not write, and shows it all the same until the machine restarts.
    #[error(
        "data folder {dir}: a sync failed ({what}), so what is in it cannot be trusted. Move the folder away and start with an empty one: it is filled from the other replicas"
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
                what: format!("{name} was written by store {of}, which is another one"),
            },
        }
    }
}

/// Why the folder's identity is not known to be sound.
#[derive(Debug)]
pub(crate) enum MendError {
    /// It could not be read or written; nothing else is touched.
    Unmended(io::Error),
    /// Of the folder: the name of a segment may be lost with it.
    SyncFailed(io::Error),
}

/// `store.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Document {
    format: u32,
    store: Uuid,
    broker: u32,
    cluster: Option<Uuid>,
    /// What `store` was before, of segments that are still there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<Uuid>,
    /// The first segment that was begun as `store`: which it is cannot be read of one whose header is damaged.
    #[serde(default, skip_serializing_if = "is_first")]
    begun: u32,
}

/// Nearly all folders have been one store from the beginning.
fn is_first(segment: &u32) -> bool {
    *segment == 0
}

impl Document {
    fn minted(broker: BrokerId, store: Uuid) -> Document {
        let (cluster, former) = (None, Vec::new());
        Document { format: FORMAT, store, broker: broker.0, cluster, former, begun: 0 }
    }
}

/// The document as it lies on the disk. A bit that turns in a number or an identity leaves a document that can be read, and would have its broker taken
/// for another one, or sent to another cluster. Earlier versions wrote no checksum.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    document: Document,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc32c: Option<u32>,
}

impl Document {
    /// Of what it says, however it is written: a later version may say more.
    fn checksum(&self) -> u32 {
        let Document { format, store, broker, cluster, former, begun } = self;
        let cluster = cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        let mut words = format!("{format} {store} {broker} {cluster}");
        for store in former {
            words += &format!(" {store}");
        }
        if !is_first(begun) {
            words += &format!(" from {begun}");
        }
        crc32c::crc32c(words.as_bytes())
    }
}

/// The data folder, held for this process as long as this lives.
#[derive(Debug)]
pub struct StoreFolder {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    document: Mutex<Document>,
    _lock: Box<dyn Lock>,
}

impl StoreFolder {
    /// Locks the folder and makes sure whose it is.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        broker: BrokerId,
    ) -> Result<StoreFolder, OpenError> {
        let lock = disk.lock().map_err(|error| match error {
            LockError::Held { by } => OpenError::InUse { dir: dir.clone(), by },
            LockError::Io(error) => OpenError::io(&dir, "locking it", error),
        })?;
        let names = disk.names().map_err(|error| OpenError::io(&dir, "listing it", error))?;
        if names.iter().any(|name| name == FAILED_NAME) {
            let bytes = read_all(&*disk, FAILED_NAME);
            let bytes = bytes.map_err(|error| OpenError::io(&dir, FAILED_NAME, error))?;
            // A disk that fails may keep the name and lose what was written to it.
            let words = String::from_utf8_lossy(&bytes).trim_matches(['\0', ' ', '\n']).to_owned();
            let what = if words.is_empty() { "it is not known why".to_owned() } else { words };
            return Err(OpenError::SyncFailed { dir, what });
        }
        let document = if names.iter().any(|name| name == NAME) {
            let bytes = read_all(&*disk, NAME).map_err(|error| OpenError::io(&dir, NAME, error))?;
            match before_a_bit_turned(&dir, &bytes) {
                Some(document) => {
                    tracing::error!(
                        "the data folder's identity is damaged: a bit has turned in {NAME}. Its checksum tells which, and nothing is lost; look at the disk"
                    );
                    document
                }
                None => parse(&dir, &bytes)?.document,
            }
        } else if names.iter().any(|name| number_in(name, "segment").is_some()) {
            let what = format!("there are segments, but no {NAME} that says whose they are");
            return Err(OpenError::Damaged { dir, what });
        } else {
            let minted = Document::minted(broker, Uuid::new_v4());
            write(&*disk, &minted).map_err(|error| OpenError::io(&dir, NAME, error))?;
            minted
        };
        let of = BrokerId(document.broker);
        if of != broker {
            return Err(OpenError::OtherBroker { dir, of, this: broker });
        }
        Ok(StoreFolder { dir, disk, document: Mutex::new(document), _lock: lock })
    }

    /// Makes an empty folder this broker's, with an identity that is given to it.
    #[cfg(any(test, feature = "simulation"))]
    pub fn found(disk: &dyn Disk, broker: BrokerId, store: StoreId) -> io::Result<()> {
        write(disk, &Document::minted(broker, store.0))
    }

    /// Minted when the folder was empty.
    #[must_use]
    pub fn id(&self) -> StoreId {
        StoreId(self.document().store)
    }

    /// Whose segments may lie in the folder: its own, the first, and those it had before it was renewed.
    pub(crate) fn stores(&self) -> Vec<StoreId> {
        let Document { store, former, .. } = self.document();
        std::iter::once(store).chain(former).map(StoreId).collect()
    }

    /// Segments from this one on were begun under the present id.
    pub(crate) fn begun(&self) -> SegmentSeq {
        SegmentSeq(self.document().begun)
    }

    /// Gives the folder another id, durably: what it held under the former ones is not vouched for any more, as if the disk had been
    /// lost. `segments`: the ids of the segments that are there; `next`: the first that will be begun under the new one.
    pub(crate) fn renew(
        &self,
        segments: &BTreeSet<StoreId>,
        next: SegmentSeq,
    ) -> Result<(), OpenError> {
        let mut document = self.document.lock().unwrap_or_else(PoisonError::into_inner);
        let mut former = segments.clone();
        former.insert(StoreId(document.store));
        let former = former.into_iter().map(|store| store.0).collect();
        let (store, begun) = (Uuid::new_v4(), next.0);
        let renewed = Document { store, former, begun, ..document.clone() };
        write(&*self.disk, &renewed).map_err(|error| OpenError::io(&self.dir, NAME, error))?;
        *document = renewed;
        Ok(())
    }

    #[must_use]
    pub fn broker(&self) -> BrokerId {
        BrokerId(self.document().broker)
    }

    /// The cluster it has been claimed for.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.document().cluster.map(ClusterId)
    }

    /// Claims the folder for a cluster, durably; refuses if it is another's. Call it as soon as the cluster
    /// is known, and use nothing in it before. Blocks.
    ///
    /// # Errors
    /// [`OpenError::OtherCluster`], or the disk's own.
    pub fn claim(&self, cluster: ClusterId) -> Result<(), OpenError> {
        let mut document = self.document.lock().unwrap_or_else(PoisonError::into_inner);
        match document.cluster {
            Some(of) if of == cluster.0 => Ok(()),
            Some(of) => {
                let dir = self.dir.clone();
                Err(OpenError::OtherCluster { dir, of: ClusterId(of), this: cluster })
            }
            None => {
                let claimed = Document { cluster: Some(cluster.0), ..document.clone() };
                write(&*self.disk, &claimed)
                    .map_err(|error| OpenError::io(&self.dir, NAME, error))?;
                *document = claimed;
                Ok(())
            }
        }
    }

    /// Makes sure that the document on the disk says what was read of it when the folder was opened; writes it again when it does not,
    /// and says what was wrong. Blocks.
    pub(crate) fn mend(&self) -> Result<Option<String>, MendError> {
        let document = self.document.lock().unwrap_or_else(PoisonError::into_inner);
        let what = match read_all(&*self.disk, NAME) {
            Ok(bytes) if before_a_bit_turned(&self.dir, &bytes).is_some() => {
                format!("a bit has turned in {NAME}")
            }
            Ok(bytes) => match parse(&self.dir, &bytes) {
                Ok(found) if found.document == *document => return Ok(None),
                Ok(_) => format!("{NAME} is not what was written"),
                Err(error) => error.to_string(),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!("{NAME} is gone"),
            Err(error) if is_lost(&error) => format!("{NAME} cannot be read: {error}"),
            Err(error) => return Err(MendError::Unmended(error)),
        };
        replace(&*self.disk, &document).map_err(MendError::Unmended)?;
        self.disk.sync_names().map_err(MendError::SyncFailed)?;
        Ok(Some(what))
    }

    fn document(&self) -> Document {
        self.document.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Notes that a sync failed, as well as that disk still can, so that no later life of the broker trusts the folder.
pub(crate) fn condemn(disk: &dyn Disk, failure: &str) {
    if let Err(error) = write_failed(disk, failure) {
        tracing::error!(%error, "the folder could not be marked as not to be trusted");
    }
}

/// The outcome of a sync. One that failed would succeed at the next start, with nothing written (promise G1).
pub(crate) fn or_condemn(disk: &dyn Disk, synced: io::Result<()>) -> io::Result<()> {
    synced.inspect_err(|error| condemn(disk, &error.to_string()))
}

fn write_failed(disk: &dyn Disk, what: &str) -> io::Result<()> {
    let file = disk.create(FAILED_NAME)?;
    file.write_at(&[IoSlice::new(what.as_bytes())], 0)?;
    file.sync()?;
    disk.sync_names()
}

fn read_all(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// What these bytes said, if they are one bit away from a right checksum.
fn before_a_bit_turned(dir: &Path, bytes: &[u8]) -> Option<Document> {
    let checked = |bytes: &[u8]| parse(dir, bytes).ok().filter(|stored| stored.crc32c.is_some());
    match checked(bytes) {
        Some(_) => None,
        None => turn_back(bytes, checked).map(|stored| stored.document),
    }
}

fn parse(dir: &Path, bytes: &[u8]) -> Result<Stored, OpenError> {
    let damaged = |error: serde_json::Error| OpenError::Damaged {
        dir: dir.to_owned(),
        what: format!("{NAME}: {error}"),
    };
    // The format first: of a later one nothing else need be as it is here.
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let Versioned { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if format > FORMAT {
        let newer = NewerFormat { what: NAME.to_owned(), found: format, known: FORMAT };
        return Err(OpenError::Newer { dir: dir.to_owned(), newer });
    }
    let Stored { document, crc32c } = serde_json::from_slice(bytes).map_err(damaged)?;
    if crc32c.is_some_and(|written| written != document.checksum()) {
        let what = format!("{NAME} is damaged: its checksum is wrong");
        return Err(OpenError::Damaged { dir: dir.to_owned(), what });
    }
    Ok(Stored { document, crc32c })
}

/// Replaces the document, durably.
fn write(disk: &dyn Disk, document: &Document) -> io::Result<()> {
    replace(disk, document)?;
    or_condemn(disk, disk.sync_names())
}

/// All or nothing; the folder is still to be synced.
fn replace(disk: &dyn Disk, document: &Document) -> io::Result<()> {
    let stored = Stored { crc32c: Some(document.checksum()), document: document.clone() };
    let mut bytes = serde_json::to_vec_pretty(&stored)?;
    bytes.push(b'\n');
    let file = disk.create(NEW_NAME)?;
    file.write_at(&[IoSlice::new(&bytes)], 0)?;
    file.sync()?;
    disk.rename(NEW_NAME, NAME)
}
