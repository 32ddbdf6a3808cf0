//! Coordinator writes that are retried until their outcome is known: done, refused, or unknown if
//! the deadline passes first. Also read retries and cache refreshes for declarations.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Path, ReadError, Write, WriteError,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::metadata::cache::own_write::OwnWrite;
use crate::metadata::{Catalog, Command};

/// Deadline of a declaration. Below the client's default of 30 s, so that the client gets the
/// response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay before retrying a read or checking an undecided write again.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Done,
    /// Step `index` was refused; nothing was applied.
    Refused {
        index: usize,
        conflict: Conflict,
    },
}

impl Catalog {
    /// Sends a write and determines its outcome. The write must be conditional so that it applies
    /// at most once. `done` reads from the given session, after a sync, whether it has been applied
    /// by any broker.
    ///
    /// # Errors
    /// "Not done" if nothing was sent; "unknown" if the write is still undecided at `deadline`.
    pub(crate) async fn decide<D, F>(
        &self,
        writes: Vec<Write>,
        deadline: Instant,
        done: D,
    ) -> Result<Decision, ErrorBody>
    where
        D: Fn(Arc<dyn Coordinator>) -> F,
        F: Future<Output = Result<bool, ReadError>>,
    {
        self.decide_after(false, writes, deadline, done).await
    }

    /// Like `decide`. `sent` means that the write was sent before and its outcome is unknown.
    ///
    /// # Errors
    /// As for [`Catalog::decide`], but always "unknown" if the write was sent before.
    pub(crate) async fn decide_after<D, F>(
        &self,
        mut sent: bool,
        writes: Vec<Write>,
        deadline: Instant,
        done: D,
    ) -> Result<Decision, ErrorBody>
    where
        D: Fn(Arc<dyn Coordinator>) -> F,
        F: Future<Output = Result<bool, ReadError>>,
    {
        loop {
            // Resending is safe: every step is conditional, so the write applies at most once.
            let decision = match (self.send(sent, writes.clone(), deadline).await?, sent) {
                (Some(Decision::Done), _) => return Ok(Decision::Done),
                (Some(refused), false) => return Ok(refused),
                (decision, _) => decision,
            };
            // An earlier attempt may have been applied, so check for its effect.
            sent = true;
            match (self.was_applied(deadline, &done).await?, decision) {
                (true, _) => return Ok(Decision::Done),
                (false, Some(refused)) => return Ok(refused),
                (false, None) => self.pause(deadline).await?,
            }
        }
    }

    /// Like [`Catalog::decide`], for a write that must not be resent. `None` if its effect is not
    /// visible, in which case it may still have been applied and undone.
    pub(crate) async fn decide_once<D, F>(
        &self,
        writes: Vec<Write>,
        deadline: Instant,
        done: D,
    ) -> Result<Option<Decision>, ErrorBody>
    where
        D: Fn(Arc<dyn Coordinator>) -> F,
        F: Future<Output = Result<bool, ReadError>>,
    {
        match self.send(false, writes, deadline).await? {
            Some(decision) => Ok(Some(decision)),
            None => Ok(self.was_applied(deadline, &done).await?.then_some(Decision::Done)),
        }
    }

    /// Makes one attempt. `None` if there was no answer.
    async fn send(
        &self,
        sent: bool,
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Result<Option<Decision>, ErrorBody> {
        let session = match sent {
            true => self.wait_for_session(deadline).await?,
            false => self.shared.connected().ok_or_else(unavailable)?,
        };
        let answer = tokio::time::timeout_at(deadline, session.write(writes)).await;
        match answer.map_err(|_elapsed| timed_out())? {
            Ok(_) => Ok(Some(Decision::Done)),
            Err(WriteError::Refused { index, conflict }) => {
                Ok(Some(Decision::Refused { index, conflict }))
            }
            Err(WriteError::Invalid(why)) if sent => {
                Err(ErrorBody::unknown(ErrorCode::InvalidOption, why))
            }
            Err(WriteError::Invalid(why)) => {
                Err(ErrorBody::not_done(ErrorCode::InvalidOption, why))
            }
            Err(WriteError::Undecided(_) | WriteError::SessionOver) => Ok(None),
        }
    }

    /// Syncs and evaluates `done`.
    async fn was_applied<D, F>(&self, deadline: Instant, done: &D) -> Result<bool, ErrorBody>
    where
        D: Fn(Arc<dyn Coordinator>) -> F,
        F: Future<Output = Result<bool, ReadError>>,
    {
        loop {
            let session = self.wait_for_session(deadline).await?;
            let applied = async {
                session.sync().await?;
                done(session).await
            };
            match tokio::time::timeout_at(deadline, applied)
                .await
                .map_err(|_elapsed| timed_out())?
            {
                Ok(applied) => return Ok(applied),
                Err(_unread) => self.pause(deadline).await?,
            }
        }
    }

    /// Waits for a connected session on which to resolve an undecided write.
    async fn wait_for_session(&self, deadline: Instant) -> Result<Arc<dyn Coordinator>, ErrorBody> {
        loop {
            match self.shared.connected() {
                Some(session) => return Ok(session),
                None if self.shared.in_touch() => self.pause(deadline).await?,
                // This broker is isolated. The client can check or retry sooner through another
                // broker.
                None => return Err(timed_out()),
            }
        }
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

    /// Sleeps before a retry, or fails with "unknown" if the deadline would pass.
    async fn pause(&self, deadline: Instant) -> Result<(), ErrorBody> {
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(timed_out());
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Creates the parent directories of these documents.
    pub(crate) async fn create_parents(&self, paths: &[Path]) -> Result<(), ErrorBody> {
        let session = self.shared.connected().ok_or_else(unavailable)?;
        for dir in paths.iter().filter_map(Path::parent) {
            // Creating a directory is idempotent. An undecided result costs at most a refusal of
            // the next write.
            match session.make_parents(&dir).await {
                Ok(()) | Err(WriteError::Undecided(_)) => {}
                Err(WriteError::SessionOver | WriteError::Refused { .. }) => {
                    return Err(unavailable());
                }
                Err(WriteError::Invalid(why)) => {
                    return Err(ErrorBody::not_done(ErrorCode::InvalidOption, why));
                }
            }
        }
        Ok(())
    }

    /// Reads these paths into the cache, so that a declaration can be used immediately.
    pub(crate) async fn refresh_paths(&self, paths: Vec<Path>, deadline: Instant) {
        if !self.try_refresh_paths(paths, deadline).await {
            tracing::debug!("the declaration is not in the cache yet; the watch will load it");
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
    pub(in crate::metadata) async fn update_cache(
        &self,
        command: impl FnOnce(oneshot::Sender<()>) -> Command,
        deadline: Instant,
    ) -> bool {
        let (reply, entered) = oneshot::channel();
        self.shared.commands.send(command(reply)).await.is_ok()
            && matches!(tokio::time::timeout_at(deadline, entered).await, Ok(Ok(())))
    }

    /// Whether a declaration that failed with `error` may be answered from the cache, if the cache
    /// already holds the same object: nothing was written, and only the coordinator was missing.
    pub(crate) fn may_answer_from_cache(&self, error: &ErrorBody) -> bool {
        (error.code, error.outcome) == (ErrorCode::CoordinatorUnavailable, Outcome::NotDone)
            && self.is_complete()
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
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), ErrorBody> {
        let (reply, done) = oneshot::channel();
        self.shared.commands.send(Command::CatchUp(reply)).await.map_err(|_| unavailable())?;
        match tokio::time::timeout_at(deadline, done).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(unavailable()),
        }
    }
}

/// The error for an unreachable coordinator when nothing was sent.
pub(crate) fn unavailable() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::CoordinatorUnavailable,
        "the coordinator cannot be reached; publishing and consuming continue, but declarations must \
         wait: try again",
    )
}

/// The error for a write that was sent but not decided in time.
fn timed_out() -> ErrorBody {
    ErrorBody::unknown(
        ErrorCode::TimedOut,
        "the connection to the coordinator was lost during the request, so it may or may not have \
         been applied: check, or repeat the request",
    )
}
