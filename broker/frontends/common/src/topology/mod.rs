//! Declaring, binding, purging and deleting.
//!
//! [`Topology`] makes the changes for all protocols. [`Client`] adds AMQP's rules and errors, which
//! every protocol but the native one follows. Its methods run beside their connection's loop.

mod bindings;
mod equivalence;
mod exchanges;
mod partitions;
mod queues;
mod service;
mod streams;
mod topic_log;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_admission::{Admission, AdmittedRequest};
use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_cluster::relay::InboxBudget;
use bellwether_protocol::client::{Binding, Request};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_protocol::partitions::next_rank;
use bellwether_protocol::topic_log::session_of_queue;
use bellwether_shard::names::QueueKind;
use bellwether_shard::names::ephemeral;
use bellwether_shard::publish::{LeaderLookup, RETRY_BACKOFF_MAX, RETRY_TIMEOUT};
use futures::future::BoxFuture;
pub use partitions::{PartitionedDeclaration, Partitions};
use service::COORDINATOR_WAIT;
pub use service::{NewQueue, Topology};
use tokio::time::Instant;
pub use topic_log::is_retain_request;

use super::Service;
use super::errors::{exception, refused};

/// How long one attempt to catch up with the coordinator may take.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The client of one connection: who it is, and the exclusive queues that it owns.
#[derive(Clone)]
pub struct Client {
    pub service: Arc<Service>,
    pub host: VirtualHost,
    pub admission: Admission,
    /// Bounds the messages that wait for this connection's consumers.
    pub inbox_budget: Arc<InboxBudget>,
    /// Held while an exclusive queue is declared, so that another channel finds it owned.
    declaring: Arc<tokio::sync::Mutex<()>>,
    /// Sorts this connection's readers alike in the groups of all partitions.
    pub(super) rank: u64,
    /// The broker's incarnation when this connection opened its first reply queue.
    pub(super) replies_since: Arc<OnceLock<Option<BrokerIncarnation>>>,
}

impl Client {
    pub fn new(service: Arc<Service>, host: VirtualHost, admission: Admission) -> Client {
        Client {
            service,
            host,
            admission,
            inbox_budget: Arc::default(),
            replies_since: Arc::default(),
            declaring: Arc::default(),
            rank: next_rank(),
        }
    }

    /// The exclusive queues that this connection owns.
    pub fn exclusive_queues(&self) -> Vec<QueueId> {
        self.admission.owned_queues().keys().copied().collect()
    }

    /// Whether a queue could end with this client: an exclusive queue, or a reply queue or an
    /// auto-delete queue among those that it consumes.
    pub fn keeps_a_queue_alive(&self, mut consumed: impl Iterator<Item = QueueId>) -> bool {
        let needs_consumer = |queue| {
            let definition = self.service.catalog.effective_queue(queue);
            QueueKind::of(queue).is_reply() || definition.is_some_and(|it| it.lifetime.auto_delete)
        };
        let owns_queues = !self.admission.owned_queues().is_empty();
        owns_queues || consumed.any(needs_consumer)
    }

    /// Executes an exchange or queue method, and returns the reply.
    #[inline(never)]
    pub fn execute(&self, method: Method) -> BoxFuture<'_, Result<Method, Exception>> {
        Box::pin(self.dispatch(method))
    }

    async fn dispatch(&self, method: Method) -> Result<Method, Exception> {
        match method {
            Method::ExchangeDeclare { exchange, passive: true, .. } => {
                self.check_exchange(&exchange).await.map(|()| Method::ExchangeDeclareOk)
            }
            Method::ExchangeDeclare {
                exchange,
                kind,
                durable,
                auto_delete,
                internal,
                arguments,
                ..
            } => {
                let options =
                    bellwether_amqp::exchange_options(&kind, internal, auto_delete, &arguments)?;
                let arguments = bellwether_amqp::exchange_arguments(&kind, &arguments)?;
                let declaration = bellwether_coordinator::records::AmqpDeclaration {
                    durable,
                    arguments,
                    ..Default::default()
                };
                self.declare_exchange(&exchange, options, declaration).await?;
                Ok(Method::ExchangeDeclareOk)
            }
            Method::ExchangeDelete { exchange, if_unused, .. } => {
                self.delete_exchange(&exchange, if_unused).await.map(|()| Method::ExchangeDeleteOk)
            }
            Method::QueueDeclare { queue, passive: true, .. } => self.check_queue(&queue).await,
            Method::QueueDeclare { queue, durable, exclusive, auto_delete, arguments, .. } => {
                let flags = equivalence::QueueFlags { durable, exclusive, auto_delete };
                self.declare_queue(&queue, flags, &arguments).await
            }
            Method::QueuePurge { queue, .. } => self.purge_queue(&queue).await,
            Method::QueueDelete { queue, if_unused, if_empty, .. } => {
                self.delete_queue(&queue, if_unused, if_empty).await
            }
            other => self.change_binding(other).await,
        }
    }

    /// Loads what other brokers have declared, in case a name is missing only from the cache.
    pub async fn catch_up(&self) {
        let catalog = &self.service.catalog;
        let attempt = || async move {
            if !catalog.is_current() {
                return Ok(());
            }
            catalog.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await
        };
        if let Err(error) = self.service.topology.retry(attempt).await {
            tracing::warn!(
                error = %error.message,
                "the metadata cache did not catch up; a new name may be reported as missing"
            );
        }
    }

    /// Makes the cache fit to answer that these exchanges, or a binding between them, exist already
    /// (G11). A delete skips a broker that is paused or cut off, so that broker's cache may still
    /// hold the object.
    async fn ensure_current(&self, exchanges: &[&ExchangeName]) -> Result<(), Exception> {
        let Service { catalog, relay, .. } = &*self.service;
        if catalog.may_confirm_redeclare(&self.host, exchanges) {
            return Ok(());
        }
        let attempt = || async move {
            let deadline = Instant::now() + CATCH_UP_TIMEOUT;
            if catalog.is_connected() && catalog.catch_up(deadline).await.is_ok() {
                return Ok(());
            }
            relay.check_coordinator_is_down().await
        };
        self.service.topology.retry(attempt).await.map_err(exception)
    }

    /// Like [`Client::catch_up`], for server-named queues that their owners may not have written to
    /// the coordinator yet. After `false`, such a queue may exist although the catalog lacks it.
    pub async fn catch_up_on_queues(&self, server_named: &[QueueId]) -> bool {
        let mut is_written = true;
        for queue in server_named {
            is_written = is_written && self.finish_create(*queue, None).await.is_ok();
        }
        if !server_named.is_empty() {
            is_written &= self.service.relay.flush_owners(server_named).await;
        }
        self.catch_up().await;
        is_written
    }

    /// Repeats [`Client::catch_up_on_queues`] until it is certain whether the queues exist: those in
    /// `server_named`, and the one that `key` names. The error closes the connection, because a
    /// message may be neither stored nor dropped.
    pub async fn wait_for_queues(
        &self,
        key: Option<&RoutingKey>,
        server_named: &[QueueId],
    ) -> Result<bool, Exception> {
        let Service { catalog, relay, .. } = &*self.service;
        let deadline = Instant::now() + RETRY_TIMEOUT;
        while Instant::now() < deadline {
            let is_written = self.catch_up_on_queues(server_named).await;
            let is_certain =
                match key.map(|key| (key, catalog.route(&self.host, &Default::default(), key))) {
                    Some((_, Ok(_))) => true,
                    // While the coordinator is down for everyone, only a peer can know more.
                    Some((key, Err(error))) if error.code != ErrorCode::NoSuchQueue => {
                        is_written
                            && relay.check_coordinator_is_down().await.is_ok()
                            && !relay.peer_knows_queue(&self.host, key).await
                    }
                    Some((_, Err(_))) | None => is_written,
                };
            if is_certain {
                return Ok(is_written);
            }
            tokio::time::sleep(RETRY_BACKOFF_MAX).await;
        }
        let text = "this broker cannot tell whether a published message's queue exists; connect to another broker";
        Err(Exception::new(ReplyCode::InternalError, text))
    }

    /// Waits for the deferred create of a queue on this broker. The error closes the connection,
    /// because "not found" would be false: the write is still being retried (G11).
    async fn finish_create(
        &self,
        queue: QueueId,
        binding: Option<&Binding>,
    ) -> Result<(), Exception> {
        let deadline = Instant::now() + COORDINATOR_WAIT;
        let is_written = self.service.declarations.finish_create(queue, binding, deadline).await;
        if is_written {
            return Ok(());
        }
        let text = "the coordinator cannot be reached, so the exclusive queue is not stored yet";
        Err(Exception::new(ReplyCode::InternalError, text))
    }

    /// The id of this connection's server-named queue, if its create is still deferred.
    fn deferred_queue(&self, name: &QueueName) -> Option<QueueId> {
        let queue = ephemeral::named(name.as_str())?;
        let is_owned = self.admission.owned_queues().contains_key(&queue);
        (is_owned && self.service.declarations.is_create_deferred(queue)).then_some(queue)
    }

    /// Admits a request. An exclusive queue in the cache may have ended a moment ago.
    async fn admit(&self, request: Request) -> Result<AdmittedRequest, Exception> {
        if let Some(name) = self.admission.locked_queue(&request) {
            self.catch_up_on_queues(ephemeral::named(name.as_str()).as_slice()).await;
        }
        self.admission.request(request).map_err(refused)
    }

    /// Admits a passive declare.
    pub fn permit_passive(&self, name: &str) -> Result<(), Exception> {
        self.admission.passive_declare(name).map_err(refused)
    }

    /// Fails if the coordinator session that held this connection's exclusive queues has ended. The
    /// other brokers then take its reply queues for deleted too, and drop their replies.
    pub fn check_owned_queues(&self) -> Result<(), Exception> {
        let current = self.service.catalog.incarnation();
        if self.admission.owned_queues().values().all(|queue| queue.incarnation == current)
            && self.replies_since.get().is_none_or(|since| *since == current)
        {
            return Ok(());
        }
        let text = "the broker lost its coordinator session, and with it this connection's \
                    exclusive queues and direct reply-to addresses";
        Err(Exception::new(ReplyCode::ConnectionForced, text))
    }

    /// Fails if a key for the default exchange names no queue, but the one that RabbitMQ has for an
    /// MQTT session. Its publisher expects the device to get the message.
    pub fn check_names_no_session(&self, key: &RoutingKey) -> Result<(), Exception> {
        let Some((client_id, _)) = session_of_queue(key.as_str()) else { return Ok(()) };
        if !self.service.catalog.has_mqtt_session(&self.host, client_id) {
            return Ok(());
        }
        let text = format!(
            "there is no queue {:?}, because an MQTT session is no queue; publish to amq.topic with \
             a topic that the client subscribes to",
            key.as_str()
        );
        self.service.request_refused(&text, self);
        Err(Exception::new(ReplyCode::PreconditionFailed, text))
    }

    /// Deletes the exclusive queues when the connection ends.
    pub async fn delete_owned_queues(&self) {
        let owned = std::mem::take(&mut *self.admission.owned_queues());
        let deletes = owned.into_keys().map(|queue| async move {
            if let Err(error) = self.service.declarations.delete_ephemeral(queue).await {
                tracing::debug!(
                    queue.id = %queue, error = %error.message,
                    "the delete of an exclusive queue continues in the background"
                );
            }
        });
        futures::future::join_all(deletes).await;
    }
}
