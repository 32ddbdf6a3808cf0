//! The topology service, through which every protocol changes queues, exchanges and bindings. Its
//! callers have had the request admitted.
//!
//! *Invariant:* a change that affects routing is answered only after the other brokers have loaded
//! it. A publish through a broker that lacks a new binding would be confirmed without reaching the
//! bound queue (guarantee G1).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_admission::{Admission, OwnedQueue, built_in_exchange};
use bellwether_cluster::metadata::{Catalog, Declarations, EVENT_ADDRESS, QueueUpdate, Unless};
use bellwether_cluster::relay::Relay;
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_protocol::client::{
    Binding, DocumentVersion, ExchangeOptions, QueueOptions, RelayRequest, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use futures::TryFutureExt;
use tokio::time::Instant;

/// How long a change waits for the coordinator, which covers an election in its ensemble.
pub(super) const COORDINATOR_WAIT: Duration = Duration::from_secs(10);
const COORDINATOR_RETRY: Duration = Duration::from_millis(50);
/// How long a change waits for this broker's deferred writes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes changes to the coordinator, and waits until the other brokers have them.
#[derive(Clone)]
pub struct Topology {
    pub(super) declarations: Declarations,
    /// `None` for a broker that reaches no others, as in tests.
    pub(super) relay: Option<Relay>,
    /// How long a write is repeated while the coordinator is unreachable.
    retry_time: Duration,
}

/// A queue to create unless its name is taken.
pub struct NewQueue<'a> {
    pub name: &'a QueueName,
    pub options: &'a QueueOptions,
    pub amqp: Option<AmqpDeclaration>,
    /// The connection with which an exclusive queue ends.
    pub owner: Option<&'a Admission>,
    /// Whether the broker has generated the name, so that no earlier queue can have had it.
    pub is_server_named: bool,
}

/// Where the answer to a declaration came from.
enum Source {
    Coordinator,
    /// The coordinator is down for all, so no broker could load anything.
    Cache,
}

impl Topology {
    /// A service that tries each write once, for clients that retry by themselves.
    #[must_use]
    pub fn new(declarations: Declarations, relay: Option<Relay>) -> Topology {
        Topology { declarations, relay, retry_time: Duration::ZERO }
    }

    /// Makes writes outlast a brief outage of the coordinator, for clients that do not retry.
    #[must_use]
    pub(crate) fn with_retries(self) -> Topology {
        Topology { retry_time: COORDINATOR_WAIT, ..self }
    }

    /// Declares an exchange as the native protocol does, which refuses one with other options.
    pub async fn declare_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        options: ExchangeOptions,
    ) -> Result<(), ErrorBody> {
        let declaration = || self.declarations.declare_exchange(host, name, options.clone());
        if let ((), Source::Coordinator) = self.declare(declaration).await? {
            self.propagate_new(self.catalog().exchange_versions(host, name)).await;
        }
        Ok(())
    }

    /// Creates an exchange unless its name is taken. Returns the exchange that has the name now.
    pub async fn create_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        options: &ExchangeOptions,
        amqp: &AmqpDeclaration,
    ) -> Result<(ExchangeOptions, Option<AmqpDeclaration>), ErrorBody> {
        let create =
            || self.declarations.create_exchange(host, name, options.clone(), amqp.clone());
        let (options, amqp, _) = self.retry(create).await?;
        // Another exchange may already name this one as its alternate.
        self.propagate_new(self.catalog().exchange_versions(host, name)).await;
        Ok((options, amqp))
    }

    /// Stores a built-in exchange at its first use. It does nothing for any other name.
    pub async fn store_built_in(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Result<(), ErrorBody> {
        let Some(options) = built_in_exchange(name) else { return Ok(()) };
        let (event_host, event_exchange) = &*EVENT_ADDRESS;
        if name == event_exchange && host != event_host {
            let text = format!("exchange {name} exists only in virtual host {event_host}");
            return Err(ErrorBody::not_done(ErrorCode::NoSuchExchange, text));
        }
        let durable = AmqpDeclaration { durable: true, ..AmqpDeclaration::default() };
        let create =
            || self.declarations.create_exchange(host, name, options.clone(), durable.clone());
        let (_, _, is_new) = Box::pin(self.retry(create)).await?;
        if is_new {
            self.propagate_new(self.catalog().exchange_versions(host, name)).await;
        }
        Ok(())
    }

    pub async fn delete_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        if_unused: bool,
    ) -> Result<(), ErrorBody> {
        // The creation and deletion of a server-named queue are written late. Until then, its
        // bindings would make an unused exchange look used.
        if if_unused && let Some(relay) = &self.relay {
            relay.flush_others().await;
        }
        self.flush_deferred().await;
        let unless = if if_unused { Unless::Used } else { Unless::Nothing };
        let deleted = self.retry(|| self.declarations.delete_exchange(host, name, unless)).await;
        // If another client has just deleted it, a peer may still confirm a redeclare.
        if deleted.as_ref().err().is_none_or(|error| error.code == ErrorCode::NoSuchExchange) {
            self.propagate().await;
        }
        deleted
    }

    /// Declares a queue as the native protocol does, which refuses one with other options.
    pub async fn declare_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: QueueOptions,
    ) -> Result<Response, ErrorBody> {
        let (response, _) =
            self.declare(|| self.declarations.declare_queue(host, name, options.clone())).await?;
        if matches!(response, Response::Declared { created: true, .. }) {
            // Another broker may still route the name to a queue that has ended.
            self.propagate_new(self.catalog().queue_versions(host, name)).await;
        } else {
            self.confirm_queue(host, name).await;
        }
        Ok(response)
    }

    /// Changes a queue's options in place. The arguments are those of the native request.
    pub async fn update_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        values: &str,
        earlier_values: Option<&str>,
    ) -> Result<(), ErrorBody> {
        let update = QueueUpdate::parse(values, earlier_values)?;
        if let Some(exchange) = &update.values.dead_letters().exchange {
            self.store_built_in(host, exchange).await?;
        }
        self.declarations.update_queue(host, name, &update).await?;
        self.propagate().await;
        Ok(())
    }

    /// Returns the queue that has the name now, and whether this call created it.
    pub async fn create_queue(
        &self,
        host: &VirtualHost,
        wanted: NewQueue<'_>,
    ) -> Result<(Arc<QueueDefinition>, bool), ErrorBody> {
        let NewQueue { name, options, amqp, owner, is_server_named } = wanted;
        let is_exclusive = owner.is_some();
        let in_doubt = &AtomicBool::new(false);
        let create = || {
            let (options, amqp) = (options.clone(), amqp.clone());
            let created = self.declarations.create_queue(host, name, options, amqp, is_exclusive);
            created.inspect_err(move |error| {
                in_doubt.fetch_or(error.outcome == Outcome::Unknown, Ordering::Relaxed);
            })
        };
        let (queue, created) = self.retry(create).await?;
        // An attempt whose answer was lost may have created the queue that a retry has found.
        let may_be_new = created || in_doubt.load(Ordering::Relaxed);
        let is_held_here = queue.owner.is_some() && queue.owner == self.catalog().incarnation();
        let is_new = created || (may_be_new && is_exclusive && is_held_here);
        // Before the next wait, so that the queue ends with its connection if this call is dropped.
        if is_new && let Some(owner) = owner {
            let owned = OwnedQueue { incarnation: queue.owner, options: Box::new(options.clone()) };
            owner.owned_queues().insert(queue.queue, owned);
        }
        if may_be_new && !is_server_named {
            // Another broker may still route the name to a queue that has ended.
            self.propagate_new(self.catalog().queue_versions(host, name)).await;
        } else if !is_server_named {
            self.confirm_queue(host, name).await;
        }
        Ok((queue, is_new))
    }

    /// Has the queue's leader delete it. Returns the number of its ready messages, which is 0 if it
    /// was gone already.
    pub(super) async fn delete_queue(
        &self,
        queue: &QueueDefinition,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, ErrorBody> {
        let delete = self.delete_by_id(&queue.virtual_host, queue.queue, if_unused, if_empty);
        let messages = match delete.await {
            Err(error) if error.code == ErrorCode::NoSuchQueue => 0,
            deleted => deleted?,
        };
        // Other brokers must no longer take the queue's bindings for existing ones.
        if queue.owner.is_none() {
            let QueueDefinition { virtual_host, name, queue, .. } = queue;
            self.propagate_versions(Catalog::deleted_queue_versions(virtual_host, name, *queue))
                .await;
        }
        Ok(messages)
    }

    /// The deletion itself, and its events.
    pub async fn delete_by_id(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, ErrorBody> {
        let events = self.catalog().queue_deletion_events(queue);
        let messages = self.relay()?.delete(host, queue, if_unused, if_empty).await?;
        self.catalog().events().report_all(events);
        Ok(messages)
    }

    /// Deletes a queue that this broker leads, or that has stopped.
    pub async fn delete_led_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), ErrorBody> {
        let catalog = self.catalog();
        let queue = catalog.queue_named(host, name);
        let events = queue.map(|id| catalog.queue_deletion_events(id));
        self.declarations.delete_queue(host, name, if_unused, if_empty).await?;
        catalog.events().report_all(events.unwrap_or_default());
        let versions = queue.map(|id| Catalog::deleted_queue_versions(host, name, id));
        self.propagate_versions(versions.unwrap_or_default()).await;
        Ok(())
    }

    pub async fn bind(&self, host: &VirtualHost, binding: &Binding) -> Result<(), ErrorBody> {
        let ((), source) = self.declare(|| self.declarations.bind(host, binding)).await?;
        if let (Source::Coordinator, Some(relay)) = (source, &self.relay) {
            relay.propagate_with(&self.catalog().request_to_load(host, binding)).await;
        }
        Ok(())
    }

    pub async fn unbind(&self, host: &VirtualHost, bindings: &[Binding]) -> Result<(), ErrorBody> {
        for binding in bindings {
            self.retry(|| self.declarations.unbind(host, binding)).await?;
        }
        self.propagate().await;
        Ok(())
    }

    /// Waits until the other brokers have loaded everything that was written before this call.
    pub async fn propagate(&self) {
        if let Some(relay) = &self.relay {
            relay.propagate().await;
        }
    }

    /// Like [`Topology::propagate`], for a change to these documents alone.
    async fn propagate_versions(&self, documents: Vec<DocumentVersion>) {
        if let Some(relay) = &self.relay {
            Box::pin(relay.propagate_with(&RelayRequest::CatchUpOn(documents))).await;
        }
    }

    /// Like [`Topology::propagate_versions`], for an object that clients may redeclare.
    async fn propagate_new(&self, documents: Vec<DocumentVersion>) {
        if let Some(relay) = &self.relay {
            Box::pin(relay.propagate_new(documents)).await;
        }
    }

    /// Like [`Topology::propagate`], for a queue that existed already. Its creator may still be
    /// waiting for the other brokers, or may have failed to reach them.
    pub(super) async fn confirm_queue(&self, host: &VirtualHost, name: &QueueName) {
        self.confirm_versions(self.catalog().queue_versions(host, name)).await;
    }

    /// The same for an exchange.
    pub(super) async fn confirm_exchange(&self, host: &VirtualHost, name: &ExchangeName) {
        self.confirm_versions(self.catalog().exchange_versions(host, name)).await;
    }

    /// The same for a binding.
    pub(super) async fn confirm_binding(&self, host: &VirtualHost, binding: &Binding) {
        self.confirm_versions(self.catalog().binding_versions(host, binding)).await;
    }

    async fn confirm_versions(&self, documents: Vec<DocumentVersion>) {
        // While the coordinator is down, no broker could load what it lacks.
        let Some(relay) = self.relay.as_ref().filter(|_| self.catalog().is_connected()) else {
            return;
        };
        if documents.is_empty() {
            Box::pin(relay.propagate()).await;
        } else {
            Box::pin(relay.propagate_once(documents)).await;
        }
    }

    /// Allocates the id of a reply queue on this broker, to which every other broker can route.
    pub async fn new_reply_queue_id(&self, host: &VirtualHost) -> QueueId {
        // A broker that lacked the registration would take the queue for deleted, and drop replies.
        self.confirm_versions(self.catalog().registration_versions()).await;
        self.catalog().new_reply_queue_id(host)
    }

    /// Writes this broker's deferred creates and deletes, which the next change may depend on.
    pub(super) async fn flush_deferred(&self) {
        if !self.declarations.flush_deferred(Instant::now() + FLUSH_TIMEOUT).await {
            tracing::debug!("the deferred writes of server-named queues are not done yet");
        }
    }

    /// Repeats an idempotent step while the coordinator is briefly unreachable.
    pub(super) async fn retry<T, F>(&self, step: impl Fn() -> F) -> Result<T, ErrorBody>
    where
        F: Future<Output = Result<T, ErrorBody>>,
    {
        let is_passing = |error: &ErrorBody| {
            matches!(error.code, ErrorCode::CoordinatorUnavailable | ErrorCode::TimedOut)
        };
        let deadline = Instant::now() + self.retry_time;
        loop {
            match step().await {
                Err(error) if is_passing(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(COORDINATOR_RETRY).await;
                }
                result => return result,
            }
        }
    }

    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        self.declarations.catalog()
    }

    pub(super) fn relay(&self) -> Result<&Relay, ErrorBody> {
        let missing = || ErrorBody::not_done(ErrorCode::Internal, "this broker has no relay");
        self.relay.as_ref().ok_or_else(missing)
    }

    /// Makes a declaration. Without the coordinator it can only succeed from the cache, and that
    /// answer stands only if the other brokers cannot have changed anything (guarantee G11).
    async fn declare<T, F>(&self, declaration: impl Fn() -> F) -> Result<(T, Source), ErrorBody>
    where
        F: Future<Output = Result<T, ErrorBody>>,
    {
        let attempt = || async {
            let was_connected = self.catalog().is_connected();
            let answer = declaration().await?;
            let (outcome, source) = match (was_connected, self.catalog().is_connected()) {
                (true, true) => return Ok((answer, Source::Coordinator)),
                (false, false) => (Outcome::NotDone, Source::Cache),
                (true, false) | (false, true) => (Outcome::Unknown, Source::Coordinator),
            };
            if let Some(relay) = &self.relay {
                let checked = relay.check_coordinator_is_down().await;
                checked.map_err(|error| ErrorBody { outcome, ..error })?;
            }
            Ok((answer, source))
        };
        self.retry(attempt).await
    }
}
