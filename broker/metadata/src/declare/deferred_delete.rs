//! Deferred deletion of server-named ephemeral queues. Such a name is never used again, so the
//! queue leaves this broker's cache at once, and its documents are deleted with the next create.
//!
//! *Invariant:* until the documents are deleted, the watcher reads them as missing, so that no read
//! brings the queue back (G8).

use std::collections::HashMap;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::ephemeral;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Declarations;
use super::binding_pages::may_have_pages;
use crate::cache::own_write::OwnWrite;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::document_paths;

/// How long a delete waits for a create. Other brokers route to the queue for this much longer.
const DELETE_DELAY: Duration = Duration::from_millis(20);

/// Deletes that may be deferred at once. This keeps a write small, and the paths that no longer
/// count against the session's budget within that budget's margin.
const DEFERRED_MAX: usize = 64;

/// The queues of this broker whose delete is answered but not known to be written.
#[derive(Debug, Default)]
pub(crate) struct DeferredDeletes(Mutex<HashMap<QueueId, DeferredDelete>>);

#[derive(Debug)]
struct DeferredDelete {
    documents: [Path; 3],
    /// Reports that another write has deleted the documents. Dropping it starts the queue's own.
    committed: Option<oneshot::Sender<()>>,
    ended: CancellationToken,
}

/// The deletes that were added to a write. If it fails, each one is written by itself.
pub(super) struct IncludedDeletes(Vec<oneshot::Sender<()>>);

impl IncludedDeletes {
    pub fn committed(self) {
        for delete in self.0 {
            // A delete that stopped waiting finds its documents missing.
            let _stopped_waiting = delete.send(());
        }
    }
}

impl DeferredDeletes {
    pub fn contains(&self, id: QueueId) -> bool {
        self.lock().contains_key(&id)
    }

    /// Removes the documents of deleted queues from the result of a read.
    pub fn hide(&self, paths: &[Path], documents: &mut [Option<Document>]) {
        let deletes = self.lock();
        for (path, document) in paths.iter().zip(documents) {
            if deletes.values().any(|delete| delete.documents.contains(path)) {
                *document = None;
            }
        }
    }

    /// Appends the deletes that are still waiting to `writes`.
    pub(super) fn add_to(&self, writes: &mut Vec<Write>) -> IncludedDeletes {
        let include = |delete: &mut DeferredDelete| {
            let committed = delete.committed.take().filter(|sender| !sender.is_closed())?;
            writes
                .extend(delete.documents.clone().map(|path| Write::Delete { path, version: None }));
            Some(committed)
        };
        IncludedDeletes(self.lock().values_mut().filter_map(include).collect())
    }

    /// Starts every write. Each token is cancelled when its delete has ended.
    pub(super) fn start_all(&self) -> Vec<CancellationToken> {
        let start = |delete: &mut DeferredDelete| {
            delete.committed = None;
            delete.ended.clone()
        };
        self.lock().values_mut().map(start).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, DeferredDelete>> {
        self.0.lock()
    }
}

impl Declarations {
    /// Deletes a queue on this broker without waiting for the coordinator. Returns `false` if the
    /// caller must use [`Declarations::delete_ephemeral`].
    pub(crate) async fn try_defer_delete(&self, id: QueueId) -> bool {
        let Some(definition) = self.deferrable_delete(id) else { return false };
        let ((committed, is_committed), ended) = (oneshot::channel(), CancellationToken::new());
        let end = ended.clone().drop_guard();
        {
            let mut deletes = self.state.deferred_deletes.lock();
            if deletes.len() >= DEFERRED_MAX || deletes.contains_key(&id) {
                return false;
            }
            let documents = document_paths(&definition);
            deletes.insert(id, DeferredDelete { documents, committed: Some(committed), ended });
        }
        let declarations = self.clone();
        tokio::spawn(async move {
            if !matches!(tokio::time::timeout(DELETE_DELAY, is_committed).await, Ok(Ok(()))) {
                declarations.delete_documents(&definition).await;
            }
            // The watcher must first apply any read that began before the write. If it does not
            // answer, it has lost its connection and reads everything again.
            declarations.catalog.refresh_paths(Vec::new(), Instant::now() + REQUEST_TIMEOUT).await;
            declarations.state.deferred_deletes.lock().remove(&id);
            drop(end);
        });
        let deleted = OwnWrite::hidden(paths::queue(id));
        self.catalog.cache_own_write(deleted, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// The definition of a server-named queue with one page of bindings, whose deletion cannot
    /// delete an exchange.
    fn deferrable_delete(&self, id: QueueId) -> Option<QueueDefinition> {
        // The watch can cache a queue whose create is still being retried. A retry after the delete
        // would bring the queue back (G8).
        if self.is_create_deferred(id) {
            return None;
        }
        let tree = self.catalog.tree();
        if tree.queue_bindings(id).is_some_and(may_have_pages) {
            return None;
        }
        let queue = tree.as_declared(id)?;
        let is_auto_delete = |source| {
            let options = tree.routing.options(&queue.virtual_host, source);
            options.is_some_and(|options| options.auto_delete)
        };
        let sources = tree.binding_sources(id);
        (ephemeral::named(queue.name.as_str()) == Some(id) && !sources.iter().any(is_auto_delete))
            .then(|| QueueDefinition::clone(queue))
    }
}
