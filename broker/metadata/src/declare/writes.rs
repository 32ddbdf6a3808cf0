//! Coordinator writes that are retried until their outcome is known: done, refused, or unknown if
//! the deadline passes first.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Document, Path, ReadError, WRITE_BYTES_MAX, Write, WriteError,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bytes::Bytes;
use tokio::time::Instant;

use super::queues::create;
use crate::cache::Catalog;
use crate::cache::refresh::{RETRY_DELAY, unavailable};

/// How often a write is sent with the buckets that seem to be missing. Each refusal corrects one.
const BUCKET_ATTEMPTS_MAX: usize = 8;

/// Room for the steps that the session adds to a write.
const ADDED_BYTES_MAX: usize = 1_000;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Done,
    /// Step `index` was refused; nothing was applied.
    Refused {
        index: usize,
        conflict: Conflict,
    },
}

/// Writes to the coordinator on the catalog's session.
#[derive(Clone)]
pub(crate) struct Writer {
    catalog: Catalog,
}

impl Writer {
    pub fn new(catalog: Catalog) -> Writer {
        Writer { catalog }
    }

    /// Sends a write and determines its outcome. The write must be conditional so that it applies
    /// at most once. `done` reads from the given session, after a sync, whether it has been applied
    /// by any broker.
    ///
    /// # Errors
    /// "Not done" if nothing was sent; "unknown" if the write is still undecided at `deadline`.
    pub async fn decide<D, F>(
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
    /// As for [`Writer::decide`], but always "unknown" if the write was sent before.
    pub async fn decide_after<D, F>(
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

    /// Like [`Writer::decide`], for a write that must not be resent. `None` if its effect is
    /// not visible, in which case it may still have been applied and undone.
    pub async fn decide_once<D, F>(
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

    /// Makes one attempt, which also creates the missing buckets of new documents. `None` if there
    /// was no answer. A virtual host's directories are left to the caller, because creating them
    /// could undo its deletion (G8).
    async fn send(
        &self,
        sent: bool,
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Result<Option<Decision>, ErrorBody> {
        for _ in 0..BUCKET_ATTEMPTS_MAX {
            let buckets = self.catalog.buckets().missing_for(&writes);
            let creates = buckets.iter().map(|bucket| create(bucket, Bytes::new()));
            let steps: Vec<Write> = creates.chain(writes.iter().cloned()).collect();
            if Write::total_bytes(&steps) + ADDED_BYTES_MAX > WRITE_BYTES_MAX {
                break;
            }
            let decision = self.send_steps(sent, steps, deadline).await?;
            let mut known = self.catalog.buckets();
            let Some(Decision::Refused { index, conflict }) = decision else {
                if decision == Some(Decision::Done) {
                    buckets.iter().for_each(|bucket| known.insert(bucket));
                }
                return Ok(decision);
            };
            match index.checked_sub(buckets.len()) {
                None if conflict == Conflict::Exists => known.insert(&buckets[index]),
                // The bucket's directory is missing too.
                None => break,
                Some(index) => {
                    let lacks_parent = writes.get(index).filter(|_| conflict == Conflict::Missing);
                    if !lacks_parent.is_some_and(|step| known.remove_bucket_of(step)) {
                        return Ok(Some(Decision::Refused { index, conflict }));
                    }
                }
            }
        }
        self.send_steps(sent, writes, deadline).await
    }

    async fn send_steps(
        &self,
        sent: bool,
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Result<Option<Decision>, ErrorBody> {
        let session = match sent {
            true => self.wait_for_session(deadline).await?,
            false => self.catalog.connected().ok_or_else(unavailable)?,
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
            match self.catalog.connected() {
                Some(session) => return Ok(session),
                None if self.catalog.in_touch() => self.pause(deadline).await?,
                // This broker is isolated. The client can check or retry sooner through another
                // broker.
                None => return Err(timed_out()),
            }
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

    /// Reads a document. If it is missing, syncs and reads again, because another broker may have
    /// just created it.
    pub async fn read_document(
        &self,
        path: &Path,
        deadline: Instant,
    ) -> Result<Option<Document>, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            if let Some(found) = session.read(path).await? {
                return Ok(Some(found));
            }
            session.sync().await?;
            session.read(path).await
        };
        self.catalog.read_with_retry(deadline, read).await
    }

    /// Creates the parent directories of these documents.
    pub async fn create_parents(&self, paths: &[Path]) -> Result<(), ErrorBody> {
        let session = self.catalog.connected().ok_or_else(unavailable)?;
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

    /// Whether a declaration that failed with `error` may be answered from the cache, if the cache
    /// already holds the same object: nothing was written, and only the coordinator was missing.
    /// A broker in a minority does not answer, because the others may have deleted the object.
    pub fn may_answer_from_cache(&self, error: &ErrorBody) -> bool {
        (error.code, error.outcome) == (ErrorCode::CoordinatorUnavailable, Outcome::NotDone)
            && self.catalog.is_complete()
            && self.catalog.reaches_most_brokers()
    }
}

/// The error for a write that was sent but not decided in time.
pub(super) fn timed_out() -> ErrorBody {
    ErrorBody::unknown(
        ErrorCode::TimedOut,
        "the connection to the coordinator was lost during the request, so it may or may not have \
         been applied: check, or repeat the request",
    )
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::coordinator::Version;
    use bellwether_coordinator::paths;
    use bellwether_protocol::ids::QueueId;
    use bellwether_protocol::names::VirtualHost;

    use super::*;
    use crate::test_support::{TEST_TIMEOUT, TestBroker, queue};

    async fn decide(world: &TestBroker, writes: Vec<Write>) -> Decision {
        let (writer, deadline) = (&world.declarations.writer, Instant::now() + TEST_TIMEOUT);
        writer.decide(writes, deadline, |_| async { Ok(false) }).await.unwrap()
    }

    /// Documents in one bucket.
    fn page(number: u8) -> Path {
        paths::bindings_page(QueueId(uuid::Uuid::from_u128(1)), number)
    }

    #[tokio::test]
    async fn bucket_is_created_with_its_document_or_not_at_all() {
        let world = TestBroker::without_watcher().await;
        let new = create(&page(0), Bytes::new());
        let failing = Write::Check { path: page(1), version: Version(0) };
        let refused = decide(&world, vec![new.clone(), failing]).await;
        assert_eq!(refused, Decision::Refused { index: 1, conflict: Conflict::Missing });
        assert_eq!(world.session.children(&paths::all_bindings()).await.unwrap(), [""; 0]);
        assert_eq!(decide(&world, vec![new]).await, Decision::Done);
    }

    #[tokio::test]
    async fn wrong_hints_about_a_bucket_are_corrected() {
        let world = TestBroker::without_watcher().await;
        let bucket = page(0).parent().unwrap();
        world.session.make_parents(&bucket).await.unwrap();
        assert_eq!(decide(&world, vec![create(&page(0), Bytes::new())]).await, Decision::Done);
        let deletes = [page(0), bucket].map(|path| Write::Delete { path, version: None });
        world.session.write(deletes.into()).await.unwrap();
        assert_eq!(decide(&world, vec![create(&page(1), Bytes::new())]).await, Decision::Done);
    }

    /// Guarantee G8: the virtual host may have been deleted since the declaration began.
    #[tokio::test]
    async fn directory_of_a_virtual_host_is_left_to_the_caller() {
        let world = TestBroker::without_watcher().await;
        let name = paths::name(&VirtualHost::new("shop").unwrap(), &queue("orders"));
        let refused = decide(&world, vec![create(&name, Bytes::new())]).await;
        assert_eq!(refused, Decision::Refused { index: 0, conflict: Conflict::Missing });
        assert_eq!(world.session.children(&paths::names()).await.unwrap(), [""; 0]);
    }
}
