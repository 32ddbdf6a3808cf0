//! Ephemeral queues: one-replica queues that belong to a client connection. The name, the
//! definition and the bindings are ephemeral documents of the owning broker's session. One write
//! creates all three and one write deletes them, and they also end with the session. For a
//! server-named AMQP queue, `deferred_create` and `deferred_delete` postpone these writes.
//!
//! *Invariants:*
//! - The definition is never rewritten, and an id is never created twice. A definition that is
//!   missing after a sync therefore proves the deletion without a tombstone (G8).
//! - A create whose caller does not learn the result is undone.
//! - A delete that has begun is retried until it is done or the session ends.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Conflict, Coordinator, ReadError, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{BindingsRecord, QueueDefinition};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::{QueueKind, ephemeral};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

use super::Declarations;
use super::binding_pages::{delete_steps, may_have_pages};
use crate::cache::own_write::OwnWrite;
use crate::cache::refresh::{REQUEST_TIMEOUT, RETRY_DELAY, unavailable};
use crate::cache::tree::{document_paths, initial_documents};
use crate::session::IncarnationSession;

/// The ephemeral queues that this broker is deleting, each with a token that is cancelled when the
/// delete has ended. Bounded by the number of this broker's ephemeral queues.
#[derive(Debug, Default)]
pub(crate) struct EphemeralDeletes(Mutex<HashMap<QueueId, CancellationToken>>);

impl EphemeralDeletes {
    pub fn contains(&self, id: QueueId) -> bool {
        QueueKind::of(id).is_ephemeral() && self.lock().contains_key(&id)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, CancellationToken>> {
        self.0.lock()
    }
}

/// Deletes a queue when dropped, unless the create was reported to the caller or never applied.
struct UndoCreate<'a> {
    declarations: &'a Declarations,
    definition: Option<Arc<QueueDefinition>>,
}

impl Drop for UndoCreate<'_> {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the queue ends with the session.
        if let Some(definition) = self.definition.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            self.declarations.start_ephemeral_delete(definition);
        }
    }
}

impl Declarations {
    /// Deletes an ephemeral queue of this broker. Idempotent, and runs to completion even if the
    /// caller is dropped.
    ///
    /// # Errors
    /// The queue is not an ephemeral queue of this broker, or the coordinator is unreachable. In
    /// the latter case the delete continues in the background.
    pub async fn delete_ephemeral(&self, id: QueueId) -> Result<(), ErrorBody> {
        if !self.state.ephemeral_deletes.contains(id)
            && let Some(definition) = self.own_ephemeral(id)
        {
            self.catalog.events().report_all(self.catalog.deletion_events_of(&definition));
        }
        self.delete_ephemeral_unreported(id).await
    }

    fn own_ephemeral(&self, id: QueueId) -> Option<Arc<QueueDefinition>> {
        // In this order, because a deferred create enters the cache before it ends.
        let deferred = self.state.deferred_creates.definition(id);
        deferred.or_else(|| self.catalog.tree().as_declared(id).cloned())
    }

    /// Leaves the events to the broker that has received the request.
    pub(super) async fn delete_ephemeral_unreported(&self, id: QueueId) -> Result<(), ErrorBody> {
        if !QueueKind::of(id).is_ephemeral() || ephemeral::broker(id) != self.catalog.me() {
            let text = format!("queue {id} is not an exclusive queue of this broker");
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        let Some(definition) = self.own_ephemeral(id) else { return Ok(()) };
        let ended = self.start_ephemeral_delete(definition);
        if self.wait_for_write(&ended, Instant::now() + REQUEST_TIMEOUT).await {
            return Ok(());
        }
        let text = "the coordinator cannot be reached; the queue will be deleted when it is back";
        Err(ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text))
    }

    /// Waits until the name is free, if this broker is deleting the ephemeral queue `id`.
    pub(super) async fn finish_pending_delete(
        &self,
        id: QueueId,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let ended = self.state.ephemeral_deletes.lock().get(&id).cloned();
        match ended {
            Some(ended) if !self.wait_for_write(&ended, deadline).await => Err(unavailable()),
            Some(_) | None => Ok(()),
        }
    }

    /// Makes one attempt to create a queue with `definition`'s name and options under a new id.
    /// Returns `None` if the caller must look the name up and try again.
    pub(super) async fn try_create_ephemeral(
        &self,
        definition: &QueueDefinition,
        deadline: Instant,
    ) -> Result<Option<Arc<QueueDefinition>>, ErrorBody> {
        let incarnation = self.registered_incarnation(deadline).await?;
        let id = ephemeral::id(self.catalog.me(), rand::random());
        let definition = owned_by(incarnation.id, id, definition);
        let _reservation = self.reserve_paths(&definition)?;
        let documents = document_paths(&definition);
        let mut undo = UndoCreate { declarations: self, definition: Some(Arc::clone(&definition)) };
        let (writes, created) = self.prepare_create(&definition, &BindingsRecord::default());
        let written = incarnation.coordinator.write(writes);
        match tokio::time::timeout_at(deadline, written).await.map_err(|_| unavailable())? {
            Ok(_) => {}
            Err(WriteError::Refused { conflict, .. }) => {
                undo.definition = None;
                match conflict {
                    Conflict::Missing => {
                        self.create_buckets(&*incarnation.coordinator, &documents, deadline).await?
                    }
                    _ => self.catalog.catch_up(deadline).await?,
                }
                return Ok(None);
            }
            Err(WriteError::Invalid(why)) => {
                undo.definition = None;
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, why));
            }
            Err(WriteError::Undecided(_) | WriteError::SessionOver) => {
                drop(undo);
                self.finish_pending_delete(definition.queue, deadline).await?;
                return Ok(None);
            }
        }
        // `delete_ephemeral` finds a queue through the cache, so the caller must not get the id of
        // a queue that is not cached yet.
        if !self.catalog.cache_own_write(created, deadline).await {
            return Err(unavailable());
        }
        debug!(queue = %definition.name, queue.id = %definition.queue, "ephemeral queue declared");
        self.catalog.report_new_queue(&definition, &[self.catalog.me()]);
        undo.definition = None;
        Ok(Some(definition))
    }

    /// The bindings document is created even if it is empty. Binding and unbinding then only
    /// replace it, which keeps it ephemeral.
    pub(crate) fn prepare_create(
        &self,
        definition: &QueueDefinition,
        bindings: &BindingsRecord,
    ) -> (Vec<Write>, OwnWrite) {
        let created =
            initial_documents(definition, bindings, true).into_iter().map(|(path, document)| {
                let bytes = document.bytes.clone();
                (
                    Write::Create { path: path.clone(), bytes, ephemeral: true },
                    (path, Some(document)),
                )
            });
        let (writes, documents) = created.unzip();
        (writes, OwnWrite::new(&self.catalog.tree(), documents))
    }

    /// The current incarnation, once its registration is in the cache.
    pub(super) async fn registered_incarnation(
        &self,
        deadline: Instant,
    ) -> Result<IncarnationSession, ErrorBody> {
        let incarnation = self.catalog.incarnations().borrow().clone();
        let incarnation = incarnation.filter(|now| now.connected).ok_or_else(unavailable)?;
        if !self.catalog.tree().brokers.contains_key(&incarnation.id) {
            self.catalog.catch_up(deadline).await?;
        }
        Ok(incarnation)
    }

    /// Starts the delete unless it is running. The token is cancelled when it has ended.
    fn start_ephemeral_delete(&self, definition: Arc<QueueDefinition>) -> CancellationToken {
        let ended = match self.state.ephemeral_deletes.lock().entry(definition.queue) {
            Entry::Occupied(running) => return running.get().clone(),
            Entry::Vacant(free) => free.insert(CancellationToken::new()).clone(),
        };
        let (declarations, end) = (self.clone(), ended.clone().drop_guard());
        tokio::spawn(async move {
            declarations.run_ephemeral_delete(&definition).await;
            declarations.state.ephemeral_deletes.lock().remove(&definition.queue);
            drop(end);
        });
        ended
    }

    /// Whether a write ended before the deadline and before the coordinator became unreachable.
    pub(super) async fn wait_for_write(
        &self,
        ended: &CancellationToken,
        deadline: Instant,
    ) -> bool {
        let mut incarnations = self.catalog.incarnations().clone();
        let disconnected =
            incarnations.wait_for(|now| now.as_ref().is_some_and(|now| !now.connected));
        tokio::select! {
            biased;
            () = ended.cancelled() => true,
            _ = disconnected => false,
            () = tokio::time::sleep_until(deadline) => false,
        }
    }

    async fn run_ephemeral_delete(&self, definition: &QueueDefinition) {
        let id = definition.queue;
        if let Some(created) = self.state.deferred_creates.start(id, None) {
            created.cancelled().await;
        }
        let sources = self.catalog.tree().binding_sources(id);
        let deleted = OwnWrite::new(&self.catalog.tree(), vec![(paths::queue(id), None)]);
        if !self.delete_documents(definition).await {
            return;
        }
        if !self.catalog.cache_own_write(deleted, Instant::now() + REQUEST_TIMEOUT).await {
            debug!(queue.id = %id, "the deletion is not in the cache yet; the watch will load it");
        }
        self.delete_unbound(&definition.virtual_host, sources).await;
    }

    /// Deletes a queue's documents. Returns `false` if they are left to the end of the session.
    pub(super) async fn delete_documents(&self, definition: &QueueDefinition) -> bool {
        let id = definition.queue;
        // The write is atomic. While the definition exists the name is this queue's, so a retry
        // cannot delete the name of a later queue.
        while let Some(session) = self.connected_session_of(definition.owner).await {
            let written = match self.ephemeral_delete_steps(&*session, definition).await {
                Ok(steps) => session.write(steps).await,
                Err(ReadError::Unavailable(why)) => Err(WriteError::Undecided(why)),
                Err(ReadError::SessionOver) => Err(WriteError::SessionOver),
                Err(ReadError::Denied(why)) => Err(WriteError::Invalid(why)),
            };
            match written {
                Ok(_) | Err(WriteError::Refused { index: 0, conflict: Conflict::Missing }) => {
                    debug!(queue = %definition.name, queue.id = %id, "ephemeral queue deleted");
                    return true;
                }
                Err(WriteError::SessionOver) => break,
                // A bind changed the page table.
                Err(WriteError::Refused { index: 1, conflict: Conflict::VersionMoved }) => {}
                Err(WriteError::Undecided(_)) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error @ (WriteError::Refused { .. } | WriteError::Invalid(_))) => {
                    error!(
                        queue = %definition.name, queue.id = %id, %error,
                        "cannot delete an exclusive queue; it remains until this broker's \
                         coordinator session ends"
                    );
                    break;
                }
            }
        }
        false
    }

    /// The write that deletes a queue. Only a queue with many bindings needs a read for it.
    async fn ephemeral_delete_steps(
        &self,
        session: &dyn Coordinator,
        definition: &QueueDefinition,
    ) -> Result<Vec<Write>, ReadError> {
        let id = definition.queue;
        let steps = document_paths(definition).map(|path| Write::Delete { path, version: None });
        let needs_table = self.catalog.tree().queue_bindings(id).is_some_and(may_have_pages);
        if needs_table && let Some(first) = session.read(&paths::bindings(id)).await? {
            let [definition, _, name] = steps;
            return Ok([vec![definition], delete_steps(id, &first), vec![name]].concat());
        }
        Ok(steps.into())
    }

    /// Waits until the owner's session is connected. `None` once that session has ended.
    pub(super) async fn connected_session_of(
        &self,
        owner: Option<BrokerIncarnation>,
    ) -> Option<Arc<dyn Coordinator>> {
        let is_owner = |now: &&IncarnationSession| Some(now.id) == owner;
        let mut incarnations = self.catalog.incarnations().clone();
        let decided = incarnations
            .wait_for(|now| now.as_ref().filter(is_owner).is_none_or(|now| now.connected));
        let now = decided.await.ok()?;
        now.as_ref().filter(is_owner).map(|now| Arc::clone(&now.coordinator))
    }
}

/// The definition of an ephemeral queue with the name and options of `wanted`.
pub(super) fn owned_by(
    owner: BrokerIncarnation,
    queue: QueueId,
    wanted: &QueueDefinition,
) -> Arc<QueueDefinition> {
    let owner = Some(owner);
    Arc::new(QueueDefinition { queue, replicas_wanted: 1, min_isr: 1, owner, ..wanted.clone() })
}

/// The error for using an ephemeral queue as if it were not exclusive.
pub(super) fn held_exclusively(name: &QueueName, id: QueueId) -> ErrorBody {
    let text = format!(
        "queue {name} is exclusive to a connection on broker {}; use another name, or wait until \
         that connection closes",
        ephemeral::broker(id)
    );
    ErrorBody::not_done(ErrorCode::InUse, text)
}
