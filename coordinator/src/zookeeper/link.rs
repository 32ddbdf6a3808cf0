//! One connection to ZooKeeper: a library client that is dropped at its first disconnect. The
//! session continues on the next connection.
//!
//! Left alone, the library would reconnect, send an unbounded backlog of requests, lose the
//! watches, and eventually declare the session expired by its own clock.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use zookeeper_client as zk;

use super::errors::{NO_WATCHES_HINT, read_error, write_error};
use crate::coordinator::{Document, Path, ReadError, Version, Write, WriteError};
use crate::session::{CHANGES_MAX, Link};

/// Maximum flush requests queued for one watcher. Further syncs wait.
const FLUSHES_MAX: usize = 16;

/// Documents per multi-read. Each request has a fixed cost in server thread switches, and each
/// response must fit in memory on both sides: a document can reach 1 MB, though few do.
const MULTI_READ_MAX: usize = 32;

/// The expected version that matches every version of a znode.
const ANY_VERSION: i32 = -1;

/// A dedicated runtime for the library's tasks, which is the only reliable way to stop them and
/// their queued requests. Stopping it closes the socket without ending the session.
#[derive(Debug)]
pub(crate) struct Worker {
    runtime: Mutex<Option<Runtime>>,
}

impl Worker {
    pub(crate) fn start() -> io::Result<Worker> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("zookeeper")
            .enable_all()
            .build()?;
        Ok(Worker { runtime: Mutex::new(Some(runtime)) })
    }

    /// Runs `work` on the worker. `None` if the worker stopped first.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let running = self.runtime.lock().as_ref()?.spawn(work);
        running.await.ok()
    }

    /// Keeps `client` until the worker stops. Dropped sooner, it would close its session.
    pub(crate) fn abandon(&self, client: zk::Client) {
        self.spawn(async move {
            let _client = client;
            std::future::pending().await
        });
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = self.runtime.lock().as_ref() {
            drop(runtime.spawn(work));
        }
    }

    fn end(&self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end();
    }
}

pub(crate) struct ZooKeeperLink {
    worker: Worker,
    /// `None` once the session is closing. The library closes it when the last clone is dropped.
    client: Mutex<Option<zk::Client>>,
    states: zk::StateWatcher,
    acls: [zk::Acl; 1],
    /// The watched prefixes, each with a channel to flush its watcher.
    watched: Mutex<HashMap<Path, mpsc::Sender<oneshot::Sender<()>>>>,
    changes: mpsc::Sender<Path>,
    cut: CancellationToken,
    refuses_watches: AtomicBool,
}

/// Leaves out the ACL, which holds the hash of a password.
impl std::fmt::Debug for ZooKeeperLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ZooKeeperLink").field("client", &self.client).finish_non_exhaustive()
    }
}

impl ZooKeeperLink {
    pub(crate) fn new(
        worker: Worker,
        client: zk::Client,
        acls: [zk::Acl; 1],
    ) -> (Self, mpsc::Receiver<Path>) {
        let (changes, changed) = mpsc::channel(CHANGES_MAX);
        let states = client.state_watcher();
        let (client, watched, cut) =
            (Mutex::new(Some(client)), Mutex::default(), CancellationToken::new());
        let refuses_watches = AtomicBool::new(false);
        (Self { worker, client, states, acls, watched, changes, cut, refuses_watches }, changed)
    }

    fn client(&self) -> Result<zk::Client, ReadError> {
        let lost = || ReadError::Unavailable("the connection was lost".to_owned());
        if self.cut.is_cancelled() {
            return Err(lost());
        }
        self.client.lock().clone().ok_or_else(lost)
    }

    /// Waits for a response, or fails when the connection closes.
    async fn await_response<T>(&self, answer: impl Future<Output = T>) -> Result<T, ReadError> {
        tokio::select! {
            answer = answer => Ok(answer),
            () = self.cut.cancelled() => Err(ReadError::Unavailable("the connection was lost".to_owned())),
        }
    }

    /// Waits for the watcher tasks, which may still hold changes that arrived before a response.
    async fn flush_watchers(&self) -> Result<(), ReadError> {
        let watchers: Vec<_> = self.watched.lock().values().cloned().collect();
        // All at once, because each round trip to the worker costs two thread switches.
        let flushes = watchers.iter().map(|watcher| async move {
            let (flush_done, done) = oneshot::channel();
            if watcher.send(flush_done).await.is_ok() {
                drop(done.await);
            }
        });
        self.await_response(join_all(flushes)).await?;
        Ok(())
    }

    async fn commit(&self, writes: Vec<Write>) -> Result<Vec<zk::MultiWriteResult>, WriteError> {
        let undecided = |error: ReadError| WriteError::Undecided(error.to_string());
        let client = self.client().map_err(undecided)?;
        let committed = async {
            let mut multi = client.new_multi_writer();
            for (index, write) in writes.iter().enumerate() {
                add(&mut multi, write, zk::Acls::new(&self.acls)).map_err(|error| {
                    write_error(zk::MultiWriteError::OperationFailed { index, source: error })
                })?;
            }
            multi.commit().await.map_err(write_error)
        };
        self.await_response(committed).await.map_err(undecided)?
    }
}

fn add(
    multi: &mut zk::MultiWriter<'_>,
    write: &Write,
    acls: zk::Acls<'_>,
) -> Result<(), zk::Error> {
    match write {
        Write::Create { path, bytes, ephemeral } => {
            let mode =
                if *ephemeral { zk::CreateMode::Ephemeral } else { zk::CreateMode::Persistent };
            multi.add_create(&path.0, bytes, &mode.with_acls(acls))
        }
        Write::Set { path, bytes, version } => multi.add_set_data(&path.0, bytes, Some(version.0)),
        Write::Delete { path, version } => {
            multi.add_delete(&path.0, version.map(|version| version.0))
        }
        Write::Check { path, version } => multi.add_check_version(&path.0, version.0),
    }
}

/// Commits a transaction that changes nothing, which only a server with a quorum can do.
///
/// ZooKeeper's own `sync` involves only the leader, and a deposed leader answers it for up to
/// `syncLimit` ticks. The library also resets the last seen zxid when it attaches to a session, so
/// such a server would show an older tree than this session has already read.
async fn quorum_barrier(client: &zk::Client) -> Result<(), zk::Error> {
    let mut multi = client.new_multi_writer();
    multi.add_check_version("/", ANY_VERSION)?;
    match multi.commit().await {
        // A quorum also commits a multi whose check fails.
        Ok(_)
        | Err(zk::MultiWriteError::OperationFailed {
            source: zk::Error::NoNode | zk::Error::NoAuth,
            ..
        }) => Ok(()),
        Err(
            zk::MultiWriteError::OperationFailed { source, .. }
            | zk::MultiWriteError::RequestFailed { source },
        ) => Err(source),
    }
}

/// Sends a multi-read immediately, even before the future is polled.
fn read<'a>(
    client: &'a zk::Client,
    paths: &[Path],
) -> impl Future<Output = Result<Vec<zk::MultiReadResult>, zk::Error>> + use<'a> {
    let mut reads = client.new_multi_reader();
    let named = paths.iter().try_for_each(|path| reads.add_get_data(&path.0));
    let answer = named.map(|()| reads.commit());
    async move { answer?.await }
}

fn version(result: &zk::MultiWriteResult) -> Option<Version> {
    match result {
        // ZooKeeper omits the version of a document created in a multi. It is always zero.
        zk::MultiWriteResult::Create { .. } => Some(Version(0)),
        zk::MultiWriteResult::SetData { stat } => Some(Version(stat.version)),
        // Deletes, checks, and any kinds that the library adds later.
        _ => None,
    }
}

#[async_trait]
impl Link for ZooKeeperLink {
    async fn read_many(&self, paths: Vec<Path>) -> Result<Vec<Option<Document>>, ReadError> {
        let client = self.client()?;
        let session = client.session_id().0;
        // Pipelined: all requests are sent in order before the first response is awaited.
        let reads: Vec<_> =
            paths.chunks(MULTI_READ_MAX).map(|paths| read(&client, paths)).collect();
        let answers = self.await_response(join_all(reads)).await?;
        let document = |bytes: Vec<u8>, stat: zk::Stat| Document {
            bytes: bytes.into(),
            version: Version(stat.version),
            own_ephemeral: stat.ephemeral_owner == session,
        };
        let mut documents = Vec::with_capacity(paths.len());
        for answer in answers {
            for result in answer.map_err(read_error)? {
                documents.push(match result {
                    zk::MultiReadResult::Data { data, stat } => Some(document(data, stat)),
                    zk::MultiReadResult::Error { err: zk::Error::NoNode } => None,
                    zk::MultiReadResult::Error { err } => return Err(read_error(err)),
                    other => {
                        let what = format!("a read was answered with {other:?}");
                        return Err(ReadError::Unavailable(what));
                    }
                });
            }
        }
        if documents.len() != paths.len() {
            let what = format!("{} reads returned {} results", paths.len(), documents.len());
            return Err(ReadError::Unavailable(what));
        }
        Ok(documents)
    }

    async fn children(&self, path: Path) -> Result<Vec<String>, ReadError> {
        let client = self.client()?;
        match self.await_response(client.list_children(&path.0)).await? {
            Ok(children) => Ok(children),
            Err(zk::Error::NoNode) => Ok(Vec::new()),
            Err(error) => Err(read_error(error)),
        }
    }

    async fn sync(&self) -> Result<(), ReadError> {
        let client = self.client()?;
        self.await_response(quorum_barrier(&client)).await?.map_err(read_error)?;
        self.flush_watchers().await
    }

    async fn sync_without_quorum(&self) -> Result<(), ReadError> {
        let client = self.client()?;
        self.await_response(client.sync("/")).await?.map_err(read_error)?;
        self.flush_watchers().await
    }

    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        Ok(self.commit(writes).await?.iter().map(version).collect())
    }

    async fn watch(&self, prefix: Path) -> Result<(), ReadError> {
        if self.watched.lock().contains_key(&prefix) {
            return Ok(());
        }
        let client = self.client()?;
        let watching = client.watch(&prefix.0, zk::AddWatchMode::PersistentRecursive);
        let answer = self.await_response(watching).await?;
        // A server reports any exception of its watch manager with this code.
        if matches!(answer, Err(zk::Error::MarshallingError)) {
            self.refuses_watches.store(true, Ordering::Relaxed);
        }
        let watcher = answer.map_err(read_error)?;
        let (flush, flushes) = mpsc::channel(FLUSHES_MAX);
        self.watched.lock().insert(prefix, flush);
        self.worker.spawn(forward_changes(watcher, self.changes.clone(), flushes));
        Ok(())
    }

    fn misconfiguration(&self) -> Option<&'static str> {
        self.refuses_watches.load(Ordering::Relaxed).then_some(NO_WATCHES_HINT)
    }

    async fn lost(&self) -> String {
        let mut states = self.states.clone();
        // The state may have changed already. Any change counts as a loss, even back to connected,
        // because events may have been missed.
        if states.peek_state() != zk::SessionState::SyncConnected {
            return format!("the connection is {}", states.peek_state());
        }
        tokio::select! {
            state = states.changed() => format!("the connection became {state}"),
            () = self.cut.cancelled() => "closed by the client".to_owned(),
        }
    }

    async fn close(&self) -> Result<(), ReadError> {
        let mut states = self.states.clone();
        drop(self.client.lock().take());
        // If the process exits before this completes, the session's ephemerals stay until its
        // timeout.
        loop {
            match states.peek_state() {
                zk::SessionState::Closed | zk::SessionState::Expired => break,
                zk::SessionState::SyncConnected => {}
                other => return Err(ReadError::Unavailable(format!("the connection is {other}"))),
            }
            self.await_response(states.changed()).await?;
        }
        self.disconnect();
        Ok(())
    }

    fn disconnect(&self) {
        self.cut.cancel();
        self.worker.end();
    }
}

/// Forwards changes until the connection ends, and completes a flush once none is pending.
async fn forward_changes(
    mut watcher: zk::PersistentWatcher,
    changes: mpsc::Sender<Path>,
    mut flushes: mpsc::Receiver<oneshot::Sender<()>>,
) {
    loop {
        let event = tokio::select! {
            // Biased, so that a flush completes only when no change is pending.
            biased;
            event = watcher.changed() => event,
            Some(flush_done) = flushes.recv() => {
                drop(flush_done);
                continue;
            }
        };
        match event.event_type {
            // The library panics if the watcher is polled after termination.
            zk::EventType::Session if event.session_state.is_terminated() => return,
            zk::EventType::Session => {}
            zk::EventType::NodeCreated
            | zk::EventType::NodeDeleted
            | zk::EventType::NodeDataChanged
            | zk::EventType::NodeChildrenChanged => {
                let path = if event.path.is_empty() { "/".to_owned() } else { event.path };
                if changes.send(Path(path)).await.is_err() {
                    return;
                }
            }
        }
    }
}
