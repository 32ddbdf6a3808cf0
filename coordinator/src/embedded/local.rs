//! In-process client of the embedded coordinator.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::hub::{Connection, Hub, Refusal};
use super::state_machine::{Secret, SessionGone};
use super::tree::SessionId;
use crate::coordinator::{Document, Path, ReadError, SessionInfo, Version, Write, WriteError};
use crate::session::{Attached, DialError, Dialer, Link};

#[derive(Debug)]
pub(crate) struct LocalDialer {
    hub: Arc<Hub>,
    requested_timeout: Duration,
    session: Mutex<Option<(SessionId, Secret)>>,
}

impl LocalDialer {
    pub(crate) fn new(hub: Arc<Hub>, requested_timeout: Duration) -> Self {
        Self { hub, requested_timeout, session: Mutex::new(None) }
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

#[async_trait]
impl Dialer for LocalDialer {
    async fn dial(&self) -> Result<Attached, DialError> {
        let mut session = self.session.lock();
        let connected = self.hub.connect(*session, self.requested_timeout, true);
        let (connection, changes) = connected.map_err(|refusal| match refusal {
            Refusal::Offline => DialError::Unreachable("it is offline".to_owned()),
            Refusal::SessionGone => DialError::Expired,
        })?;
        *session = Some((connection.session, connection.secret));
        let (id, timeout) = (connection.session.0, connection.timeout);
        let info =
            SessionInfo { id, timeout, timeout_requested: self.requested_timeout, chroot_bytes: 0 };
        Ok(Attached { link: Arc::new(LocalLink { connection }), info, changes })
    }

    fn servers(&self) -> String {
        "the embedded coordinator in this process".to_owned()
    }
}

#[derive(Debug)]
struct LocalLink {
    connection: Connection,
}

impl From<SessionGone> for ReadError {
    fn from(SessionGone: SessionGone) -> Self {
        ReadError::SessionOver
    }
}

#[async_trait]
impl Link for LocalLink {
    async fn read_many(&self, paths: Vec<Path>) -> Result<Vec<Option<Document>>, ReadError> {
        self.connection.hub.when_saved(self.connection.read_many(&paths)?).await
    }

    async fn children(&self, path: Path) -> Result<Vec<String>, ReadError> {
        self.connection.hub.when_saved(self.connection.children(&path)?).await
    }

    async fn sync(&self) -> Result<(), ReadError> {
        Ok(self.connection.sync()?)
    }

    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let saved = self.connection.hub.when_saved(self.connection.write(&writes)).await;
        saved.map_err(|error| WriteError::Undecided(error.to_string()))?
    }

    async fn watch(&self, prefix: Path) -> Result<(), ReadError> {
        Ok(self.connection.watch(prefix)?)
    }

    async fn lost(&self) -> String {
        self.connection.closed.cancelled().await;
        "closed by the embedded coordinator".to_owned()
    }

    async fn close(&self) -> Result<(), ReadError> {
        Ok(self.connection.close()?)
    }

    fn disconnect(&self) {
        self.connection.disconnect();
    }
}
