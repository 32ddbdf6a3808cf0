//! The embedded coordinator's runtime: wraps the state machine in a lock and adds the clock,
//! randomness, storage and connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

use super::state_machine::{
    ConnectionId, Core, Moment, Notification, Secret, SessionGone, WatchMode,
};
use super::store::Store;
use super::tree::{Change, SessionId, Tree};
use super::write_log::Appender;
use crate::coordinator::{Document, Path, ReadError, Version, Write, WriteError};
use crate::session::CHANGES_MAX;

/// The shortest interval between checks for expired sessions.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug)]
pub(crate) struct Hub {
    started: Instant,
    state: Mutex<State>,
    log: Option<Appender>,
}

#[derive(Debug)]
struct State {
    core: Core,
    store: Option<Store>,
    connections: BTreeMap<ConnectionId, ConnectionEntry>,
    next_connection: u64,
    /// Refuses all connections.
    offline: bool,
    /// How many upcoming writes lose their connection: after (reply) or before (request) they are
    /// applied.
    replies_to_lose: u32,
    requests_to_lose: u32,
}

/// The hub's record of one connection.
#[derive(Debug)]
struct ConnectionEntry {
    session: SessionId,
    changes: mpsc::Sender<Path>,
    closed: CancellationToken,
    /// An in-process connection, which needs no pings.
    local: bool,
}

/// The client's handle to a connection. Dropping it disconnects.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) hub: Arc<Hub>,
    pub(crate) id: ConnectionId,
    pub(crate) session: SessionId,
    pub(crate) secret: Secret,
    pub(crate) timeout: Duration,
    /// Cancelled when the hub closes the connection.
    pub(crate) closed: CancellationToken,
}

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Offline,
    SessionGone,
}

impl Hub {
    pub(crate) fn start(
        tree: Tree,
        store: Option<Store>,
        log: Option<Appender>,
        shortest: Duration,
        longest: Duration,
    ) -> Arc<Hub> {
        let state = State {
            core: Core::new(tree, shortest, longest),
            store,
            connections: BTreeMap::new(),
            next_connection: 0,
            offline: false,
            replies_to_lose: 0,
            requests_to_lose: 0,
        };
        let hub = Arc::new(Hub { started: Instant::now(), state: Mutex::new(state), log });
        tokio::spawn(run_expiry_loop(
            Arc::downgrade(&hub),
            EXPIRY_CHECK_INTERVAL.max(shortest / 16),
        ));
        hub
    }

    /// Opens a session or moves one to a new connection. Watched changes arrive on the receiver.
    pub(crate) fn connect(
        self: &Arc<Self>,
        session: Option<(SessionId, Secret)>,
        requested: Duration,
        local: bool,
    ) -> Result<(Connection, mpsc::Receiver<Path>), Refusal> {
        let now = self.now();
        let mut state = self.lock();
        if state.offline {
            return Err(Refusal::Offline);
        }
        state.next_connection += 1;
        let id = ConnectionId(state.next_connection);
        let (session, secret, timeout) = match session {
            Some((session, secret)) => {
                let (timeout, lost) = state
                    .core
                    .attach(now, session, secret, id)
                    .map_err(|SessionGone| Refusal::SessionGone)?;
                state.disconnect(lost);
                (session, secret, timeout)
            }
            None => {
                // Positive, like ZooKeeper's session ids.
                let session = SessionId(rand::random_range(1..i64::MAX));
                let secret = Secret(rand::random());
                (session, secret, state.core.open(now, session, secret, requested, id))
            }
        };
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        let closed = CancellationToken::new();
        state.connections.insert(
            id,
            ConnectionEntry { session, changes: sender, closed: closed.clone(), local },
        );
        drop(state);
        Ok((Connection { hub: Arc::clone(self), id, session, secret, timeout, closed }, changes))
    }

    /// Returns `answer` once the tree that it came from is durable.
    pub(crate) async fn when_saved<T>(&self, answer: T) -> Result<T, ReadError> {
        if let Some(log) = &self.log {
            log.until_saved().await?;
        }
        Ok(answer)
    }

    pub(crate) fn go_offline(&self) {
        let mut state = self.lock();
        state.offline = true;
        state.disconnect_all();
    }

    /// As after an ensemble restart, every session gets its full timeout again.
    pub(crate) fn go_online(&self) {
        let now = self.now();
        let mut state = self.lock();
        state.offline = false;
        state.core.reset_session_timers(now);
    }

    /// Expires a session immediately. Returns `false` if it does not exist.
    pub(crate) fn expire(&self, session: i64) -> bool {
        let mut state = self.lock();
        let known = state.core.has_session(SessionId(session));
        state.end(SessionId(session));
        known
    }

    pub(crate) fn lose_replies(&self, writes: u32) {
        self.lock().replies_to_lose = writes;
    }

    pub(crate) fn lose_requests(&self, writes: u32) {
        self.lock().requests_to_lose = writes;
    }

    pub(crate) fn set_watches(&self, watches: WatchMode) {
        let mut state = self.lock();
        let notices = state.core.set_watches(watches);
        state.send(notices);
    }

    pub(crate) fn serve_stale(&self) {
        self.lock().core.serve_stale();
    }

    /// Closes every connection. Clients may reconnect at once.
    pub(crate) fn disconnect_all(&self) {
        self.lock().disconnect_all();
    }

    fn expire_overdue(&self) {
        let now = self.now();
        let mut state = self.lock();
        // An ensemble that is down expires no sessions.
        if state.offline {
            return;
        }
        let State { core, connections, .. } = &mut *state;
        for (id, line) in connections.iter().filter(|(_, line)| line.local) {
            // The session moved or ended. Its next request reports that.
            if let Err(SessionGone) = core.heartbeat(now, line.session, *id) {
                continue;
            }
        }
        for session in state.core.expired_sessions(now) {
            debug!(
                session.id = format!("{:#x}", session.0),
                "embedded coordinator session expired"
            );
            state.end(session);
        }
    }

    fn now(&self) -> Moment {
        self.started.elapsed()
    }

    /// Ignores poisoning: the tree rolls back a failed write before it returns.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn disconnect(&mut self, connection: Option<ConnectionId>) {
        let Some(id) = connection else { return };
        if let Some(line) = self.connections.remove(&id) {
            line.closed.cancel();
            self.core.detach(line.session, id);
        }
    }

    fn disconnect_all(&mut self) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            self.disconnect(Some(id));
        }
    }

    fn end(&mut self, session: SessionId) {
        let (changes, connection) = self.core.end(session);
        self.disconnect(connection);
        let notices = self.core.notify(&changes);
        self.send(notices);
    }

    fn send(&mut self, notices: Vec<Notification>) {
        for (id, path) in notices {
            // Disconnect a slow client. It knows that it missed changes and rereads everything on
            // reconnect.
            let full =
                self.connections.get(&id).is_some_and(|line| line.changes.try_send(path).is_err());
            if full {
                self.disconnect(Some(id));
            }
        }
    }

    /// Makes a write durable before any client learns of it.
    fn persist(&mut self, changes: &[Change]) -> Result<(), WriteError> {
        let Some(store) = &mut self.store else { return Ok(()) };
        let Err(failure) = store.append(changes, self.core.tree()) else { return Ok(()) };
        // Stop serving: later writes could depend on one that a restart would lose.
        error!(%failure, "embedded coordinator failed to store a write; stopping");
        self.offline = true;
        self.disconnect_all();
        Err(WriteError::Undecided(failure.to_string()))
    }
}

impl Connection {
    /// Resets the session's expiry timer.
    pub(crate) fn heartbeat(&self) -> Result<(), SessionGone> {
        let now = self.hub.now();
        self.hub.lock().core.heartbeat(now, self.session, self.id)
    }

    pub(crate) fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, SessionGone> {
        let mut state = self.hub.lock();
        paths.iter().map(|path| state.core.read(self.session, self.id, path)).collect()
    }

    pub(crate) fn children(&self, path: &Path) -> Result<Vec<String>, SessionGone> {
        self.hub.lock().core.children(self.session, self.id, path)
    }

    pub(crate) fn sync(&self) -> Result<(), SessionGone> {
        self.hub.lock().core.sync(self.session, self.id)
    }

    pub(crate) fn watch(&self, prefix: Path) -> Result<(), SessionGone> {
        self.hub.lock().core.watch(self.session, self.id, prefix)
    }

    pub(crate) fn write(&self, writes: &[Write]) -> Result<Vec<Option<Version>>, WriteError> {
        let lost = || WriteError::Undecided("the connection was lost".to_owned());
        let mut state = self.hub.lock();
        if state.requests_to_lose > 0 {
            state.requests_to_lose -= 1;
            state.disconnect(Some(self.id));
            return Err(lost());
        }
        let written = state
            .core
            .write(self.session, self.id, writes)
            .map_err(|SessionGone| WriteError::SessionOver)?;
        let (versions, changes) = written.map_err(|refused| WriteError::Refused {
            index: refused.index,
            conflict: refused.conflict,
        })?;
        state.persist(&changes)?;
        if let Some(log) = &self.hub.log {
            log.append(&changes);
        }
        let notices = state.core.notify(&changes);
        if state.replies_to_lose > 0 {
            state.replies_to_lose -= 1;
            state.disconnect(Some(self.id));
            state.send(notices);
            return Err(lost());
        }
        state.send(notices);
        Ok(versions)
    }

    /// Ends the session.
    pub(crate) fn close(&self) -> Result<(), SessionGone> {
        let mut state = self.hub.lock();
        state.core.heartbeat(self.hub.now(), self.session, self.id)?;
        state.end(self.session);
        Ok(())
    }

    /// Closes the connection. The session stays alive.
    pub(crate) fn disconnect(&self) {
        self.hub.lock().disconnect(Some(self.id));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.disconnect();
    }
}

async fn run_expiry_loop(hub: std::sync::Weak<Hub>, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(hub) = hub.upgrade() else { return };
        hub.expire_overdue();
    }
}
