//! Ephemeral queues of a native connection: their declaration, and their deletion when the
//! connection ends. The catalog stores them and knows only which broker owns each.

use std::sync::Arc;

use bellwether_admission::Admission;
use bellwether_cluster::metadata::refused_options;
use bellwether_frontends_common::topology::NewQueue;
use bellwether_protocol::client::{QueueOptions, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::ephemeral;
use uuid::Uuid;

use super::Service;

/// The ephemeral queues that one connection owns. Dropping this deletes them. A request task that
/// declares one holds a reference, so a queue cannot be created after the others were deleted.
pub(super) struct EphemeralQueues {
    service: Arc<Service>,
    host: VirtualHost,
    /// Lists the queues.
    admission: Admission,
    /// Held during a declaration. A concurrent one for the same name would otherwise find a queue
    /// that is not listed yet, and several could pass the limit together.
    declaring: tokio::sync::Mutex<()>,
}

impl EphemeralQueues {
    pub fn new(service: Arc<Service>, host: VirtualHost, admission: Admission) -> EphemeralQueues {
        EphemeralQueues { service, host, admission, declaring: tokio::sync::Mutex::default() }
    }

    /// Declares a queue. The request has been admitted if `name` is given.
    pub async fn declare(
        &self,
        current: &Admission,
        name: Option<QueueName>,
        options: QueueOptions,
    ) -> Result<Response, ErrorBody> {
        let is_named = name.is_some();
        let name = name.unwrap_or_else(generate_name);
        if !is_named {
            current.server_named_queue(&name, &options)?;
        }
        if let Some(exchange) = &options.dead_letters.exchange {
            self.service.topology.store_built_in(&self.host, exchange).await?;
        }
        let options = QueueOptions { replicas: 1, min_isr: None, strict: false, ..options };
        let (id, created) = self.create(&name, options, is_named).await?;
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
        let is_owned = self.admission.owned_queues().contains_key(&queue);
        if is_owned {
            self.service.declarations.delete_ephemeral(queue).await?;
            self.admission.owned_queues().remove(&queue);
        }
        Ok(Response::Done)
    }

    /// The queues that this connection owns.
    pub fn ids(&self) -> Vec<QueueId> {
        self.admission.owned_queues().keys().copied().collect()
    }

    /// Returns the queue's id, and whether this call created it.
    async fn create(
        &self,
        name: &QueueName,
        options: QueueOptions,
        is_named: bool,
    ) -> Result<(QueueId, bool), ErrorBody> {
        let _alone = self.declaring.lock().await;
        let catalog = &self.service.catalog;
        if catalog.find_queue(&self.host, name).is_none() {
            self.admission.one_more_exclusive_queue()?;
        }
        let wanted = NewQueue {
            name,
            options: &options,
            amqp: None,
            owner: Some(&self.admission),
            is_server_named: !is_named,
        };
        // If this task is aborted during the write, the catalog undoes the create.
        let (definition, created) = self.service.topology.create_queue(&self.host, wanted).await?;
        if created {
            return Ok((definition.queue, true));
        }
        let owned = self.admission.owned_queues();
        match owned.get(&definition.queue) {
            Some(declared) if *declared.options == options => Ok((definition.queue, false)),
            Some(declared) => Err(refused_options(name, &declared.options, &options)),
            None => {
                let problem = "exists and does not belong to this connection; choose another name";
                Err(ErrorBody::not_done(ErrorCode::NotAllowed, format!("queue {name} {problem}")))
            }
        }
    }
}

impl Drop for EphemeralQueues {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the queues end with its session.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for queue in std::mem::take(&mut *self.admission.owned_queues()).into_keys() {
            let declarations = self.service.declarations.clone();
            runtime.spawn(async move {
                if let Err(error) = declarations.delete_ephemeral(queue).await {
                    tracing::debug!(
                        queue.id = %queue, error = %error.message,
                        "the ephemeral queue of a closed connection is not deleted yet"
                    );
                }
            });
        }
    }
}

/// A name with RabbitMQ's prefix for server-named queues, so that one permission pattern covers
/// both protocols.
fn generate_name() -> QueueName {
    QueueName::new(format!("{}{}", ephemeral::NAME_PREFIX, Uuid::new_v4().simple()))
        .expect("40 plain characters")
}
