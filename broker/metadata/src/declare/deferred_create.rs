//! Deferred creation of server-named ephemeral queues. Nobody else can take such a name, so the
//! declaration is answered before the coordinator write. The write follows at the queue's first
//! use, and includes the binding if that use is a bind.
//!
//! *Invariants:*
//! - The queue enters the cache, and can store messages, only after the write has committed (G1).
//! - The write is retried until it is done or the owner's session ends.
//! - A lookup that misses such a name flushes the owner first (`Relay::flush_owners`). If that
//!   fails, the queue may exist, so a message to it is not confirmed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Conflict, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{BindingsRecord, QueueDefinition};
use bellwether_protocol::client::Binding;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::ephemeral;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

use super::Declarations;
use super::bindings::check_source;
use super::quotas::QuotaReservation;
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cache::tree::{document_paths, only_binding};
use crate::events::ACTOR;

/// How long a create waits for the queue's first use.
const CREATE_DELAY: Duration = Duration::from_millis(10);

/// Creates that may be deferred at once. Further declarations wait for their write, which slows a
/// client down to the coordinator's pace.
const DEFERRED_MAX: usize = 64;

/// The queues of this broker that are declared but not in the cache yet.
#[derive(Debug, Default)]
pub(crate) struct DeferredCreates(Mutex<HashMap<QueueId, DeferredCreate>>);

#[derive(Debug)]
struct DeferredCreate {
    definition: Arc<QueueDefinition>,
    /// Starts the write with a first binding, or without one when dropped.
    start: Option<oneshot::Sender<Binding>>,
    ended: CancellationToken,
}

impl DeferredCreates {
    pub fn definition(&self, id: QueueId) -> Option<Arc<QueueDefinition>> {
        self.lock().get(&id).map(|create| Arc::clone(&create.definition))
    }

    /// Starts the write, if it is deferred. The token is cancelled when the create has ended.
    pub fn start(&self, id: QueueId, binding: Option<&Binding>) -> Option<CancellationToken> {
        let mut creates = self.lock();
        let create = creates.get_mut(&id)?;
        if let (Some(start), Some(binding)) = (create.start.take(), binding) {
            // If the write has begun without it, the caller binds as usual.
            let _begun = start.send(binding.clone());
        }
        Some(create.ended.clone())
    }

    fn start_all(&self) -> Vec<CancellationToken> {
        let start = |create: &mut DeferredCreate| {
            create.start = None;
            create.ended.clone()
        };
        self.lock().values_mut().map(start).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, DeferredCreate>> {
        self.0.lock()
    }
}

/// A binding that is written together with its queue.
struct FirstBinding {
    record: BindingsRecord,
    source_check: Write,
    _quota: QuotaReservation,
}

impl Declarations {
    /// Whether this broker has answered the queue's declaration and has not cached the queue yet.
    #[must_use]
    pub fn is_create_deferred(&self, id: QueueId) -> bool {
        self.state.deferred_creates.lock().contains_key(&id)
    }

    /// Returns whether a deferred create has ended by `deadline`. If possible, the same write
    /// stores `binding`; the caller must check that.
    pub async fn finish_create(
        &self,
        id: QueueId,
        binding: Option<&Binding>,
        deadline: Instant,
    ) -> bool {
        let Some(ended) = self.state.deferred_creates.start(id, binding) else { return true };
        tokio::time::timeout_at(deadline, ended.cancelled()).await.is_ok()
    }

    /// Writes this broker's deferred creates and deletes now. Returns whether they ended before the
    /// deadline and before the coordinator became unreachable.
    pub async fn flush_deferred(&self, deadline: Instant) -> bool {
        let mut writes = self.state.deferred_creates.start_all();
        writes.extend(self.state.deferred_deletes.start_all());
        for ended in &writes {
            if !self.wait_for_write(ended, deadline).await {
                return false;
            }
        }
        true
    }

    /// The id under which the create of this ephemeral queue may be deferred.
    pub(super) fn deferrable_id(&self, wanted: &QueueDefinition) -> Option<QueueId> {
        // AMQP clients cannot choose a name with this prefix, but native clients can.
        let id = ephemeral::named(wanted.name.as_str()).filter(|_| wanted.amqp.is_some())?;
        let has_room = self.state.deferred_creates.lock().len() < DEFERRED_MAX;
        (has_room && ephemeral::broker(id) == self.catalog.me()).then_some(id)
    }

    /// Accepts a declaration and writes it in the background. Nothing is awaited after the queue
    /// is registered, so a caller that is dropped leaves no queue behind.
    pub(super) async fn defer_create(
        &self,
        (id, wanted): (QueueId, &QueueDefinition),
        quota: QuotaReservation,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ErrorBody> {
        let incarnation = self.registered_incarnation(deadline).await?;
        let definition = super::ephemeral::owned_by(incarnation.id, id, wanted);
        let paths = self.reserve_paths(&definition)?;
        let ((start, started), ended) = (oneshot::channel(), CancellationToken::new());
        let end = ended.clone().drop_guard();
        let create =
            DeferredCreate { definition: Arc::clone(&definition), start: Some(start), ended };
        self.state.deferred_creates.lock().insert(id, create);
        self.catalog.report_new_queue(&definition, &[self.catalog.me()]);
        let actor = ACTOR.try_with(Clone::clone).unwrap_or_default();
        let (declarations, queue) = (self.clone(), Arc::clone(&definition));
        tokio::spawn(ACTOR.scope(actor, async move {
            let binding = tokio::time::timeout(CREATE_DELAY, started).await;
            if !declarations.try_first_write(&queue, binding.ok().and_then(Result::ok)).await {
                declarations.create_until_decided(&queue).await;
            }
            declarations.state.deferred_creates.lock().remove(&id);
            drop((quota, paths, end));
        }));
        Ok(definition)
    }

    /// Writes the queue, its first binding and the deferred deletes in one transaction. Returns
    /// whether the queue is then in the cache.
    async fn try_first_write(&self, queue: &QueueDefinition, binding: Option<Binding>) -> bool {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let first = match binding.clone() {
            Some(binding) => self.first_binding(queue, binding, deadline).await,
            None => None,
        };
        let Some(session) = self.connected_session_of(queue.owner).await else { return false };
        let none = BindingsRecord::default();
        let bindings = first.as_ref().map_or(&none, |first| &first.record);
        let (mut writes, created) = self.prepare_create(queue, bindings);
        writes.extend(first.iter().map(|first| first.source_check.clone()));
        let deletes = self.state.deferred_deletes.add_to(&mut writes);
        if let Err(error) = session.write(writes).await {
            debug!(queue = %queue.name, %error, "writing an ephemeral queue by itself");
            return false;
        }
        deletes.committed();
        let is_cached = self.catalog.cache_own_write(created, deadline).await;
        if let Some(binding) = binding.filter(|_| first.is_some()) {
            self.catalog.report_binding(&queue.virtual_host, &binding, true);
        }
        is_cached
    }

    /// `None` if the binding needs the ordinary bind, which also reports why it is refused.
    async fn first_binding(
        &self,
        queue: &QueueDefinition,
        binding: Binding,
        deadline: Instant,
    ) -> Option<FirstBinding> {
        let host = &queue.virtual_host;
        let key = (host.clone(), binding.exchange.clone());
        let version = {
            let tree = self.catalog.tree();
            let (source, version) = tree.exchanges.get(&key)?;
            // A bind must mark an auto-delete exchange as used.
            if source.options.auto_delete || check_source(&binding, source).is_err() {
                return None;
            }
            *version
        };
        let _quota = self.reserve_quota(ObjectKind::Binding, deadline).await.ok()?;
        let source_check = Write::Check { path: paths::exchange(host, &binding.exchange), version };
        Some(FirstBinding { record: only_binding(&binding), source_check, _quota })
    }

    /// Creates and caches the queue alone. An earlier attempt may already have created it.
    async fn create_until_decided(&self, queue: &QueueDefinition) {
        let documents = document_paths(queue);
        while let Some(session) = self.connected_session_of(queue.owner).await {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let (writes, _) = self.prepare_create(queue, &BindingsRecord::default());
            match session.write(writes).await {
                Ok(_) | Err(WriteError::Refused { index: 0, conflict: Conflict::Exists }) => {
                    if self.catalog.try_refresh_paths(documents.to_vec(), deadline).await {
                        return;
                    }
                }
                Err(WriteError::Refused { index: 0..=2, conflict: Conflict::Missing }) => {
                    match self.create_buckets(&*session, &documents, deadline).await {
                        Ok(()) => continue,
                        Err(error) => debug!(error = %error.message, "cannot create buckets yet"),
                    }
                }
                Err(WriteError::Undecided(_)) => {}
                Err(WriteError::SessionOver) => return,
                Err(error @ (WriteError::Refused { .. } | WriteError::Invalid(_))) => {
                    error!(
                        queue = %queue.name, %error,
                        "cannot store an ephemeral queue; its client will find it missing"
                    );
                    return;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
