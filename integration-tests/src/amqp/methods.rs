//! The methods that tests use often, with their usual arguments.

use anyhow::{Context, Result, bail};
use bellwether_amqp::{BasicProperties, Method, Table};

use super::connection::REPLY_TIMEOUT;
use super::{Connection, Event, Message, Route};

/// The contents of `queue.declare-ok`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    pub name: String,
    pub messages: u32,
    pub consumers: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Declaration {
    Durable,
    Exclusive,
    Passive,
}

impl Connection {
    /// Declares a durable queue.
    pub async fn declare_queue(&mut self, queue: &str, arguments: Table) -> Result<QueueStatus> {
        self.declare(queue, Declaration::Durable, arguments).await
    }

    /// Declares an exclusive queue. The server names it if `queue` is empty.
    pub async fn declare_exclusive(&mut self, queue: &str) -> Result<QueueStatus> {
        self.declare(queue, Declaration::Exclusive, Table::default()).await
    }

    /// Reads a queue's counts with a passive declare.
    pub async fn queue_status(&mut self, queue: &str) -> Result<QueueStatus> {
        self.declare(queue, Declaration::Passive, Table::default()).await
    }

    pub async fn delete_queue(&mut self, queue: &str) -> Result<()> {
        let queue = queue.to_owned();
        let delete =
            Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
        self.call(&delete).await.map(drop)
    }

    /// Declares a durable exchange.
    pub async fn declare_exchange(&mut self, exchange: &str, kind: &str) -> Result<()> {
        let declare = Method::ExchangeDeclare {
            exchange: exchange.to_owned(),
            kind: kind.to_owned(),
            passive: false,
            durable: true,
            auto_delete: false,
            internal: false,
            nowait: false,
            arguments: Table::default(),
        };
        self.call(&declare).await.map(drop)
    }

    pub async fn bind(&mut self, exchange: &str, queue: &str, routing_key: &str) -> Result<()> {
        let bind = Method::QueueBind {
            queue: queue.to_owned(),
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_owned(),
            nowait: false,
            arguments: Table::default(),
        };
        self.call(&bind).await.map(drop)
    }

    /// Turns on publisher confirms.
    pub async fn select_confirms(&mut self) -> Result<()> {
        self.call(&Method::ConfirmSelect { nowait: false }).await.map(drop)
    }

    /// Publishes and waits for the ack. Any other event is an error, so the channel must be in
    /// confirm mode and have no consumer.
    pub async fn publish_confirmed(
        &mut self,
        route: &Route,
        properties: &BasicProperties,
        body: &[u8],
    ) -> Result<()> {
        self.publish(route, properties, body);
        match self.expect_event().await? {
            Event::Method(Method::BasicAck { .. }) => Ok(()),
            other => bail!("expected basic.ack, got {other:?}"),
        }
    }

    /// Starts a consumer with manual acks.
    pub async fn consume(&mut self, queue: &str, prefetch: u16) -> Result<()> {
        self.consume_with(queue, prefetch, Table::default()).await
    }

    /// The same with consumer arguments.
    pub async fn consume_with(&mut self, queue: &str, prefetch: u16, terms: Table) -> Result<()> {
        self.call(&Method::BasicQos { prefetch_size: 0, prefetch_count: prefetch, global: false })
            .await?;
        self.start_consumer(queue, false, terms).await
    }

    /// Starts a consumer with automatic acks.
    pub async fn consume_without_acks(&mut self, queue: &str) -> Result<()> {
        self.start_consumer(queue, true, Table::default()).await
    }

    /// Takes one message with an automatic ack.
    pub async fn get(&mut self, queue: &str) -> Result<Option<Message>> {
        match self.call(&Method::BasicGet { queue: queue.to_owned(), no_ack: true }).await? {
            Event::Message(message) => Ok(Some(message)),
            Event::Method(Method::BasicGetEmpty) => Ok(None),
            Event::Method(other) => bail!("expected a reply to basic.get, got {other:?}"),
        }
    }

    /// Buffers an ack of all deliveries up to `delivery_tag`.
    pub fn ack_up_to(&mut self, delivery_tag: u64) {
        self.send(&Method::BasicAck { delivery_tag, multiple: true });
    }

    /// The next event, which must arrive within the reply timeout.
    pub async fn expect_event(&mut self) -> Result<Event> {
        let event = tokio::time::timeout(REPLY_TIMEOUT, self.event()).await;
        event.with_context(|| format!("no event within {REPLY_TIMEOUT:?}"))?
    }

    /// The next event, which must be a message.
    pub async fn expect_message(&mut self) -> Result<Message> {
        match self.expect_event().await? {
            Event::Message(message) => Ok(message),
            Event::Method(other) => bail!("expected a message, got {other:?}"),
        }
    }

    async fn declare(
        &mut self,
        queue: &str,
        declaration: Declaration,
        arguments: Table,
    ) -> Result<QueueStatus> {
        let declare = Method::QueueDeclare {
            queue: queue.to_owned(),
            passive: declaration == Declaration::Passive,
            durable: declaration == Declaration::Durable,
            exclusive: declaration == Declaration::Exclusive,
            auto_delete: false,
            nowait: false,
            arguments,
        };
        match self.call(&declare).await? {
            Event::Method(Method::QueueDeclareOk { queue, message_count, consumer_count }) => {
                Ok(QueueStatus { name: queue, messages: message_count, consumers: consumer_count })
            }
            other => bail!("expected queue.declare-ok, got {other:?}"),
        }
    }

    async fn start_consumer(&mut self, queue: &str, no_ack: bool, arguments: Table) -> Result<()> {
        let consume = Method::BasicConsume {
            queue: queue.to_owned(),
            consumer_tag: String::new(),
            no_local: false,
            no_ack,
            exclusive: false,
            nowait: false,
            arguments,
        };
        self.call(&consume).await.map(drop)
    }
}
