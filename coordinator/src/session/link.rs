//! The transport below a session: a `Link` is one connection to one server, and a `Dialer` opens
//! the next.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc;

use crate::coordinator::{Document, Path, ReadError, SessionInfo, Version, Write, WriteError};

/// Capacity of a link's change queue, which the session normally drains at once. When it is full, a
/// ZooKeeper link waits while the client library buffers, and an embedded link disconnects, which
/// is reported as a gap.
pub(crate) const CHANGES_MAX: usize = 4096;

/// One connection that carries a session. A lost link never recovers: all requests on it fail, and
/// none is sent later.
///
/// A request is sent when its future is first polled, so requests go out in the order in which they
/// were made.
#[async_trait]
pub(crate) trait Link: Send + Sync + fmt::Debug {
    async fn read_many(&self, paths: Vec<Path>) -> Result<Vec<Option<Document>>, ReadError>;
    async fn children(&self, path: Path) -> Result<Vec<String>, ReadError>;
    async fn sync(&self) -> Result<(), ReadError>;
    async fn sync_without_quorum(&self) -> Result<(), ReadError> {
        self.sync().await
    }
    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError>;
    /// Watches for changes at or below `prefix`. Idempotent.
    async fn watch(&self, prefix: Path) -> Result<(), ReadError>;
    /// What is wrong with the server's configuration, once a request has failed because of it.
    fn misconfiguration(&self) -> Option<&'static str> {
        None
    }
    /// Returns, with the reason, when the connection is lost.
    async fn lost(&self) -> String;
    /// Ends the session and waits for the server's confirmation.
    async fn close(&self) -> Result<(), ReadError>;
    /// Closes the connection at once, abandoning requests in flight. The session stays alive.
    fn disconnect(&self);
}

/// A link with its session parameters and its stream of changes.
pub(crate) struct Attached {
    pub(crate) link: Arc<dyn Link>,
    pub(crate) info: SessionInfo,
    pub(crate) changes: mpsc::Receiver<Path>,
}

/// Opens links for one session. The first link creates the session.
#[async_trait]
pub(crate) trait Dialer: Send + Sync + fmt::Debug {
    /// Tries each server once. Opens a session if there is none yet, and otherwise attaches to it.
    async fn dial(&self) -> Result<Attached, DialError>;
    /// The server list, for log messages.
    fn servers(&self) -> String;
}

/// Why dialing failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialError {
    /// The caller may retry.
    Unreachable(String),
    /// The servers answer, but their configuration must be repaired. The caller may retry.
    Unusable(String),
    /// The server reported that the session expired.
    Expired,
    AuthFailed(String),
    Invalid(String),
    /// The chroot was required to exist and does not.
    NoChroot(String),
}
