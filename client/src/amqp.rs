//! Reading and recreating what AMQP clients have declared, as a backup and its restore do.

use std::collections::BTreeMap;

use bellwether_protocol::client::{
    AmqpDeclaration, AmqpRequest, Destination, ExchangeOptions, QueueOptions, Request, Response,
};
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::client::{Client, expect_done};
use crate::error::{DeclareError, QueryError, unexpected};
use crate::queue_arguments::refuse_arguments;

/// # Administration: AMQP declarations
impl Client {
    /// Lists the exchanges and queues that were declared over AMQP, except ephemeral queues.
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
            let page = self.amqp_declarations_after(after).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Like [`Client::amqp_declarations`], for the exchanges only.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn amqp_exchange_declarations(
        &self,
    ) -> Result<BTreeMap<ExchangeName, AmqpDeclaration>, QueryError> {
        let mut all: BTreeMap<ExchangeName, AmqpDeclaration> = BTreeMap::new();
        loop {
            let after = all.last_key_value().map(|(name, _)| Destination::Exchange(name.clone()));
            let page = self.amqp_declarations_after(after).await?;
            if page.is_empty() {
                return Ok(all);
            }
            for (name, declaration) in page {
                // Queues follow the last exchange.
                let Destination::Exchange(name) = name else { return Ok(all) };
                all.insert(name, declaration);
            }
        }
    }

    async fn amqp_declarations_after(
        &self,
        after: Option<Destination>,
    ) -> Result<Vec<(Destination, AmqpDeclaration)>, QueryError> {
        let request = Request::Amqp(AmqpRequest::ListDeclarations { after });
        match self.call(request).await? {
            Response::AmqpDeclarations(page) => Ok(page),
            other => Err(unexpected(&other).into()),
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
        refuse_arguments(&options, "a declaration with its own arguments")?;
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
