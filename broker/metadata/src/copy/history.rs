//! Keeps the identity of the tree's history in the copy. A standalone broker has none,
//! because its tree cannot fork.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::copy::Change;
use bellwether_coordinator::rebuild::generation::Generation;
use bellwether_coordinator::rebuild::history::History;

use super::{MetadataCopy, State};

impl MetadataCopy {
    pub fn history(&self) -> Option<History> {
        self.state().history.clone()
    }

    /// Adds this session to the tree's history. A process saves its first session before it
    /// registers, so no log can hold an epoch of a tree that the copy does not know (G2).
    pub(super) async fn add_session(
        &self,
        session: &dyn Coordinator,
        generation: Generation,
    ) -> Result<(), RebuildError> {
        if self.state().is_standalone {
            return Ok(());
        }
        let own = (self.me.broker, self.position().unwrap_or_default().stamp);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        History::add_session(session, generation, own, now.as_millis() as u64).await?;
        self.read_history(session, generation).await?;
        let is_first = !std::mem::replace(&mut self.state().has_session, true);
        if !is_first || self.save().await.is_err() {
            // The saver reports a failure, and tries again.
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Reads the history again, or begins it if the tree has none.
    pub(super) async fn follow_history(
        &self,
        session: &dyn Coordinator,
    ) -> Result<(), RebuildError> {
        let Some(generation) = self.generation() else { return Ok(()) };
        if self.state().has_session {
            return self.read_history(session, generation).await;
        }
        self.add_session(session, generation).await
    }

    /// Durably empties the copy of a stray broker, which then joins like one without a copy.
    pub async fn discard(&self) -> io::Result<()> {
        let mut file = Arc::clone(&self.file).lock_owned().await;
        tokio::task::spawn_blocking(move || file.discard()).await??;
        *self.state() = State::default();
        Ok(())
    }

    async fn read_history(
        &self,
        session: &dyn Coordinator,
        generation: Generation,
    ) -> Result<(), RebuildError> {
        let stamp = self.position().unwrap_or_default().stamp;
        let history = History::read(session, generation).await?.as_seen_by(self.me.broker, stamp);
        let mut state = self.state();
        // Only the last one matters, and a stalled disk must not make them pile up.
        state.unsaved.retain(|change| !matches!(change, Change::History(_)));
        state.unsaved.push(Change::History(history.clone()));
        state.history = Some(history);
        Ok(())
    }
}
