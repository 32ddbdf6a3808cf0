//! The client: operations on queues, exchanges and bindings, and the entry point for producers and
//! consumers.

mod builder;
mod ephemeral;
mod request;

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{
    Binding, Destination, ExchangeOptions, QueueCounts, QueueOptions, QueueSummary, Request,
    Response,
};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};

pub use builder::ClientBuilder;
pub use ephemeral::EphemeralQueue;

use crate::backoff::Backoff;
use crate::cluster::{BrokerResponse, Cluster, Target};
use crate::config::{ADDRESSES_MAX, Config};
use crate::consumer::ConsumerBuilder;
use crate::error::{
    BindError, CallError, ConnectError, DeclareError, DeleteError, FlushError, PurgeError,
    QueryError, unexpected,
};
use crate::link::ConnectFailure;
use crate::producer::ProducerBuilder;
use crate::rpc::RpcState;

/// Page size when listing queues.
const PAGE_QUEUES: u32 = 1000;

/// A handle to a cluster. It connects to individual brokers as needed.
///
/// Cloning is cheap. All clones share the connections, which close when the last clone, producer
/// and consumer are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    /// Request/reply state.
    pub(crate) rpc: Arc<RpcState>,
}

/// The result of declaring a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declared {
    /// Whether the queue was created. `false` if it already existed with the same options.
    pub created: bool,
    /// The queue's configuration and replica placement.
    pub queue: QueueSummary,
    /// A warning from the broker, such as having fewer replicas than requested.
    pub warning: Option<String>,
}

/// A queue's summary and statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// The queue's configuration, replicas and leader.
    pub queue: QueueSummary,
    /// Statistics reported by the leader.
    pub counts: QueueCounts,
}

/// # Connecting, routing, publishing and consuming
impl Client {
    /// Connects to any of the bootstrap `brokers`, each given as `host:port`, and discovers the
    /// rest of the cluster from it.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use bellwether_client::Client;
    /// let client = Client::connect(["127.0.0.1:7400", "127.0.0.1:7401"]).await?;
    /// client.declare("orders").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`ConnectError`] if an address is invalid or no connection can be established.
    pub async fn connect<A: AsRef<str>>(
        brokers: impl IntoIterator<Item = A>,
    ) -> Result<Client, ConnectError> {
        Client::builder().connect(brokers).await
    }

    /// Returns a builder for a client with custom settings.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) async fn start(config: Config, given: Vec<String>) -> Result<Client, ConnectError> {
        if given.is_empty() {
            return Err(ConnectError::NoAddress);
        }
        let started = Instant::now();
        let deadline = config.deadline;
        let given: Vec<String> = given.into_iter().take(ADDRESSES_MAX).collect();
        let cluster = Cluster::new(config, given);
        let mut last = "no broker has answered".to_owned();
        let connecting = async {
            let mut backoff = Backoff::default();
            loop {
                match cluster.connect_any(None).await {
                    Ok(_) => return Ok(()),
                    Err(failure) => match &*failure {
                        ConnectFailure::Refused { address, error }
                            if !error.code.is_worth_retrying() =>
                        {
                            return Err(ConnectError::Refused {
                                address: address.clone(),
                                code: error.code,
                                message: error.message.clone(),
                            });
                        }
                        // Whatever is wrong with certificates will not pass by itself.
                        ConnectFailure::Insecure { address, why } => {
                            return Err(ConnectError::Insecure {
                                address: address.clone(),
                                message: why.clone(),
                            });
                        }
                        failure => last = failure.to_string(),
                    },
                }
                tokio::time::sleep(backoff.next()).await;
            }
        };
        match tokio::time::timeout(deadline, connecting).await {
            Ok(connected) => connected.map(|()| Client { cluster, rpc: Arc::default() }),
            Err(_) => Err(ConnectError::Unreachable { waited: started.elapsed(), last }),
        }
    }

    /// Deletes a queue with its messages and bindings.
    ///
    /// # Errors
    /// Returns [`DeleteError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn delete(&self, queue: impl AsRef<str>) -> Result<(), DeleteError> {
        self.delete_with(queue, false, false).await
    }

    /// Deletes a queue conditionally. With `if_unused` it must have no consumers, and with
    /// `if_empty` no messages, not even unsettled ones.
    ///
    /// # Errors
    /// Returns [`DeleteError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn delete_with(
        &self,
        queue: impl AsRef<str>,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), DeleteError> {
        let queue = QueueName::new(queue)?;
        let request = Request::DeleteQueue { queue, if_unused, if_empty };
        expect_done(&self.call_once(request).await?).map_err(DeleteError::from)
    }

    /// Removes a queue's ready messages and returns how many were removed.
    ///
    /// # Errors
    /// Returns [`PurgeError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn purge(&self, queue: impl AsRef<str>) -> Result<u64, PurgeError> {
        let queue = QueueName::new(queue)?;
        match self.call_once(Request::PurgeQueue { queue }).await? {
            Response::Purged { messages } => Ok(messages),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Fetches a queue's summary and statistics from its leader.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn describe(&self, queue: impl AsRef<str>) -> Result<Described, QueryError> {
        let queue = QueueName::new(queue)?;
        match self.call(Request::DescribeQueue { queue }).await? {
            Response::Queue { summary, counts } => {
                Ok(Described { queue: *summary, counts: *counts })
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Lists all queues in the virtual host, sorted by name. Use [`Client::queues_after`] to page
    /// through a long list.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn queues(&self) -> Result<Vec<QueueSummary>, QueryError> {
        let mut queues: Vec<QueueSummary> = Vec::new();
        loop {
            let after = queues.last().map(|queue| queue.name.clone());
            let page = self.page(after, PAGE_QUEUES).await?;
            if page.is_empty() {
                return Ok(queues);
            }
            queues.extend(page);
        }
    }

    /// Lists the name and declared options of every queue in the virtual host, sorted by name.
    /// These are enough to redeclare the queues. Groups and deduplication are not among them:
    /// [`Client::amqp_declarations`] lists those.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn definitions(&self) -> Result<Vec<(QueueName, QueueOptions)>, QueryError> {
        let mut definitions: Vec<(QueueName, QueueOptions)> = Vec::new();
        loop {
            let after = definitions.last().map(|(name, _)| name.clone());
            match self.call(Request::ListDefinitions { after, limit: PAGE_QUEUES }).await? {
                Response::Definitions(page) if page.is_empty() => return Ok(definitions),
                Response::Definitions(page) => definitions.extend(page),
                other => return Err(unexpected(&other).into()),
            }
        }
    }

    /// Lists up to `limit` queues whose names sort after `after`, in order. An empty page marks the
    /// end.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn queues_after(
        &self,
        after: impl AsRef<str>,
        limit: u32,
    ) -> Result<Vec<QueueSummary>, QueryError> {
        self.page(Some(QueueName::new(after)?), limit).await
    }

    async fn page(
        &self,
        after: Option<QueueName>,
        limit: u32,
    ) -> Result<Vec<QueueSummary>, QueryError> {
        match self.call(Request::ListQueues { after, limit }).await? {
            Response::Queues(queues) => Ok(queues),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Declares an exchange, given either its kind or full options. Succeeds if it already exists
    /// with the same options.
    ///
    /// ```no_run
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use bellwether_client::{ExchangeKind, ExchangeName, ExchangeOptions};
    /// client.declare_exchange("lost", ExchangeKind::Fanout).await?;
    /// let alternate = Some(ExchangeName::new("lost")?);
    /// client.declare_exchange("events", ExchangeOptions { alternate, ..ExchangeKind::Topic.into() }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`DeclareError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn declare_exchange(
        &self,
        exchange: impl AsRef<str>,
        options: impl Into<ExchangeOptions>,
    ) -> Result<(), DeclareError> {
        let exchange = ExchangeName::new(exchange)?;
        let request = Request::DeclareExchange { exchange, options: options.into() };
        expect_done(&self.call(request).await?).map_err(DeclareError::from)
    }

    /// Deletes an exchange and the bindings that have it as their source.
    ///
    /// # Errors
    /// Returns [`DeleteError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn delete_exchange(&self, exchange: impl AsRef<str>) -> Result<(), DeleteError> {
        self.delete_exchange_with(exchange, false).await
    }

    /// Deletes an exchange conditionally. With `if_unused`, nothing may be bound to it.
    ///
    /// # Errors
    /// Returns [`DeleteError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn delete_exchange_with(
        &self,
        exchange: impl AsRef<str>,
        if_unused: bool,
    ) -> Result<(), DeleteError> {
        let exchange = ExchangeName::new(exchange)?;
        let request = Request::DeleteExchange { exchange, if_unused };
        expect_done(&self.call_once(request).await?).map_err(DeleteError::from)
    }

    /// Binds a queue to an exchange with a routing key, which is a pattern for a topic exchange.
    /// Succeeds if the binding already exists.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn bind(
        &self,
        exchange: impl AsRef<str>,
        queue: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        let (exchange, queue) = (ExchangeName::new(exchange)?, QueueName::new(queue)?);
        self.bind_with(Binding::of_queue(exchange, queue, RoutingKey::new(routing_key)?)).await
    }

    /// Binds a queue or an exchange to an exchange, with match arguments for a headers exchange.
    /// Succeeds if the binding already exists.
    ///
    /// ```no_run
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use bellwether_client::{Arguments, Binding, ExchangeName, HeaderValue, Headers, QueueName, RoutingKey, X_MATCH};
    /// let text = |text: &str| HeaderValue::Text(text.to_owned());
    /// let wanted = [(X_MATCH, text("any")), ("format", text("pdf")), ("pages", HeaderValue::UInt(1))];
    /// let wanted = Headers(wanted.map(|(name, value)| (name.to_owned(), value)).into());
    /// let binding = Binding::of_queue(ExchangeName::new("documents")?, QueueName::new("print")?, RoutingKey::new("")?);
    /// client.bind_with(Binding { arguments: Arguments::try_from(wanted)?, ..binding }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn bind_with(&self, binding: Binding) -> Result<(), BindError> {
        expect_done(&self.call(Request::Bind(binding)).await?).map_err(BindError::from)
    }

    /// Creates an exchange-to-exchange binding. Messages published to `source` that match
    /// `routing_key` go to `destination`, which routes them by its own bindings.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn bind_exchange(
        &self,
        source: impl AsRef<str>,
        destination: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        self.bind_with(Binding {
            exchange: ExchangeName::new(source)?,
            destination: Destination::Exchange(ExchangeName::new(destination)?),
            routing_key: RoutingKey::new(routing_key)?,
            arguments: Arguments::default(),
        })
        .await
    }

    /// Removes a queue's binding. Succeeds if the binding does not exist.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn unbind(
        &self,
        exchange: impl AsRef<str>,
        queue: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        let (exchange, queue) = (ExchangeName::new(exchange)?, QueueName::new(queue)?);
        self.unbind_with(Binding::of_queue(exchange, queue, RoutingKey::new(routing_key)?)).await
    }

    /// Removes a binding of any kind. Succeeds if the binding does not exist.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn unbind_with(&self, binding: Binding) -> Result<(), BindError> {
        expect_done(&self.call(Request::Unbind(binding)).await?).map_err(BindError::from)
    }

    /// The client's virtual host.
    #[must_use]
    pub fn virtual_host(&self) -> &VirtualHost {
        &self.cluster.config.virtual_host
    }

    /// Returns a builder for a producer.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.cluster))
    }

    /// Returns a builder for a consumer of `queue`.
    pub fn consumer(&self, queue: impl Into<String>) -> ConsumerBuilder {
        let consumer = ConsumerBuilder::new(Arc::clone(&self.cluster), queue.into());
        consumer.with_rpc(Arc::clone(&self.rpc))
    }

    /// Shuts down gracefully, for all clones. Consumers release the messages that the application
    /// was not handed, and readers end. Pending publishes, settles and readers' acknowledgements
    /// are awaited, which takes at most one deadline.
    ///
    /// Closes that overlap wait together, and get the same result. Not cancel safe: dropping the
    /// future leaves the client partly closed. A clone's `close` finishes it, and has the result.
    ///
    /// # Errors
    /// Reports the failed messages that no receipt and no flush has reported, including those of
    /// dropped producers. Also reports, as [`PublishError::Unsettled`](crate::PublishError), the
    /// acks that were pending when their consumer or reader was closed or dropped, and that were
    /// not confirmed. A failed publish comes first.
    pub async fn close(self) -> Result<(), FlushError> {
        self.cluster.close().await
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Response, CallError> {
        Ok(self.cluster.call(request, Target::Anywhere).await?.response)
    }

    /// Sends a request to `at` and returns the response with the connection it arrived on.
    pub(crate) async fn call_at(
        &self,
        request: Request,
        at: Target,
    ) -> Result<BrokerResponse, CallError> {
        self.cluster.call(request, at).await
    }

    pub(crate) async fn call_once(&self, request: Request) -> Result<Response, CallError> {
        Ok(self.cluster.call_once(request).await?.response)
    }
}

pub(crate) fn expect_done(response: &Response) -> Result<(), CallError> {
    match response {
        Response::Done => Ok(()),
        other => Err(unexpected(other)),
    }
}
