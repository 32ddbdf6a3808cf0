//! The `Coordinator` interface, modelled on ZooKeeper: a tree of versioned documents (znodes) with
//! ephemerals, atomic multi-writes, watches and sessions.

use std::cmp::Ordering;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

/// An absolute path below the cluster's root, such as `/queues/3f/3f…/state`. Segments are percent-encoded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path(pub String);

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The number of writes to a document since its creation. Starts at zero.
///
/// It wraps around, so the nearer direction decides which of two is later. Compare only versions of
/// one document that are fewer than 2^31 writes apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Version(pub i32);

impl Version {
    /// In [`Write::Set`], matches every version.
    pub const ANY: Version = Version(-1);

    /// A conditional write at this version skips [`Version::ANY`].
    pub(crate) const BEFORE_ANY: Version = Version(-2);

    /// The version after one conditional write. `None` where that depends on the server.
    #[must_use]
    pub fn successor(self) -> Option<Version> {
        (self != Version::BEFORE_ANY).then_some(Version(self.0.wrapping_add(1)))
    }
}

impl Ord for Version {
    fn cmp(&self, other: &Version) -> Ordering {
        self.0.wrapping_sub(other.0).cmp(&0)
    }
}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Version) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A document's contents and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    pub bytes: Bytes,
    pub version: Version,
    /// Whether it is an ephemeral owned by the reading session.
    pub own_ephemeral: bool,
}

/// Maximum bytes of one atomic write, paths included. On a request of 1 MiB, ZooKeeper drops the
/// connection and everything in flight.
pub const WRITE_BYTES_MAX: usize = 1_000_000;

/// Bytes per write step in addition to its path and data: lengths, types and the ACL.
const STEP_OVERHEAD: usize = 100;

/// Maximum steps of one of [`Write::batches`]. The chroot lengthens every path, and this keeps its
/// share within the margin of [`WRITE_BYTES_MAX`].
const BATCH_STEPS_MAX: usize = 200;

/// One step of an atomic write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Creates a document. Its parent must exist.
    Create { path: Path, bytes: Bytes, ephemeral: bool },
    /// Replaces a document of exactly this version.
    Set { path: Path, bytes: Bytes, version: Version },
    /// Deletes a childless document at `version`, or at any version if that is `None`.
    Delete { path: Path, version: Option<Version> },
    /// Succeeds only if the document has exactly this version.
    Check { path: Path, version: Version },
}

impl Write {
    /// Steps that succeed only if `path` does not exist. ZooKeeper has no such check, so they
    /// create the document and delete it again.
    #[must_use]
    pub fn absent(path: Path) -> [Write; 2] {
        let create = Write::Create { path: path.clone(), bytes: Bytes::new(), ephemeral: false };
        [create, Write::Delete { path, version: None }]
    }

    /// The size of an atomic write, to compare with [`WRITE_BYTES_MAX`].
    #[must_use]
    pub fn total_bytes(writes: &[Write]) -> usize {
        writes.iter().map(Write::bytes).sum()
    }

    /// Splits independent `steps` into atomic writes within the size limit, each of which starts
    /// with `conditions`. A step that is too large by itself gets a write of its own.
    #[must_use]
    pub fn batches(conditions: &[Write], steps: Vec<Write>) -> Vec<Vec<Write>> {
        let (mut batches, mut bytes) = (Vec::<Vec<Write>>::new(), 0);
        for step in steps {
            bytes += step.bytes();
            match batches.last_mut() {
                Some(last) if bytes <= WRITE_BYTES_MAX && last.len() < BATCH_STEPS_MAX => {
                    last.push(step);
                }
                Some(_) | None => {
                    bytes = Write::total_bytes(conditions) + step.bytes();
                    batches.push(conditions.iter().cloned().chain([step]).collect());
                }
            }
        }
        batches
    }

    /// The document that this step changes or checks.
    #[must_use]
    pub fn path(&self) -> &Path {
        match self {
            Write::Create { path, .. }
            | Write::Set { path, .. }
            | Write::Delete { path, .. }
            | Write::Check { path, .. } => path,
        }
    }

    fn bytes(&self) -> usize {
        STEP_OVERHEAD
            + match self {
                Write::Create { path, bytes, .. } | Write::Set { path, bytes, .. } => {
                    path.0.len() + bytes.len()
                }
                Write::Delete { path, .. } | Write::Check { path, .. } => path.0.len(),
            }
    }
}

/// Why a step refused an atomic write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The document has a different version.
    VersionMoved,
    /// The document to create already exists.
    Exists,
    /// The document or its parent does not exist.
    Missing,
    /// The document to delete has children.
    HasChildren,
}

/// Why a write failed, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Definitely not applied: step `index` was refused.
    #[error("step {index} refused: {conflict:?}")]
    Refused { index: usize, conflict: Conflict },
    /// The connection was lost or the request timed out. The write may have been applied, or may
    /// still be while the session lives.
    #[error("undecided: {0}")]
    Undecided(String),
    /// The session has ended. Its undecided writes stay unknown until a synced read in a new
    /// session.
    #[error("the coordinator session has ended")]
    SessionOver,
    /// Definitely not applied: it exceeds a limit or the ACL forbids it.
    #[error("{0}")]
    Invalid(String),
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No response. The caller may retry.
    #[error("the coordinator cannot be reached: {0}")]
    Unavailable(String),
    /// The session has ended.
    #[error("the coordinator session has ended")]
    SessionOver,
    /// The ACL forbids the read.
    #[error("{0}")]
    Denied(String),
}

/// A session or watch event. A change is only a hint: read the document to get its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// Connected or reconnected; anything may have changed meanwhile. Watches are restored before
    /// this is reported.
    Connected,
    /// Disconnected. The session may still be alive.
    Disconnected,
    /// The ensemble reported that the session expired. This is the last event.
    Expired,
    /// A document at this path was created, replaced or deleted.
    Changed(Path),
    /// Some changes were dropped because the receiver was slow: anything may have changed.
    Overrun,
}

/// The session parameters that the ensemble granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    pub id: i64,
    /// The negotiated session timeout, from which all timers are derived.
    pub timeout: Duration,
    /// The requested session timeout.
    pub timeout_requested: Duration,
    /// The length of the prefix that the ensemble adds to every path.
    pub chroot_bytes: usize,
}

/// One session with a coordinator. Dropping the last handle does not end the session;
/// [`Coordinator::close`] does.
///
/// Calls on one session are executed in the order in which they were made.
#[async_trait]
pub trait Coordinator: Send + Sync + fmt::Debug {
    /// The session's id and timeout.
    fn session(&self) -> SessionInfo;

    /// Ends the session, as if it had expired, if it ever reconnects to a tree in which `path` has
    /// not reached `version`. A tree that is restored from a backup still holds the sessions of that
    /// time. Only the last path counts.
    fn require(&self, _path: Path, _version: Version) {}

    /// The document at `path`, or `None`. May be stale unless [`Coordinator::sync`] came before it.
    async fn read(&self, path: &Path) -> Result<Option<Document>, ReadError>;

    /// Several pipelined reads, with results in the order of `paths`. Not atomic.
    async fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, ReadError>;

    /// The encoded names of the children of `path`, unordered. Empty if `path` does not exist.
    async fn children(&self, path: &Path) -> Result<Vec<String>, ReadError>;

    /// After this returns, reads on this session see everything committed before the call, and the
    /// receivers of [`Coordinator::watch`] hold the events for those changes. It succeeds only
    /// through a server that has a quorum, and costs as much as a small write.
    async fn sync(&self) -> Result<(), ReadError>;

    /// A cheaper [`Coordinator::sync`] that catches up only with the server's leader, which may
    /// have been deposed. Reads still never go backwards. Use it to refresh a cache, but never to
    /// conclude that data is lost or a write was not applied.
    async fn sync_without_quorum(&self) -> Result<(), ReadError> {
        self.sync().await
    }

    /// Applies all of `writes` or none. Returns the new versions in order, with `None` for deletes
    /// and checks.
    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError>;

    /// Creates `path` and its parents as empty persistent documents, where missing.
    async fn make_parents(&self, path: &Path) -> Result<(), WriteError>;

    /// Subscribes to session events and to changes below the `watched` prefixes. The first event is
    /// `Disconnected` if the session is not connected. Each call returns its own bounded receiver,
    /// and a slow one gets `Overrun`. Changes are ordered within a prefix but not across prefixes.
    async fn watch(
        &self,
        watched: &[Path],
    ) -> Result<tokio::sync::mpsc::Receiver<SessionEvent>, ReadError>;

    /// Ends the session: its ephemerals are gone when this returns `Ok`.
    async fn close(&self) -> Result<(), ReadError>;
}

/// Opens sessions: one for each incarnation.
#[async_trait]
pub trait Connector: Send + Sync + fmt::Debug {
    /// Retries until a session is open, logging failures. Drop the future to cancel.
    async fn connect(&self) -> Result<std::sync::Arc<dyn Coordinator>, ConnectError>;

    /// Empty for a coordinator without servers.
    async fn server_states(&self) -> ServerStates {
        Vec::new()
    }

    /// The number of servers in the ensemble's own configuration. 0 for a standalone server, and if
    /// it is unknown.
    fn members(&self) -> u32 {
        0
    }
}

/// Each server's address and whether it serves, or `None` if it does not say.
pub type ServerStates = Vec<(String, Option<bool>)>;

/// A failure to open a session that retrying cannot fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    #[error("the coordinator refused the credentials: {0}")]
    AuthFailed(String),
    #[error("{0}")]
    Invalid(String),
    /// The chroot was required to exist and does not.
    #[error("there is no chroot {0} at the ensemble")]
    NoChroot(String),
}
