//! A consistent cut of a virtual host's queues. It begins in every queue before it ends in any, and
//! a queue saves every message that it had between those two moments.
//!
//! An application that publishes a message with a confirm and then acks its source therefore leaves
//! it in a saved queue. If the ack precedes the cut's beginning in the source, then the publish
//! precedes the cut's end in the target.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bellwether_client::admin::Offset;
use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError, QueueSummary};
use bellwether_protocol::client::{KeyPosition, QueueOutline};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::task::JoinSet;

use super::pauses::{CONCURRENCY, Pauses};
use super::unreadable::{Unreadable, is_silence};
use crate::Failure;

/// The memory for the keys of all queues that await their turn: more than 2 million keys.
const KEY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One queue's part of the cut.
pub struct QueueCut {
    pub holder: u64,
    /// The cursors at the beginning, and the offsets at the end.
    pub outline: QueueOutline,
    /// The keys at the beginning, as far as they fit into [`KEY_BYTES_MAX`]. A busy queue may have
    /// forgotten them by its turn.
    pub keys: Vec<Bytes>,
    /// Where the other keys of the beginning start.
    pub unread_keys: Option<KeyPosition>,
    /// A stream's publishing ids at the beginning. Unlike a key, an id is overwritten.
    pub publishing_ids: Vec<Bytes>,
}

/// The parts of the queues that are not saved yet, or why a queue has none.
pub struct Cut<'a> {
    client: &'a Client,
    pauses: &'a Pauses,
    queues: HashMap<QueueId, Result<QueueCut, QueryError>>,
    releases: JoinSet<()>,
    /// The size of the keys that were read at the beginning.
    key_bytes: AtomicUsize,
}

impl<'a> Cut<'a> {
    pub fn new(client: &'a Client, pauses: &'a Pauses) -> Cut<'a> {
        let key_bytes = AtomicUsize::new(0);
        Cut { client, pauses, queues: HashMap::new(), releases: JoinSet::new(), key_bytes }
    }

    /// Begins the cut in `queues`.
    pub async fn begin(
        &mut self,
        queues: &[&QueueSummary],
        unreadable: &mut Unreadable,
    ) -> Result<(), Failure> {
        let (client, holder, key_bytes) = (self.client, self.pauses.holder(), &self.key_bytes);
        self.pauses.track(queues.iter().map(|queue| QueueBackup::new(client, queue))).await;
        let steps = stream::iter(queues)
            .map(|queue| async move { (*queue, begin_in(client, queue, holder, key_bytes).await) });
        let results = steps.buffer_unordered(CONCURRENCY).collect().await;
        self.record(results, unreadable).await
    }

    /// Ends the cut in `queues`, in all of which it must have begun.
    pub async fn end(
        &mut self,
        queues: &[QueueSummary],
        unreadable: &mut Unreadable,
    ) -> Result<(), Failure> {
        let client = self.client;
        let mut steps = Vec::new();
        for queue in queues.iter().filter(|queue| !unreadable.contains(&queue.name)) {
            let Some(part) = self.queues.remove(&queue.id) else { continue };
            steps.push(async move { (queue, async { end_in(client, queue, part?).await }.await) });
        }
        let results = stream::iter(steps).buffer_unordered(CONCURRENCY).collect().await;
        self.record(results, unreadable).await
    }

    /// Takes a queue's part for its turn. A queue that was unreadable at the beginning has none.
    pub fn take(&mut self, queue: &QueueSummary) -> Option<Result<QueueCut, QueryError>> {
        self.queues.remove(&queue.id)
    }

    /// Lets a saved queue free what it has pinned, without delaying the next queue's turn.
    pub fn release(&mut self, queue: &QueueSummary) {
        let (mut queue, holder) = (QueueBackup::new(self.client, queue), self.pauses.holder());
        while self.releases.try_join_next().is_some() {}
        self.releases.spawn(async move {
            // The end of the backup repeats this step, and reports a failure.
            if let Err(error) = queue.resume(holder).await {
                tracing::debug!(queue = %queue.name(), %error, "could not release a cut");
            }
        });
    }

    /// Keeps the results of a step. Fails unless the backup can go on after each.
    async fn record(
        &mut self,
        results: Vec<(&QueueSummary, Result<QueueCut, QueryError>)>,
        unreadable: &mut Unreadable,
    ) -> Result<(), Failure> {
        let mut silent = Vec::new();
        for (queue, part) in results {
            match &part {
                Ok(_) | Err(QueryError::NoSuchQueue { .. } | QueryError::QueueStopped { .. }) => {}
                Err(error) if is_silence(error) => silent.push(queue.name.clone()),
                Err(error) => {
                    return Err(Failure::NotDone(format!("queue {}: {error}", queue.name)));
                }
            }
            self.queues.insert(queue.id, part);
        }
        unreadable.add(self.client, silent).await
    }
}

async fn begin_in(
    client: &Client,
    summary: &QueueSummary,
    holder: u64,
    key_bytes: &AtomicUsize,
) -> Result<QueueCut, QueryError> {
    let mut queue = QueueBackup::new(client, summary);
    let outline = queue.begin_cut(holder).await?;
    let mut keys_end = outline.end;
    let mut publishing_ids = Vec::new();
    if QueueKind::of(summary.id).is_stream() {
        // A stream's outline has stream offsets, and no log offsets.
        keys_end = queue.keys_end().await?;
        publishing_ids = queue.export_publishing_ids().await?;
    }
    let mut keys = Vec::new();
    // No publisher's name follows `u64::MAX`, so these pages hold only keys.
    let mut unread_keys =
        Some(KeyPosition { keys: Some((Offset(0), keys_end)), names_from: u64::MAX });
    while let Some(from) = unread_keys.filter(|_| key_bytes.load(Relaxed) < KEY_BYTES_MAX) {
        let (page, next) = queue.export_key_page(from).await?;
        key_bytes.fetch_add(page.len(), Relaxed);
        if !page.is_empty() {
            // A slice would keep the connection's whole read buffer in memory.
            keys.push(Bytes::copy_from_slice(&page));
        }
        unread_keys = next;
    }
    Ok(QueueCut { holder, outline, keys, unread_keys, publishing_ids })
}

async fn end_in(
    client: &Client,
    queue: &QueueSummary,
    part: QueueCut,
) -> Result<QueueCut, QueryError> {
    let at_end = QueueBackup::new(client, queue).end_cut(part.holder).await?;
    let outline = QueueOutline { cursors: part.outline.cursors, ..at_end };
    Ok(QueueCut { outline, ..part })
}
