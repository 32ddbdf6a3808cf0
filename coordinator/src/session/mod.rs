//! A coordinator session that survives reconnects, shared by the ZooKeeper and embedded backends.
//!
//! *Invariants:* `Expired` is reported only when a server says so or its tree was rolled back; a
//! request made while disconnected is never sent.

mod in_flight;
mod link;
mod reconnect;
mod subscribers;
mod version_wrap;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::in_flight::InFlight;
pub(crate) use self::link::{Attached, CHANGES_MAX, DialError, Dialer, Link};
use self::subscribers::Subscribers;
use self::version_wrap::AddedSteps;
use crate::coordinator::{
    Conflict, Coordinator, Document, Path, ReadError, SessionEvent, SessionInfo, Version,
    WRITE_BYTES_MAX, Write, WriteError,
};
pub(crate) use reconnect::open;

/// Maximum requests in flight; further ones queue in order. This keeps an ensemble busy while all
/// responses still arrive well within a session timeout.
const OUTSTANDING_MAX: usize = 512;

/// Minimum response timeout, however short the session timeout. Missed heartbeats reveal a dead
/// server much sooner. This timeout is for a live server that cannot respond, and is long enough
/// not to hit a busy one, because a timed-out write is undecided.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A request may queue for this multiple of the response timeout. Nothing has been sent yet, and a
/// burst of thousands of state changes must get through.
const QUEUE_TIMEOUT_FACTOR: u32 = 4;

/// Maximum reads that count as one outstanding request.
const READ_BATCH_MAX: usize = 256;

/// A session, kept alive until it is closed or expires. After the last handle is dropped, it
/// expires by its timeout.
pub(crate) struct Session {
    shared: Arc<Shared>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.shared.release();
    }
}

struct Shared {
    dialer: Box<dyn Dialer>,
    info: Mutex<SessionInfo>,
    /// See [`Coordinator::require`].
    required: Mutex<Option<(Path, Version)>>,
    state: watch::Sender<SessionState>,
    subscribers: Subscribers,
    /// Held while adding watches, so that none is lost during a reconnect.
    watching: tokio::sync::Mutex<()>,
    /// Held by the caller that sends next, to keep requests in order.
    sending: tokio::sync::Mutex<()>,
    outstanding: Arc<Semaphore>,
    /// Asks the keeper to forward all changes received so far.
    flushes: mpsc::Sender<oneshot::Sender<()>>,
    /// Cancelled when the session is dropped or closed, to stop the keeper.
    released: CancellationToken,
}

/// The session's connection state.
#[derive(Clone, Debug)]
enum SessionState {
    Attached(Arc<dyn Link>),
    /// Disconnected. The session may still be alive.
    Detached,
    /// Expired or closed.
    Ended,
}

impl Shared {
    /// Stops the keeper and drops the link, which disconnects once unused.
    fn release(&self) {
        self.released.cancel();
        self.state.send_replace(SessionState::Ended);
        self.subscribers.finish();
    }

    fn info(&self) -> SessionInfo {
        *self.info.lock()
    }

    /// Waits in FIFO order for the send lock and for a slot among the outstanding requests.
    async fn acquire_send_slot(
        &self,
    ) -> Result<(tokio::sync::MutexGuard<'_, ()>, OwnedSemaphorePermit), ReadError> {
        let turn = self.sending.lock().await;
        let permit = Arc::clone(&self.outstanding).acquire_owned().await;
        Ok((turn, permit.map_err(|_| ReadError::SessionOver)?))
    }

    fn link(&self) -> Result<Arc<dyn Link>, ReadError> {
        match &*self.state.borrow() {
            SessionState::Attached(link) => Ok(Arc::clone(link)),
            SessionState::Detached => Err(ReadError::Unavailable("not connected".to_owned())),
            SessionState::Ended => Err(ReadError::SessionOver),
        }
    }

    /// Maps a link error to a session error. Only the keeper, which asks the servers, may conclude
    /// that the session expired.
    fn map_link_error(&self, error: ReadError) -> ReadError {
        match (error, &*self.state.borrow()) {
            (ReadError::Denied(reason), _) => ReadError::Denied(reason),
            (_, SessionState::Ended) => ReadError::SessionOver,
            (ReadError::SessionOver, SessionState::Attached(_) | SessionState::Detached) => {
                ReadError::Unavailable(
                    "the server does not recognize the session on this connection".to_owned(),
                )
            }
            (ReadError::Unavailable(reason), _) => ReadError::Unavailable(reason),
        }
    }
}

impl Session {
    /// Sends a request over the current link, in FIFO order, and waits for the response.
    async fn call<T, F>(&self, request: impl FnOnce(Arc<dyn Link>) -> F) -> Result<T, ReadError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ReadError>> + Send + 'static,
    {
        // Fail fast: a request that waited for a reconnect could be obsolete when it is sent.
        self.shared.link()?;
        let timeout = self.shared.info().timeout.max(RESPONSE_TIMEOUT_MIN);
        let unanswered = |_| ReadError::Unavailable(format!("no answer within {timeout:?}"));
        // Unconstrained, because tokio's cooperative budget could make a busy task lose its place
        // in the queue.
        let turn = tokio::task::unconstrained(self.shared.acquire_send_slot());
        let (turn, permit) = tokio::time::timeout(timeout * QUEUE_TIMEOUT_FACTOR, turn)
            .await
            .map_err(unanswered)??;
        let answer = request(self.shared.link()?);
        let mut answer = InFlight::new(async move {
            let answer = answer.await;
            drop(permit);
            answer
        });
        // The first poll sends the request. Only then may the next caller send.
        let sent = futures::poll!(&mut answer);
        drop(turn);
        let answer = match sent {
            Poll::Ready(answer) => answer,
            Poll::Pending => tokio::time::timeout(timeout, answer).await.map_err(unanswered)?,
        };
        answer.map_err(|error| self.shared.map_link_error(error))
    }

    async fn send_writes(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let answer = self.call(|link| async move { Ok(link.write(writes).await) }).await;
        match answer {
            Ok(Err(WriteError::SessionOver))
                if !matches!(*self.shared.state.borrow(), SessionState::Ended) =>
            {
                Err(WriteError::Undecided(
                    "the server does not recognize the session on this connection".to_owned(),
                ))
            }
            Ok(answer) => answer,
            Err(ReadError::SessionOver) => Err(WriteError::SessionOver),
            Err(ReadError::Unavailable(reason) | ReadError::Denied(reason)) => {
                Err(WriteError::Undecided(reason))
            }
        }
    }

    /// Forwards the changes that the link has received. If the keeper cannot do that, the connection
    /// is lost and subscribers are told of the gap.
    async fn flush_changes(&self) {
        let (flush_done, done) = oneshot::channel();
        if self.shared.flushes.send(flush_done).await.is_ok() {
            drop(done.await);
        }
    }

    async fn close_within(&self, timeout: Duration) -> Result<(), ReadError> {
        let attempt = async {
            loop {
                // The current link may already be lost undetected, so retry on a new one.
                let closed = match self.shared.link() {
                    Ok(link) => link.close().await,
                    Err(ReadError::SessionOver) => return Ok(()),
                    Err(_) => match self.shared.dialer.dial().await {
                        Ok(attached) => attached.link.close().await,
                        Err(DialError::Expired) => return Ok(()),
                        Err(_) => Err(ReadError::Unavailable(String::new())),
                    },
                };
                match closed {
                    Ok(()) | Err(ReadError::SessionOver) => return Ok(()),
                    Err(_) => {
                        self.shared.state.send_replace(SessionState::Detached);
                        tokio::time::sleep(reconnect::BACKOFF_INITIAL).await;
                    }
                }
            }
        };
        let unsure = "the session could not be closed and will expire by its timeout";
        tokio::time::timeout(timeout, attempt)
            .await
            .unwrap_or_else(|_| Err(ReadError::Unavailable(unsure.to_owned())))
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("info", &self.shared.info())
            .field("dialer", &self.shared.dialer)
            .finish()
    }
}

#[async_trait]
impl Coordinator for Session {
    fn session(&self) -> SessionInfo {
        self.shared.info()
    }

    fn require(&self, path: Path, version: Version) {
        let mut required = self.shared.required.lock();
        if required.as_ref().is_none_or(|(known, at)| *known != path || version >= *at) {
            *required = Some((path, version));
        }
    }

    async fn read(&self, path: &Path) -> Result<Option<Document>, ReadError> {
        let paths = vec![path.clone()];
        let mut documents = self.call(|link| async move { link.read_many(paths).await }).await?;
        Ok(documents.pop().flatten())
    }

    async fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, ReadError> {
        // Pipeline all chunks: while this session writes, each response waits for the writes before
        // it.
        let asked = paths.chunks(READ_BATCH_MAX).map(|paths| {
            let paths = paths.to_vec();
            self.call(|link| async move { link.read_many(paths).await })
        });
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
    }

    async fn children(&self, path: &Path) -> Result<Vec<String>, ReadError> {
        let path = path.clone();
        self.call(|link| async move { link.children(path).await }).await
    }

    async fn sync(&self) -> Result<(), ReadError> {
        self.call(|link| async move { link.sync().await }).await?;
        self.flush_changes().await;
        Ok(())
    }

    async fn sync_without_quorum(&self) -> Result<(), ReadError> {
        self.call(|link| async move { link.sync_without_quorum().await }).await?;
        self.flush_changes().await;
        Ok(())
    }

    async fn write(&self, mut writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let bytes = Write::total_bytes(&writes);
        if bytes > WRITE_BYTES_MAX {
            let reason = format!("a write of {bytes} bytes is over the limit of {WRITE_BYTES_MAX}");
            return Err(WriteError::Invalid(reason));
        }
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        let added = AddedSteps::insert_into(&mut writes);
        added.hide_in(self.send_writes(writes).await)
    }

    async fn make_parents(&self, path: &Path) -> Result<(), WriteError> {
        let found = self.read(path).await.map_err(|error| match error {
            ReadError::Unavailable(reason) => WriteError::Undecided(reason),
            ReadError::SessionOver => WriteError::SessionOver,
            ReadError::Denied(reason) => WriteError::Invalid(reason),
        })?;
        if found.is_some() {
            return Ok(());
        }
        let mut missing: Vec<Path> =
            std::iter::successors(Some(path.clone()), Path::parent).collect();
        missing.retain(|path| path.0 != "/");
        for path in missing.into_iter().rev() {
            let create = Write::Create { path, bytes: bytes::Bytes::new(), ephemeral: false };
            match self.send_writes(vec![create]).await {
                Ok(_) | Err(WriteError::Refused { conflict: Conflict::Exists, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn watch(&self, watched: &[Path]) -> Result<mpsc::Receiver<SessionEvent>, ReadError> {
        let _watching = self.shared.watching.lock().await;
        let link = match self.shared.link() {
            Ok(link) => Some(link),
            Err(ReadError::SessionOver) => return Err(ReadError::SessionOver),
            // The keeper sets the subscribed watches when it reattaches, before it reports
            // `Connected`.
            Err(_) => None,
        };
        let first = link.is_none().then_some(SessionEvent::Disconnected);
        let receiver = self.shared.subscribers.add(watched, first);
        let Some(link) = link else { return Ok(receiver) };
        let prefixes: BTreeSet<Path> = watched.iter().cloned().collect();
        for set in join_all(prefixes.into_iter().map(|prefix| link.watch(prefix))).await {
            match set {
                Ok(()) => {}
                Err(ReadError::Denied(reason)) => return Err(ReadError::Denied(reason)),
                // The link was lost. The keeper sets the watch when it reattaches.
                Err(_) => link.disconnect(),
            }
        }
        Ok(receiver)
    }

    async fn close(&self) -> Result<(), ReadError> {
        // Stop the keeper first, or it would treat the closed link as lost and reattach.
        self.shared.released.cancel();
        let closed = self.close_within(self.shared.info().timeout).await;
        self.shared.release();
        closed
    }
}
