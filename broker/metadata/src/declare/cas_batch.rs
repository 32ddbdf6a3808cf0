//! Batched compare-and-set (CAS) of queue states. When a broker dies, thousands of queues change
//! state at once, and one request each would keep every ZooKeeper server busy for seconds. Pending
//! changes are therefore combined into atomic multi-writes. Under light load each change is still
//! sent immediately.
//!
//! *Invariant:* the outcome reported for a change applies to that change alone. A refused change
//! aborts the rest of its batch, which is then resent with the same expected versions.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::coordinator::{Coordinator, Path, Version, Write, WriteError};
use bellwether_replication::CasOutcome;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// Maximum number of changes per multi-write. Every server applies a write as a unit and notifies
/// watchers in one go, so batches beyond a few dozen gain nothing.
const BATCH_MAX: usize = 64;

/// Maximum state bytes per write, well below the coordinator's limit of 1 MB. A state with a long
/// election history takes a few kilobytes.
const BYTES_MAX: usize = 256 * 1024;

/// Maximum number of concurrent writes. Low, so that batches form; above one, so that the ensemble
/// syncs one write while it receives the next.
const IN_FLIGHT_MAX: usize = 4;

/// Batched attempts before the remaining changes are sent individually.
const BATCH_ATTEMPTS_MAX: usize = 3;

/// A queued change and its reply channel. Each local replica has at most one outstanding, which
/// bounds their number.
struct PendingCas {
    session: Arc<dyn Coordinator>,
    set: Set,
    reply: oneshot::Sender<CasOutcome>,
}

struct Set {
    path: Path,
    bytes: bytes::Bytes,
    version: Version,
}

/// Combines concurrent compare-and-set requests into multi-writes.
#[derive(Default)]
pub(super) struct CasBatcher {
    waiting: Mutex<BatchQueue>,
}

#[derive(Default)]
struct BatchQueue {
    waiting: VecDeque<PendingCas>,
    in_flight: usize,
}

impl CasBatcher {
    /// Replaces the document at `path` if it is still at `version`.
    pub async fn set(
        self: &Arc<Self>,
        session: Arc<dyn Coordinator>,
        path: Path,
        bytes: bytes::Bytes,
        version: Version,
    ) -> CasOutcome {
        let (reply, outcome) = oneshot::channel();
        {
            let mut queue = self.lock_queue();
            queue.waiting.push_back(PendingCas {
                session,
                set: Set { path, bytes, version },
                reply,
            });
            if queue.in_flight < IN_FLIGHT_MAX {
                queue.in_flight += 1;
                tokio::spawn(Arc::clone(self).run_batches());
            }
        }
        // Without a reply the outcome is unknown.
        outcome.await.unwrap_or(CasOutcome::Undecided)
    }

    fn lock_queue(&self) -> MutexGuard<'_, BatchQueue> {
        self.waiting.lock()
    }

    /// Writes batches until the queue is empty.
    async fn run_batches(self: Arc<Self>) {
        // Yield so that changes requested in the same shard turn join the first batch.
        tokio::task::yield_now().await;
        while let Some(batch) = self.next_batch() {
            write(batch).await;
        }
    }

    /// Dequeues the next batch: changes of one session, at most one per queue.
    fn next_batch(&self) -> Option<Vec<PendingCas>> {
        let mut queue = self.lock_queue();
        let Some(first) = queue.waiting.pop_front() else {
            queue.in_flight -= 1;
            return None;
        };
        let mut bytes = first.set.bytes.len();
        // Two changes of one queue cannot both match. The second would be refused because of the
        // first although neither was applied, and its caller would wrongly conclude that the
        // version had changed.
        let mut paths = HashSet::from([first.set.path.clone()]);
        let mut batch = vec![first];
        while batch.len() < BATCH_MAX
            && let Some(next) = queue.waiting.front()
        {
            bytes += next.set.bytes.len();
            let fits = bytes <= BYTES_MAX && Arc::ptr_eq(&next.session, &batch[0].session);
            if !fits || !paths.insert(next.set.path.clone()) {
                break;
            }
            batch.extend(queue.waiting.pop_front());
        }
        Some(batch)
    }
}

/// Writes a batch. If one change is refused, drops all stale changes and retries the rest, falling
/// back to individual writes after `BATCH_ATTEMPTS_MAX` rounds. One stale change or many therefore
/// cost only a few requests.
async fn write(mut batch: Vec<PendingCas>) {
    let (begun, changes, mut requests) = (Instant::now(), batch.len(), 0);
    for _ in 0..BATCH_ATTEMPTS_MAX {
        requests += 1;
        batch = attempt(batch).await;
        if batch.is_empty() {
            break;
        }
        batch = refuse_stale(batch).await;
    }
    let alone = batch.into_iter().map(|one| attempt(vec![one]));
    // An individual write leaves nothing to retry.
    requests += join_all(alone).await.len();
    tracing::debug!(changes, requests, took = ?begun.elapsed(), "wrote a batch of queue states");
}

/// Refuses the changes whose document has a later version, and returns the others. Versions only
/// increase, so even a stale read that shows a later one is conclusive.
async fn refuse_stale(batch: Vec<PendingCas>) -> Vec<PendingCas> {
    let Some(session) = batch.first().map(|first| Arc::clone(&first.session)) else {
        return batch;
    };
    let paths: Vec<Path> = batch.iter().map(|one| one.set.path.clone()).collect();
    let Ok(documents) = session.read_many(&paths).await else { return batch };
    let mut left = Vec::with_capacity(batch.len());
    for (one, document) in batch.into_iter().zip(documents) {
        match document {
            Some(document) if document.version > one.set.version => one.answer(CasOutcome::Refused),
            _ => left.push(one),
        }
    }
    left
}

/// Sends one write. Returns the changes that failed only because of another change in the batch.
async fn attempt(mut batch: Vec<PendingCas>) -> Vec<PendingCas> {
    let Some(session) = batch.first().map(|first| Arc::clone(&first.session)) else {
        return batch;
    };
    match session.write(batch.iter().map(|one| one.set.to_write()).collect()).await {
        Ok(versions) => {
            for (index, one) in batch.into_iter().enumerate() {
                // A successful set increments the version, even if the response omits it.
                let version = versions.get(index).copied().flatten();
                let version = version.unwrap_or(Version(one.set.version.0.wrapping_add(1)));
                one.answer(CasOutcome::Done { version });
            }
        }
        Err(WriteError::Refused { index, .. }) if index < batch.len() => {
            batch.remove(index).answer(CasOutcome::Refused);
            return batch;
        }
        // The error may concern a single change. Individual retries give each its own outcome.
        Err(WriteError::Invalid(_)) if batch.len() > 1 => return batch,
        Err(WriteError::Invalid(why)) => {
            for one in batch {
                tracing::error!(path = %one.set.path, %why, "a queue state change was not sent");
                one.answer(CasOutcome::NotSent);
            }
        }
        // A refusal with an out-of-range index says nothing about the outcome.
        Err(WriteError::Refused { .. } | WriteError::Undecided(_) | WriteError::SessionOver) => {
            for one in batch {
                one.answer(CasOutcome::Undecided);
            }
        }
    }
    Vec::new()
}

impl Set {
    fn to_write(&self) -> Write {
        Write::Set { path: self.path.clone(), bytes: self.bytes.clone(), version: self.version }
    }
}

impl PendingCas {
    fn answer(self, outcome: CasOutcome) {
        // The caller may have gone away.
        let _gone = self.reply.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bellwether_coordinator::coordinator::Connector as _;
    use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig};
    use bytes::Bytes;

    use super::*;

    struct World {
        embedded: Embedded,
        session: Arc<dyn Coordinator>,
        /// A second session, for inspecting the documents.
        reader: Arc<dyn Coordinator>,
        casts: Arc<CasBatcher>,
    }

    /// A submitted change and its reply.
    type Asked = tokio::task::JoinHandle<CasOutcome>;

    impl World {
        /// Creates `documents` documents at version 0.
        async fn with(documents: usize) -> World {
            let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
            let session = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
            for number in 0..documents {
                let bytes = Bytes::from_static(b"before");
                let create = Write::Create { path: path(number), bytes, ephemeral: false };
                session.write(vec![create]).await.unwrap();
            }
            let reader = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
            World { embedded, session, reader, casts: Arc::default() }
        }

        fn ask(&self, number: usize, version: i32, text: &'static str) -> Asked {
            let (casts, session) = (Arc::clone(&self.casts), Arc::clone(&self.session));
            let bytes = Bytes::from_static(text.as_bytes());
            tokio::spawn(
                async move { casts.set(session, path(number), bytes, Version(version)).await },
            )
        }

        async fn contents(&self, number: usize) -> Bytes {
            self.reader.read(&path(number)).await.unwrap().expect("the document exists").bytes
        }
    }

    fn path(number: usize) -> Path {
        Path(format!("/q{number}"))
    }

    const DONE: CasOutcome = CasOutcome::Done { version: Version(1) };

    #[tokio::test]
    async fn each_change_in_a_batch_gets_its_own_result() {
        let world = World::with(500).await;
        // A few changes with a version that never existed, and many whose version is outdated.
        let (never, moved) = (|number: usize| number % 97 == 5, 200..300);
        for number in moved.clone() {
            assert_eq!(world.ask(number, 0, "before").await.unwrap(), DONE);
        }
        let stale = |number: usize| never(number) || moved.contains(&number);
        let asked: Vec<Asked> = (0..500)
            .map(|number| world.ask(number, if never(number) { 7 } else { 0 }, "after"))
            .collect();
        for (number, asked) in asked.into_iter().enumerate() {
            let refused = stale(number);
            let outcome = asked.await.unwrap();
            assert_eq!(outcome, if refused { CasOutcome::Refused } else { DONE }, "{number}");
            let text: &[u8] = if refused { b"before" } else { b"after" };
            assert_eq!(world.contents(number).await, text, "{number}");
        }
        while world.casts.lock_queue().in_flight > 0 {
            tokio::task::yield_now().await;
        }
    }

    /// A refusal means that the version has changed. If a change were refused only because it
    /// shared a failed write with another change of the same queue, its caller would wait forever
    /// for a new version.
    #[tokio::test]
    async fn one_of_two_changes_to_the_same_queue_is_applied_and_the_other_refused() {
        let world = World::with(3).await;
        let (first, stale) = (world.ask(0, 0, "first"), world.ask(1, 9, "stale"));
        let (second, other) = (world.ask(0, 0, "second"), world.ask(2, 0, "other"));
        assert_eq!(stale.await.unwrap(), CasOutcome::Refused);
        assert_eq!(other.await.unwrap(), DONE);
        let done = match (first.await.unwrap(), second.await.unwrap()) {
            (DONE, CasOutcome::Refused) => "first",
            (CasOutcome::Refused, DONE) => "second",
            both => panic!("{both:?}"),
        };
        assert_eq!(world.contents(0).await, done);
    }

    /// A lost reply leaves the outcome of every change in the batch unknown.
    #[tokio::test]
    async fn lost_reply_leaves_every_change_in_the_batch_undecided() {
        let world = World::with(20).await;
        world.embedded.faults().lose_replies(1);
        let asked: Vec<Asked> = (0..20).map(|number| world.ask(number, 0, "after")).collect();
        for (number, asked) in asked.into_iter().enumerate() {
            assert_eq!(asked.await.unwrap(), CasOutcome::Undecided, "{number}");
            assert_eq!(
                world.contents(number).await,
                "after",
                "the write must be applied despite the lost reply"
            );
        }
    }
}
