//! Ephemeral queues of a native connection: who may use them, and their deletion when the
//! connection ends. The catalog stores them and knows only which broker owns each.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bellwether_cluster::auth::Rights;
use bellwether_protocol::client::{BacklogRequest, QueueOptions, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::{QueueKind, ephemeral};
use uuid::Uuid;

use super::Service;

/// The ephemeral queues that one connection owns. Dropping this deletes them. A request task that
/// declares one holds a reference, so a queue cannot be created after the others were deleted.
pub(super) struct EphemeralQueues {
    service: Arc<Service>,
    host: VirtualHost,
    /// The queues with their requested options. May include queues that were deleted since.
    owned: Mutex<HashMap<QueueId, QueueOptions>>,
    /// Held during a declaration. A concurrent one for the same name would otherwise find a queue
    /// that is not in `owned` yet, and several could pass the limit together.
    declaring: tokio::sync::Mutex<()>,
}

impl EphemeralQueues {
    pub fn new(service: Arc<Service>, host: VirtualHost) -> EphemeralQueues {
        EphemeralQueues {
            service,
            host,
            owned: Mutex::default(),
            declaring: tokio::sync::Mutex::default(),
        }
    }

    /// Declares a queue. The caller has checked the permissions if `name` is given.
    pub async fn declare(
        &self,
        rights: &Rights,
        name: Option<QueueName>,
        options: QueueOptions,
    ) -> Result<Response, ErrorBody> {
        let is_named = name.is_some();
        let name = name.unwrap_or_else(generate_name);
        if !is_named {
            rights
                .may_declare_queue(&name, &options.dead_letters)
                .inspect_err(|_| self.service.metrics.access_refused.increment())?;
        }
        let options = QueueOptions { replicas: 1, min_isr: None, strict: false, ..options };
        let (id, created) = self.create(&name, options).await?;
        if created && is_named {
            // Another broker may still route the name to an earlier queue.
            self.service.propagate().await;
        }
        let queue = self.service.catalog.summary(id).map(Box::new).ok_or_else(|| {
            let text = format!(
                "queue {name} was lost with this broker's coordinator session; declare it again"
            );
            ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
        })?;
        Ok(Response::Declared { created, queue, warning: None })
    }

    /// Deletes a queue if this connection owns it.
    pub async fn delete(&self, queue: QueueId) -> Result<Response, ErrorBody> {
        let is_owned = self.owned().contains_key(&queue);
        if is_owned {
            self.service.declarations.delete_ephemeral(queue).await?;
            self.owned().remove(&queue);
        }
        Ok(Response::Done)
    }

    /// The queues that this connection owns.
    pub fn ids(&self) -> Vec<QueueId> {
        self.owned().keys().copied().collect()
    }

    /// Refuses to bind, unbind, purge or delete another connection's ephemeral queue.
    pub fn check_request(&self, request: &Request) -> Result<(), ErrorBody> {
        let name = match request {
            Request::Bind(binding) | Request::Unbind(binding) => binding.destination.queue(),
            Request::PurgeQueue { queue } | Request::DeleteQueue { queue, .. } => Some(queue),
            Request::Backlog(BacklogRequest::ChangeScheduled { queue, .. }) => Some(queue),
            _ => None,
        };
        let Some(name) = name else { return Ok(()) };
        let queue = self.service.catalog.queue_named(&self.host, name);
        queue.map_or(Ok(()), |queue| self.check_owner(queue, name))
    }

    /// Refuses the use of another connection's ephemeral queue. For a queue of another broker, the
    /// error redirects, because the client may own it through its connection there.
    pub fn check_owner(&self, queue: QueueId, name: &QueueName) -> Result<(), ErrorBody> {
        if !QueueKind::of(queue).is_ephemeral() || self.owned().contains_key(&queue) {
            return Ok(());
        }
        if ephemeral::broker(queue) != self.service.catalog.me() {
            return Err(self.service.catalog.not_leader(queue, name));
        }
        let text = format!(
            "queue {name} is exclusive to another connection; other connections can only publish to it"
        );
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// Returns the queue's id, and whether this call created it.
    async fn create(
        &self,
        name: &QueueName,
        options: QueueOptions,
    ) -> Result<(QueueId, bool), ErrorBody> {
        let _alone = self.declaring.lock().await;
        let catalog = &self.service.catalog;
        let declarations = &self.service.declarations;
        if catalog.find_queue(&self.host, name).is_none() {
            self.check_limit()?;
        }
        // If this task is aborted here, the catalog undoes the create.
        let (definition, created) =
            declarations.create_queue(&self.host, name, options.clone(), None, true).await?;
        let mut owned = self.owned();
        if created {
            owned.insert(definition.queue, options);
            return Ok((definition.queue, true));
        }
        let (code, problem) = match owned.get(&definition.queue) {
            Some(declared) if *declared == options => return Ok((definition.queue, false)),
            Some(_) => {
                (ErrorCode::OptionsDiffer, "was declared with other options; delete it first")
            }
            None => (
                ErrorCode::NotAllowed,
                "exists and does not belong to this connection; choose another name",
            ),
        };
        Err(ErrorBody::not_done(code, format!("queue {name} {problem}")))
    }

    /// Each queue is likely to have a consumer, so the consumer limit applies.
    fn check_limit(&self) -> Result<(), ErrorBody> {
        let max = self.service.limits.consumers_per_connection_max;
        let mut owned = self.owned();
        if owned.len() >= max {
            owned.retain(|queue, _| self.service.catalog.effective_queue(*queue).is_some());
        }
        if owned.len() < max {
            return Ok(());
        }
        let text = format!(
            "this connection has {max} ephemeral queues, the maximum allowed; delete those that are no longer needed"
        );
        Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text))
    }

    fn owned(&self) -> MutexGuard<'_, HashMap<QueueId, QueueOptions>> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for EphemeralQueues {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the queues end with its session.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for queue in std::mem::take(&mut *self.owned()).into_keys() {
            let declarations = self.service.declarations.clone();
            runtime.spawn(async move {
                if let Err(error) = declarations.delete_ephemeral(queue).await {
                    tracing::debug!(queue.id = %queue, error = %error.message, "the ephemeral queue of a closed connection is not deleted yet");
                }
            });
        }
    }
}

/// A name with RabbitMQ's prefix for server-named queues, so that one permission pattern covers
/// both protocols.
fn generate_name() -> QueueName {
    QueueName::new(format!(
        "{}{}",
        bellwether_shard::names::ephemeral::NAME_PREFIX,
        Uuid::new_v4().simple()
    ))
    .expect("40 plain characters")
}
