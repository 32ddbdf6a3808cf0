//! The production embedded coordinator as a history's ensemble, with JSON documents, ephemeral
//! nodes, session expiry, delayed watches and stale reads. It stores the queue's state and the live
//! incarnations as a real cluster does.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Path, Version, Write, WriteError};
use bellwether_coordinator::embedded::{SessionHandle, SteppedCoordinator, WatchEvent};
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::BrokerIncarnation;
use bytes::Bytes;

use crate::world::SESSION_TIMEOUT_US;

/// The embedded coordinator and the brokers' sessions in it.
#[derive(Debug)]
pub struct Embedded {
    coordinator: SteppedCoordinator,
    /// The latest connection of each incarnation's session, including ended sessions.
    lines: BTreeMap<BrokerIncarnation, SessionHandle>,
    /// Whether each incarnation is connected and so sends heartbeats.
    connected: BTreeMap<BrokerIncarnation, bool>,
    /// The simulator's own session, which never ends. It acts as controller and observer.
    own: SessionHandle,
    notified: Vec<WatchEvent>,
    now: Duration,
}

impl Embedded {
    /// Creates a coordinator that holds `state`.
    ///
    /// # Panics
    /// If the coordinator refuses to create the documents.
    #[must_use]
    pub fn new(state: &QueueState) -> Embedded {
        let mut coordinator = SteppedCoordinator::new(Duration::from_micros(SESSION_TIMEOUT_US));
        let own = coordinator.open(Duration::ZERO);
        let make = |path: Path, bytes: Bytes| Write::Create { path, bytes, ephemeral: false };
        let writes = [
            make(path("/brokers"), Bytes::new()),
            make(path("/brokers/live"), Bytes::new()),
            make(path("/queues"), Bytes::new()),
            make(state_path(), state.to_bytes()),
        ];
        coordinator.write(own, &writes).expect("the coordinator is empty");
        let (lines, connected, notified) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        Embedded { coordinator, lines, connected, own, notified, now: Duration::ZERO }
    }

    /// Advances the time and sends a heartbeat for each connected session.
    pub fn advance_time(&mut self, now_us: u64) {
        self.now = Duration::from_micros(now_us);
        self.coordinator.heartbeat(self.now, self.own);
        for (incarnation, _) in self.connected.iter().filter(|(_, connected)| **connected) {
            if let Some(line) = self.lines.get(incarnation) {
                self.coordinator.heartbeat(self.now, *line);
            }
        }
    }

    pub fn outage_ended(&mut self, now_us: u64) {
        self.now = Duration::from_micros(now_us);
        self.coordinator.reset_session_timers(self.now);
    }

    /// Opens a session and creates its live path.
    ///
    /// # Panics
    /// If the path exists. Incarnations are never reused.
    pub fn register(&mut self, incarnation: BrokerIncarnation) {
        let line = self.coordinator.open(self.now);
        self.lines.insert(incarnation, line);
        self.connected.insert(incarnation, true);
        self.watch(line);
        let write =
            Write::Create { path: live_path(incarnation), bytes: Bytes::new(), ephemeral: true };
        let (_, notified) =
            self.coordinator.write(line, &[write]).expect("incarnations are unique");
        self.notified.extend(notified);
    }

    /// Reattaches the session on a new connection and restores its watches.
    pub fn connected(&mut self, incarnation: BrokerIncarnation) {
        let Some(line) = self.connection_of(incarnation) else { return };
        if let Some(next) = self.coordinator.attach(self.now, line) {
            self.lines.insert(incarnation, next);
            self.connected.insert(incarnation, true);
            self.watch(next);
        }
    }

    pub fn disconnected(&mut self, incarnation: BrokerIncarnation) {
        self.connected.insert(incarnation, false);
    }

    fn watch(&mut self, line: SessionHandle) {
        for prefix in ["/brokers/live", "/queues"] {
            self.coordinator
                .watch(line, path(prefix))
                .expect("a session that has just been attached");
        }
    }

    /// The current or last connection of an incarnation's session.
    #[must_use]
    pub fn connection_of(&self, incarnation: BrokerIncarnation) -> Option<SessionHandle> {
        self.lines.get(&incarnation).copied()
    }

    /// The incarnations whose sessions have timed out.
    #[must_use]
    pub fn overdue(&self) -> Vec<BrokerIncarnation> {
        let due = |line: &SessionHandle| self.coordinator.is_expired(self.now, *line);
        self.lines
            .iter()
            .filter(|(_, line)| due(line))
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    pub fn end_session(&mut self, incarnation: BrokerIncarnation) {
        if let Some(line) = self.connection_of(incarnation) {
            self.notified.extend(self.coordinator.end(line));
        }
    }

    /// Applies a compare-and-set sent on connection `on`, or with `None`, on the simulator's own.
    ///
    /// # Panics
    /// If the write fails for any reason other than its version or session.
    pub fn set(
        &mut self,
        on: Option<SessionHandle>,
        version: Version,
        state: &QueueState,
    ) -> Option<Version> {
        let write = Write::Set { path: state_path(), bytes: state.to_bytes(), version };
        match self.coordinator.write(on.unwrap_or(self.own), &[write]) {
            Ok((versions, notified)) => {
                self.notified.extend(notified);
                versions.first().copied().flatten()
            }
            Err(WriteError::Refused { .. } | WriteError::SessionOver) => None,
            Err(other) => panic!("{other}"),
        }
    }

    /// Reads the state in this incarnation's session. The result may be stale unless `synced`.
    pub fn read(
        &mut self,
        incarnation: BrokerIncarnation,
        synced: bool,
    ) -> Option<(QueueState, Version)> {
        let line = self.connection_of(incarnation)?;
        if synced {
            self.coordinator.sync(line).ok()?;
        }
        let document = self.coordinator.read(line, &state_path()).ok()??;
        Some((QueueState::parse(&document.bytes).expect("a state was written"), document.version))
    }

    /// Whether `reader` sees the live path of `incarnation`.
    pub fn sees(
        &mut self,
        reader: BrokerIncarnation,
        incarnation: BrokerIncarnation,
    ) -> Option<bool> {
        let line = self.connection_of(reader)?;
        self.coordinator.read(line, &live_path(incarnation)).ok().map(|found| found.is_some())
    }

    /// The current state, never stale.
    ///
    /// # Panics
    /// If the state is missing or unreadable.
    pub fn truth(&mut self) -> (QueueState, Version) {
        let document =
            self.coordinator.read(self.own, &state_path()).expect("this session never ends");
        let document = document.expect("the state is never deleted");
        (QueueState::parse(&document.bytes).expect("a state was written"), document.version)
    }

    /// The incarnations that were notified of a change since the last call.
    pub fn take_notified(&mut self) -> Vec<BrokerIncarnation> {
        let notified = std::mem::take(&mut self.notified);
        let is_notified = |line: &SessionHandle| notified.iter().any(|one| one.on(*line));
        self.lines
            .iter()
            .filter(|(_, line)| is_notified(line))
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    /// Makes the servers lag: each session keeps reading the current data until it syncs or writes.
    pub fn lags(&mut self) {
        self.coordinator.serve_stale();
        self.coordinator.sync(self.own).expect("this session never ends");
    }

    pub fn delay_notifications(&mut self) {
        self.coordinator.delay_changes();
    }

    pub fn resume_notifications(&mut self) {
        self.notified.extend(self.coordinator.resume_changes());
    }
}

fn path(text: &str) -> Path {
    Path(text.to_owned())
}

fn state_path() -> Path {
    path("/queues/state")
}

fn live_path(incarnation: BrokerIncarnation) -> Path {
    Path(format!("/brokers/live/{incarnation}"))
}
