//! Tombstone acknowledgement. A broker removes its store from a deleted queue's tombstone only once
//! the removal of its replica is durable, so a power loss at any point is safe. Work interrupted by
//! a crash resumes at the next start, which reads all tombstones. Acknowledgements gather briefly
//! and share a write. Each is a compare-and-set because other brokers update the same documents.
//! Brokers take turns in order of their ids: if all n wrote at once, a tombstone would cost n²/2
//! writes.
//!
//! The deleting broker acknowledges only once it knows the delete's outcome, since the tombstone is
//! its proof.

mod backlog;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Document, Path, Write, WriteError,
};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::TombstoneRecord;
use bellwether_coordinator::tombstone::{TombstoneUpdate, acknowledge, matches_store};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::shard::input::ShardInput;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::{debug, warn};

use self::backlog::Backlog;
use crate::cache::Catalog;

/// Tombstones per batch: enough to hide round trips, and below a session's limit on outstanding
/// requests.
pub(super) const BATCH: usize = 256;

/// How long the oldest tombstone waits for others that can share its write.
const GATHER: Duration = Duration::from_millis(200);

/// How long a broker waits for each live broker with a lower id: enough for a read and a write.
const TURN: Duration = Duration::from_millis(25);

/// Initial retry delay. Usually the removal of the log is still being synced.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum retry delay. No client waits for an acknowledgement.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long a shard may take to report which logs are durably removed.
const SHARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Local acknowledgement state that is not part of the tree.
#[derive(Debug, Default)]
pub(super) struct TombstoneAcks {
    /// Tombstones that the shards were notified of and that may list this store. Bounded by the
    /// number of tombstones.
    told: Mutex<Backlog>,
    /// Queues that this broker is deleting. Their tombstones are its proof of the outcome, so they
    /// are not acknowledged yet. Bounded by the number of deletes in flight.
    deleting: Mutex<HashSet<QueueId>>,
    wake: Notify,
}

impl TombstoneAcks {
    /// Records that the shards were notified of these deletions.
    pub fn told(&self, deleted: &HashSet<QueueId>) {
        self.told.lock().extend(deleted.iter().copied(), Instant::now());
        self.wake.notify_one();
    }

    /// Marks a delete by this broker as started or as decided.
    pub fn set_deleting(&self, queue: QueueId, under_way: bool) {
        if under_way {
            self.deleting.lock().insert(queue);
        } else {
            self.deleting.lock().remove(&queue);
            self.wake.notify_one();
        }
    }
}

/// Acknowledges tombstones for as long as the broker runs.
pub(super) async fn run(catalog: &Catalog, acks: &TombstoneAcks) {
    let mut pause = RETRY_DELAY;
    loop {
        let wake = acks.wake.notified();
        match round(catalog, acks).await {
            Round::Idle => {
                wake.await;
                pause = RETRY_DELAY;
            }
            Round::NotDue(at) => tokio::time::sleep_until(at).await,
            Round::Acknowledged => pause = RETRY_DELAY,
            Round::Blocked => {
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = wake => {}
                }
                pause = (pause * 2).min(RETRY_DELAY_MAX);
            }
        }
    }
}

/// The result of one round.
enum Round {
    /// No tombstone is waiting for this store.
    Idle,
    /// This broker's turn for the oldest tombstone comes at this time.
    NotDue(Instant),
    Acknowledged,
    /// Tombstones are waiting, but none could be acknowledged.
    Blocked,
}

async fn round(catalog: &Catalog, acks: &TombstoneAcks) -> Round {
    let delay = turn_delay(catalog);
    let next = || acks.told.lock().oldest().map(|at| at + GATHER + delay);
    let is_due = next().is_some_and(|due| due <= Instant::now());
    let batch = if is_due { due_acks(catalog, acks, delay) } else { Vec::new() };
    if batch.is_empty() {
        return next().map_or(Round::Idle, Round::NotDue);
    }
    let settled: HashSet<QueueId> =
        acknowledge_all(catalog, acks, &batch).await.into_iter().collect();
    let left = batch.into_iter().filter(|queue| !settled.contains(queue));
    acks.told.lock().extend(left, Instant::now());
    if settled.is_empty() {
        return Round::Blocked;
    }
    debug!(tombstones = settled.len(), "acknowledged tombstones of deleted queues");
    Round::Acknowledged
}

/// How long this broker leaves a tombstone to the brokers before it.
fn turn_delay(catalog: &Catalog) -> Duration {
    let tree = catalog.tree();
    tree.brokers.keys().filter(|live| live.broker < catalog.config().me).map(|_| TURN).sum()
}

/// Takes a batch of tombstones that list this store and have waited for `delay`.
fn due_acks(catalog: &Catalog, acks: &TombstoneAcks, delay: Duration) -> Vec<QueueId> {
    let (me, store, now) = (catalog.config().me, catalog.config().store, Instant::now());
    let mut told = acks.told.lock();
    let tree = catalog.tree();
    let lists_this_store = |queue: &QueueId| match tree.tombstones.get(queue) {
        Some(Some(stores)) => stores.iter().any(|listed| matches_store(*listed, me, store)),
        // Removed, or written by an older version. The latter is reported again once it has a
        // store list.
        Some(None) | None => false,
    };
    std::iter::from_fn(|| told.pop_due(delay, now)).filter(lists_this_store).take(BATCH).collect()
}

/// Acknowledges the tombstones whose logs are durably removed (G8), and returns them.
async fn acknowledge_all(
    catalog: &Catalog,
    acks: &TombstoneAcks,
    batch: &[QueueId],
) -> Vec<QueueId> {
    let Some(session) = catalog.connected() else { return Vec::new() };
    let decided: Vec<QueueId> = {
        let deleting = acks.deleting.lock();
        batch.iter().copied().filter(|queue| !deleting.contains(queue)).collect()
    };
    let gone = durably_gone(catalog, decided).await;
    let config = catalog.config();
    rewrite(&session, &gone, |record| acknowledge(record, config.me, config.store)).await
}

async fn durably_gone(catalog: &Catalog, queues: Vec<QueueId>) -> Vec<QueueId> {
    let mut by_shard: BTreeMap<usize, Vec<QueueId>> = BTreeMap::new();
    for queue in queues {
        by_shard.entry(catalog.shards().shard_of(queue)).or_default().push(queue);
    }
    let mut gone = Vec::new();
    for (shard, queues) in by_shard {
        let (reply, answered) = oneshot::channel();
        catalog.shards().send(shard, ShardInput::DurablyGone { queues, reply }).await;
        match tokio::time::timeout(SHARD_TIMEOUT, answered).await {
            Ok(Ok(answer)) => gone.extend(answer),
            // Retried later. Without an answer the shard may still hold the logs.
            Ok(Err(_)) | Err(_) => debug!(shard, "a shard did not report its removed logs"),
        }
    }
    gone
}

/// Applies `update` to these tombstones in as few writes as possible. Returns those that are now up to
/// date. Conflicts and undecided writes are left for a later round.
pub(super) async fn rewrite(
    session: &Arc<dyn Coordinator>,
    queues: &[QueueId],
    update: impl Fn(&TombstoneRecord) -> TombstoneUpdate,
) -> Vec<QueueId> {
    let all: Vec<Path> = queues.iter().map(|queue| paths::deleted(*queue)).collect();
    let documents = match session.read_many(&all).await {
        Ok(documents) => documents,
        Err(error) => {
            debug!(%error, "tombstones could not be read");
            return Vec::new();
        }
    };
    let mut current = Vec::new();
    let mut changed = Vec::new();
    let mut writes = Vec::new();
    for ((queue, path), document) in queues.iter().zip(all).zip(documents) {
        match next_write(path, document, &update) {
            Next::UpToDate => current.push(*queue),
            Next::Unreadable => {}
            Next::Write(write) => {
                changed.push(*queue);
                writes.push(write);
            }
        }
    }
    let batches = Write::batches(&[], writes).into_iter();
    let applied = join_all(batches.map(|batch| write_batch(session, batch))).await.concat();
    let written = changed.into_iter().zip(applied).filter(|(_, is_applied)| *is_applied);
    current.extend(written.map(|(queue, _)| queue));
    current
}

/// Returns whether each step is known to be applied.
async fn write_batch(session: &Arc<dyn Coordinator>, steps: Vec<Write>) -> Vec<bool> {
    match session.write(steps.clone()).await {
        Ok(_) => vec![true; steps.len()],
        // After another broker's write, the rest of the batch is probably outdated too.
        Err(
            WriteError::Refused { conflict: Conflict::VersionMoved | Conflict::Missing, .. }
            | WriteError::Undecided(_)
            | WriteError::SessionOver,
        ) => vec![false; steps.len()],
        // A tombstone that can never be written must not hold up the others.
        Err(WriteError::Refused { .. } | WriteError::Invalid(_)) => {
            let alone = |step| async move { session.write(vec![step]).await.is_ok() };
            join_all(steps.into_iter().map(alone)).await
        }
    }
}

enum Next {
    UpToDate,
    Unreadable,
    Write(Write),
}

fn next_write(
    path: Path,
    document: Option<Document>,
    update: impl Fn(&TombstoneRecord) -> TombstoneUpdate,
) -> Next {
    let Some(document) = document else { return Next::UpToDate };
    let version = document.version;
    match TombstoneRecord::parse(&document.bytes).map(|record| update(&record)) {
        Ok(TombstoneUpdate::Unchanged) => Next::UpToDate,
        Ok(TombstoneUpdate::Rewrite(record)) => {
            Next::Write(Write::Set { path, bytes: record.to_bytes(), version })
        }
        Ok(TombstoneUpdate::Delete) => Next::Write(Write::Delete { path, version: Some(version) }),
        Err(error) => {
            warn!(%path, %error, "skipping a tombstone that cannot be read");
            Next::Unreadable
        }
    }
}

#[cfg(test)]
mod tests;
