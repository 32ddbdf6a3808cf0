//! The manifest's own thread. The journal thread only notes changes in memory, so no confirm waits
//! for the manifest's writes.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tracing::error;

use super::{Changes, ManifestFiles};
use crate::shared::{Shared, Work};

/// How long changes gather. With the write, the manifest lags by about a second at most.
const DELAY: Duration = Duration::from_millis(900);

/// The changes that are not written yet. They hold at most one item per log and per segment.
#[derive(Default)]
pub struct PendingChanges {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Default)]
struct State {
    changes: Changes,
    /// When to write them. `None` if there are none.
    due: Option<Instant>,
    is_closed: bool,
}

impl PendingChanges {
    /// Adds changes, which are written together. They are due at once if they are urgent.
    pub fn add(&self, now: Instant, is_urgent: bool, add: impl FnOnce(&mut Changes)) {
        let mut state = self.state.lock();
        add(&mut state.changes);
        let due = if is_urgent { now } else { now + DELAY };
        if !state.changes.is_empty() && state.due.is_none_or(|earlier| due < earlier) {
            state.due = Some(due);
            self.wake.notify_one();
        }
    }

    /// Makes the thread write what is pending, and end.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.wake.notify_one();
    }

    /// Makes the thread end without another write.
    pub fn abort(&self) {
        *self.state.lock() = State { is_closed: true, ..State::default() };
        self.wake.notify_one();
    }

    fn take_if_due(&self, now: Instant) -> Option<Changes> {
        let mut state = self.state.lock();
        let is_closed = state.is_closed;
        state.due.take_if(|due| *due <= now || is_closed)?;
        Some(std::mem::take(&mut state.changes))
    }

    /// Waits until changes are due. Returns `false` if no more will be.
    fn wait(&self) -> bool {
        let mut state = self.state.lock();
        while !state.is_closed {
            let left = state.due.map(|due| due.saturating_duration_since(Instant::now()));
            match left {
                Some(Duration::ZERO) => break,
                Some(left) => {
                    self.wake.wait_for(&mut state, left);
                }
                None => self.wake.wait(&mut state),
            }
        }
        state.due.is_some()
    }
}

/// Writes the pending changes.
pub struct ManifestWriter {
    shared: Arc<Shared>,
    files: ManifestFiles,
}

impl ManifestWriter {
    pub fn new(shared: Arc<Shared>, files: ManifestFiles) -> ManifestWriter {
        ManifestWriter { shared, files }
    }

    /// Runs until closed. A failure also ends the journal, which could free no more segments.
    pub fn run(mut self) {
        while self.shared.manifest.wait() {
            if let Err(failure) = self.write_if_due(Instant::now()) {
                error!(error = %failure, "the journal's manifest cannot be written");
                return self.shared.send(Work::SyncFailed(failure));
            }
        }
    }

    /// Writes the changes that are due, and lets the compactor free the segments that they unlist.
    pub fn write_if_due(&mut self, now: Instant) -> io::Result<()> {
        let Some(changes) = self.shared.manifest.take_if_due(now) else { return Ok(()) };
        self.files.write(&changes)?;
        for segment in changes.unlisted_segments() {
            self.shared.send(Work::Released { segment });
        }
        Ok(())
    }
}
