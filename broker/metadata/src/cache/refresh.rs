//! Refreshing the cache on demand, and reads that go to the coordinator instead of the cache.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_routing::freshness::{GAP, SILENT_PEER_WAIT};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::own_write::OwnWrite;
use super::tree::Tree;
use super::{Catalog, Command};

/// Deadline of a declaration. Below the client's default of 30 s, so that the client gets the
/// response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay before retrying a read or checking an undecided write again.
pub const RETRY_DELAY: Duration = Duration::from_millis(50);

/// For how long after the start of a sync the cache answers repeated declarations.
const SYNC_LIFETIME: Duration = Duration::from_secs(1);

// A delete that skips this broker is answered later than that (G29).
const _: () = assert!(SYNC_LIFETIME.as_millis() < SILENT_PEER_WAIT.as_millis());

impl Catalog {
    /// Whether the cache may confirm that these exchanges, or a binding between them, still exist.
    /// It has every delete that has been answered: either the delete waited until this broker had
    /// loaded it, or it waited for longer than the last sync is old. No delete of an auto-delete
    /// exchange waits, so those are excluded.
    #[must_use]
    pub fn may_confirm_redeclare(&self, host: &VirtualHost, exchanges: &[&ExchangeName]) -> bool {
        let synced_at = *self.shared.synced_at.lock();
        let is_recent = synced_at.is_some_and(|at| at.elapsed() < SYNC_LIFETIME);
        if !is_recent || !self.is_connected() || !self.is_up_to_date() {
            return false;
        }
        let tree = self.tree();
        exchanges.iter().all(|name| {
            tree.exchange_record(host, name).is_some_and(|record| !record.options.auto_delete)
        })
    }

    /// Whether a read from the coordinator has lasted 1.5 s. A peer may soon skip this broker.
    #[must_use]
    pub fn is_stuck_reading(&self) -> bool {
        self.shared.reading_since().is_some_and(|since| since.elapsed() >= GAP)
    }

    /// Catches up for at most `time` after a cache miss, in case the object was just declared
    /// through another broker.
    pub async fn try_catch_up(&self, time: Duration) {
        if self.shared.connected().is_some()
            && let Err(error) = self.catch_up(Instant::now() + time).await
        {
            tracing::debug!(error = %error.message, "the metadata cache did not catch up in time");
        }
    }

    /// Brings the cache up to date with everything committed before this call, unless the server
    /// follows a deposed ZooKeeper leader. A decision that must hold then needs a conditional write.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), ErrorBody> {
        self.await_catch_up(Command::CatchUp, deadline).await
    }

    /// Like [`Catalog::catch_up`], but it fails on a deposed ZooKeeper leader, and costs as much as a
    /// small write.
    pub(super) async fn catch_up_with_quorum(&self, deadline: Instant) -> Result<(), ErrorBody> {
        self.await_catch_up(Command::CatchUpWithQuorum, deadline).await
    }

    async fn await_catch_up(
        &self,
        command: fn(oneshot::Sender<()>) -> Command,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        self.update_cache(command, deadline).await.ok_or_else(unavailable)
    }

    /// Reads these paths into the cache, so that a declaration can be used immediately.
    pub(crate) async fn refresh_paths(&self, paths: Vec<Path>, deadline: Instant) {
        if !self.try_refresh_paths(paths, deadline).await {
            tracing::debug!("the declaration is not in the cache yet; the watch will load it");
        }
    }

    /// Like [`Catalog::refresh_paths`], after a write of this broker. The watch usually loads a write
    /// before it is answered, so the paths are read only unless `is_loaded` holds.
    pub(crate) async fn load_written(
        &self,
        paths: Vec<Path>,
        is_loaded: impl Fn(&Tree) -> bool + Send + Sync + 'static,
        deadline: Instant,
    ) {
        let command = |reply| Command::RefreshUnless(Box::new(is_loaded), paths, reply);
        if !self.update_cache(command, deadline).await {
            tracing::debug!("the write is not in the cache yet; the watch will load it");
        }
    }

    /// Like [`Catalog::refresh_paths`]. Returns whether the paths were read before the deadline.
    pub(crate) async fn try_refresh_paths(&self, paths: Vec<Path>, deadline: Instant) -> bool {
        self.update_cache(|reply| Command::Refresh(paths, reply), deadline).await
    }

    /// Puts a committed write into the cache. Returns whether it got there before the deadline;
    /// otherwise the watch loads it later.
    pub(crate) async fn cache_own_write(&self, write: OwnWrite, deadline: Instant) -> bool {
        self.update_cache(|reply| Command::Written(write, reply), deadline).await
    }

    /// Sends a command to the watcher. Returns whether it replied before the deadline.
    pub(super) async fn update_cache(
        &self,
        command: impl FnOnce(oneshot::Sender<()>) -> Command,
        deadline: Instant,
    ) -> bool {
        let (reply, entered) = oneshot::channel();
        let is_done = async {
            self.shared.commands.send(command(reply)).await.is_ok() && entered.await.is_ok()
        };
        tokio::time::timeout_at(deadline, is_done).await.unwrap_or(false)
    }

    /// Runs `read`, retrying while the session is reported as connected, since it may be switching
    /// servers.
    ///
    /// # Errors
    /// The coordinator is unreachable.
    pub(crate) async fn read_with_retry<T, R, F>(
        &self,
        deadline: Instant,
        read: R,
    ) -> Result<T, ErrorBody>
    where
        R: Fn(Arc<dyn Coordinator>) -> F,
        F: Future<Output = Result<T, ReadError>>,
    {
        loop {
            let session = self.shared.connected().ok_or_else(unavailable)?;
            match read(session).await {
                Ok(found) => return Ok(found),
                Err(ReadError::Denied(why)) => {
                    return Err(ErrorBody::not_done(ErrorCode::Internal, why));
                }
                Err(ReadError::Unavailable(_) | ReadError::SessionOver) => {}
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(unavailable());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// The error for an unreachable coordinator when nothing was sent.
pub fn unavailable() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::CoordinatorUnavailable,
        "the coordinator cannot be reached; publishing and consuming continue, but declarations must \
         wait: try again",
    )
}
