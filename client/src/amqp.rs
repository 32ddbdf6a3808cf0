//! Reading and recreating what AMQP clients have declared, as a backup and its restore do.

use bellwether_protocol::client::{
    AmqpDeclaration, AmqpRequest, Destination, ExchangeOptions, QueueOptions, Request, Response,
};
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::client::{Client, expect_done};
use crate::error::{DeclareError, QueryError, unexpected};

impl Client {
    /// Lists the exchanges and queues that were declared over AMQP, except exclusive queues.
    /// Requires the administrator or monitoring tag.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn amqp_declarations(
        &self,
    ) -> Result<Vec<(Destination, AmqpDeclaration)>, QueryError> {
        let mut all: Vec<(Destination, AmqpDeclaration)> = Vec::new();
        loop {
            let after = all.last().map(|(name, _)| name.clone());
            let request = Request::Amqp(AmqpRequest::ListDeclarations { after });
            match self.call_if_supported(request).await? {
                Some(Response::AmqpDeclarations(page)) if !page.is_empty() => all.extend(page),
                // Nothing can be declared over AMQP while an older broker is in the cluster.
                Some(Response::AmqpDeclarations(_)) | None => return Ok(all),
                Some(other) => return Err(unexpected(&other).into()),
            }
        }
    }

    /// Creates a queue as an AMQP client would, so `options` may have values that only AMQP allows,
    /// such as a TTL of 0. Succeeds if the queue exists with the same `declaration`.
    ///
    /// # Errors
    /// Returns [`DeclareError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn declare_amqp_queue(
        &self,
        queue: impl AsRef<str>,
        options: QueueOptions,
        declaration: AmqpDeclaration,
    ) -> Result<(), DeclareError> {
        let queue = QueueName::new(queue)?;
        let request = Request::Amqp(AmqpRequest::DeclareQueue { queue, options, declaration });
        expect_done(&self.call(request).await?).map_err(DeclareError::from)
    }

    /// Creates an exchange as an AMQP client would, so its alternate need not exist. Succeeds if
    /// the exchange exists with the same `options` and `declaration`.
    ///
    /// # Errors
    /// Returns [`DeclareError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn declare_amqp_exchange(
        &self,
        exchange: impl AsRef<str>,
        options: ExchangeOptions,
        declaration: AmqpDeclaration,
    ) -> Result<(), DeclareError> {
        let exchange = ExchangeName::new(exchange)?;
        let request = AmqpRequest::DeclareExchange { exchange, options, declaration };
        expect_done(&self.call(Request::Amqp(request)).await?).map_err(DeclareError::from)
    }
}
