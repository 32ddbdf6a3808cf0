//! Ephemeral queues: bindable queues that belong to this client and end with its connection.

use std::sync::Arc;

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{Binding, QueueOptions, Request, Response};
use bellwether_protocol::names::{ExchangeName, InvalidName, QueueName, RoutingKey};

use super::{Client, expect_done};
use crate::consumer::ConsumerBuilder;
use crate::error::{BindError, CallError, DeclareError, DeleteError, PurgeError, unexpected};
use crate::owned_queue::OwnedQueue;
use crate::queue_arguments::refuse_arguments;

/// A queue that only this client can consume from, as for a temporary subscription to an exchange.
/// Any client can publish to it through any broker. AMQP calls this an exclusive queue.
///
/// It has one replica and does not fail over. It is deleted, with its messages and bindings, when
/// the last clone of this handle and its last consumer are dropped, or when the connection to its
/// broker is lost. After a lost connection its consumers end with
/// [`ConsumeError::NoSuchQueue`](crate::ConsumeError::NoSuchQueue), and you can declare another.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let queue = client.ephemeral_queue().await?;
/// queue.bind("events", "order.#").await?;
/// let mut consumer = queue.consumer().start().await?;
/// while let Some(delivery) = consumer.next().await {
///     delivery?.ack().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct EphemeralQueue {
    client: Client,
    own: Arc<OwnedQueue>,
}

/// # Ephemeral queues
impl Client {
    /// Declares an [`EphemeralQueue`] with a name that the broker chooses.
    ///
    /// # Errors
    /// Returns [`DeclareError`].
    pub async fn ephemeral_queue(&self) -> Result<EphemeralQueue, DeclareError> {
        self.ephemeral_queue_with(None, QueueOptions::default()).await
    }

    /// Declares an [`EphemeralQueue`] with `options`, except for their replica counts. Without a
    /// `name`, the broker chooses one. The queue can have neither groups nor deduplication.
    ///
    /// # Errors
    /// Returns [`DeclareError::NotAllowed`] if a queue of that name exists, or any other
    /// [`DeclareError`].
    pub async fn ephemeral_queue_with(
        &self,
        name: Option<&str>,
        options: QueueOptions,
    ) -> Result<EphemeralQueue, DeclareError> {
        let name = name.map(QueueName::new).transpose()?;
        refuse_arguments(&options, "an ephemeral queue")?;
        let own = OwnedQueue::declare_ephemeral(&self.cluster, name, options).await?;
        Ok(EphemeralQueue { client: self.clone(), own })
    }
}

impl EphemeralQueue {
    /// The queue's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.own.name().as_str()
    }

    /// Returns a builder for a consumer, which keeps the queue alive.
    pub fn consumer(&self) -> ConsumerBuilder {
        let cluster = Arc::clone(&self.client.cluster);
        ConsumerBuilder::for_owned(cluster, Arc::clone(&self.own))
            .with_rpc(Arc::clone(&self.client.rpc))
    }

    /// Binds the queue to an exchange. Succeeds if the binding exists.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn bind(
        &self,
        exchange: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        self.bind_with(exchange, routing_key, Arguments::default()).await
    }

    /// Like [`EphemeralQueue::bind`], with the arguments that a headers exchange matches.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn bind_with(
        &self,
        exchange: impl AsRef<str>,
        routing_key: impl AsRef<str>,
        arguments: Arguments,
    ) -> Result<(), BindError> {
        let binding = self.binding(exchange.as_ref(), routing_key.as_ref(), arguments)?;
        Ok(expect_done(&self.call(Request::Bind(binding), true).await?)?)
    }

    /// Removes a binding. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn unbind(
        &self,
        exchange: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        self.unbind_with(exchange, routing_key, Arguments::default()).await
    }

    /// Like [`EphemeralQueue::unbind`], for a binding with arguments.
    ///
    /// # Errors
    /// Returns [`BindError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn unbind_with(
        &self,
        exchange: impl AsRef<str>,
        routing_key: impl AsRef<str>,
        arguments: Arguments,
    ) -> Result<(), BindError> {
        let binding = self.binding(exchange.as_ref(), routing_key.as_ref(), arguments)?;
        Ok(expect_done(&self.call(Request::Unbind(binding), true).await?)?)
    }

    /// Removes the ready messages and returns how many were removed.
    ///
    /// # Errors
    /// Returns [`PurgeError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn purge(&self) -> Result<u64, PurgeError> {
        match self.call(Request::PurgeQueue { queue: self.own.name().clone() }, false).await? {
            Response::Purged { messages } => Ok(messages),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Deletes the queue now and ends its consumers. Unlike a drop, this waits until the name is
    /// free again.
    ///
    /// # Errors
    /// Returns [`DeleteError`]. The broker still deletes the queue as soon as it can.
    pub async fn delete(self) -> Result<(), DeleteError> {
        Ok(expect_done(&self.call(self.own.delete_request(), false).await?)?)
    }

    fn binding(
        &self,
        exchange: &str,
        routing_key: &str,
        arguments: Arguments,
    ) -> Result<Binding, InvalidName> {
        let (exchange, key) = (ExchangeName::new(exchange)?, RoutingKey::new(routing_key)?);
        Ok(Binding { arguments, ..Binding::of_queue(exchange, self.own.name().clone(), key) })
    }

    /// Sends a request to the queue's broker, unless the queue was lost: its name may belong to
    /// another queue by then.
    async fn call(&self, request: Request, repeatable: bool) -> Result<Response, CallError> {
        if let Some(lost) = self.own.lost_error() {
            return Err(CallError::Refused(lost));
        }
        Ok(self.client.cluster.call_with(self.own.target(), repeatable, request).await?.response)
    }
}
