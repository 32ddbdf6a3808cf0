//! A link's status: written by the engine, and readable while the link runs.

use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};

use crate::Link;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Starting,
    Running,
    /// Connected, and holding messages that the target does not take, for this reason.
    Blocked(String),
    /// Not connected, for this reason.
    Failed(String),
}

/// No text in it contains a login. Counters start at zero with each [`Monitor`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub state: State,
    /// When the link entered that state. A new reason does not change it.
    pub since: SystemTime,
    /// Messages that the target has confirmed.
    pub forwarded: u64,
    /// Messages that were taken from the source and are not confirmed yet.
    pub pending: u64,
    /// Ready messages at the source, as last seen.
    pub backlog: Option<u64>,
    /// Forwarded messages that the target may have stored before.
    pub possible_duplicates: u64,
    /// Forwarded messages that the target exchange has dropped.
    pub unroutable: u64,
    /// The target deduplicates what this link resends.
    pub exactly_once: bool,
    /// The link has closed with messages that it had not moved. The source may not count them yet.
    pub has_returned_messages: bool,
    /// The addresses in use, or tried last.
    pub source_uri: String,
    pub target_uri: String,
}

/// A shared handle to a [`Status`].
#[derive(Clone, Debug)]
pub struct Monitor(Arc<Mutex<Status>>);

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor(Arc::new(Mutex::new(Status {
            state: State::Starting,
            since: SystemTime::now(),
            forwarded: 0,
            pending: 0,
            backlog: None,
            possible_duplicates: 0,
            unroutable: 0,
            exactly_once: false,
            has_returned_messages: false,
            source_uri: String::new(),
            target_uri: String::new(),
        })))
    }
}

impl Monitor {
    #[must_use]
    pub fn status(&self) -> Status {
        self.edit().clone()
    }

    pub(crate) fn edit(&self) -> MutexGuard<'_, Status> {
        self.0.lock()
    }

    /// Sets the state, and logs a change of its kind.
    pub(crate) fn enter(&self, Link { name, virtual_host, .. }: &Link, state: State) {
        let mut status = self.edit();
        if std::mem::discriminant(&status.state) != std::mem::discriminant(&state) {
            status.since = SystemTime::now();
            match &state {
                State::Starting => {}
                State::Running => tracing::info!(link = ?name, ?virtual_host, "a link is running"),
                State::Blocked(reason) => {
                    tracing::warn!(link = ?name, ?virtual_host, ?reason, "a link is blocked")
                }
                State::Failed(reason) => {
                    tracing::warn!(link = ?name, ?virtual_host, ?reason, "a link is down")
                }
            }
        }
        status.state = state;
    }
}
