//! Declaring queues.

use bellwether_protocol::client::{Deduplication, QueueOptions, QueueSummary, Request, Response};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::names::QueueName;

use crate::client::{Client, Declared};
use crate::error::{CallError, DeclareError, unexpected};
use crate::queue_arguments::{needs_arguments, take_declaration};

/// # Declaring queues
impl Client {
    /// Declares a queue with three replicas. Succeeds if it already exists with the same options.
    ///
    /// # Errors
    /// Returns [`DeclareError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn declare(&self, queue: impl AsRef<str>) -> Result<Declared, DeclareError> {
        self.declare_with(queue, QueueOptions::default()).await
    }

    /// Declares a queue with `options`. Succeeds if it already exists with the same options.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use bellwether_client::{Deduplication, GroupBy, QueueOptions};
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let options = QueueOptions {
    ///     group_by: Some(GroupBy::Header("customer".to_owned())),
    ///     deduplication: Some(Deduplication::default().cache_ttl(Duration::from_hours(1))),
    ///     ..QueueOptions::default()
    /// };
    /// client.declare_with("orders", options).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// With `group_by` or `deduplication`, an existing queue must have the same groups,
    /// deduplication, limits, dead letters and lifetime. Its other options are not compared. Two
    /// clients that create such a queue at the same moment may both be told that they `created` it.
    ///
    /// # Errors
    /// Returns [`DeclareError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn declare_with(
        &self,
        queue: impl AsRef<str>,
        options: QueueOptions,
    ) -> Result<Declared, DeclareError> {
        let queue = QueueName::new(queue)?;
        if needs_arguments(&options) {
            return Box::pin(self.declare_and_look_up(&queue, options)).await;
        }
        match self.call(Request::DeclareQueue { queue, options }).await? {
            Response::Declared { created, queue, warning } => {
                Ok(Declared { created, queue: *queue, warning })
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Shorthand for [`Client::declare_with`] that sets [`QueueOptions::group_by`].
    ///
    /// ```no_run
    /// use bellwether_client::{GroupBy, Message, QueueOptions};
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let by_customer = GroupBy::Header("customer".to_owned());
    /// client.declare_grouped("orders", &by_customer, QueueOptions::default()).await?;
    ///
    /// let producer = client.producer().to_queue("orders").start().await?;
    /// producer.send_and_confirm(Message::new("created").with_header("customer", "17")?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`DeclareError`], also if `options` has priorities or a single active consumer.
    pub async fn declare_grouped(
        &self,
        queue: impl AsRef<str>,
        group_by: &GroupBy,
        options: QueueOptions,
    ) -> Result<(), DeclareError> {
        let options = QueueOptions { group_by: Some(group_by.clone()), ..options };
        self.declare_by_arguments(queue.as_ref(), options).await
    }

    /// Shorthand for [`Client::declare_with`] that sets [`QueueOptions::deduplication`].
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use bellwether_client::{Deduplication, Message, QueueOptions};
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let for_an_hour = Deduplication::default().cache_ttl(Duration::from_hours(1));
    /// client.declare_deduplicated("invoices", &for_an_hour, QueueOptions::default()).await?;
    ///
    /// let producer = client.producer().to_queue("invoices").start().await?;
    /// producer.send_and_confirm(Message::new("due").with_deduplication_key("order-17")?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`DeclareError`].
    pub async fn declare_deduplicated(
        &self,
        queue: impl AsRef<str>,
        deduplication: &Deduplication,
        options: QueueOptions,
    ) -> Result<(), DeclareError> {
        let options = QueueOptions { deduplication: Some(deduplication.clone()), ..options };
        self.declare_by_arguments(queue.as_ref(), options).await
    }

    /// The broker answers an AMQP declaration without the queue, so that is read before and after.
    async fn declare_and_look_up(
        &self,
        name: &QueueName,
        options: QueueOptions,
    ) -> Result<Declared, DeclareError> {
        let id_before = self.look_up(name).await?.map(|queue| queue.id);
        self.declare_by_arguments(name.as_str(), options).await?;
        // The declaration has taken effect, so no later failure may say "not done" (G11).
        let cause = match self.look_up(name).await {
            Ok(Some(queue)) => {
                return Ok(Declared { created: id_before != Some(queue.id), queue, warning: None });
            }
            Ok(None) => "it no longer exists".to_owned(),
            Err(error) => DeclareError::from(error).to_string(),
        };
        let message = format!("queue {name} was declared, but could not be read: {cause}");
        Err(DeclareError::Unknown { message })
    }

    async fn look_up(&self, queue: &QueueName) -> Result<Option<QueueSummary>, CallError> {
        match self.call(Request::QueueCondition { queue: queue.clone() }).await {
            Ok(Response::Condition(condition)) => Ok(Some(condition.queue)),
            Ok(other) => Err(unexpected(&other)),
            Err(CallError::Refused(error)) if error.code == ErrorCode::NoSuchQueue => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn declare_by_arguments(
        &self,
        queue: &str,
        mut options: QueueOptions,
    ) -> Result<(), DeclareError> {
        let declaration = take_declaration(&mut options);
        self.declare_amqp_queue(queue, options, declaration).await
    }
}
