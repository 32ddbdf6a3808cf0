//! The AMQP producer and consumer that load both Bellwether and RabbitMQ.

use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::{Context as _, Result, anyhow, bail};
use bellwether_amqp::{Field, Method, Table};
use bellwether_integration_tests::amqp::{
    Confirm, Connection, Endpoint, Event, PendingConfirm, Publisher, Route,
};
use bytes::Bytes;
use futures::FutureExt;

use crate::system::{self, Queue};
use crate::workload::{Exchange, Workload, topic_key};

/// The type of a queue with three replicas.
pub const QUORUM: &str = "quorum";

/// Declares a queue of `queue_type`, with three replicas unless it is a classic queue. On RabbitMQ,
/// the node at `endpoint` leads it.
pub async fn declare(endpoint: &Endpoint, queue: &str, queue_type: &str) -> Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    connection.declare_queue(queue, arguments(queue_type)).await?;
    connection.close().await
}

/// The arguments with which [`declare`] declares a queue.
#[must_use]
pub fn arguments(queue_type: &str) -> bellwether_amqp::Table {
    let replicas = (queue_type == QUORUM).then_some(("x-quorum-initial-group-size", Field::I32(3)));
    [("x-queue-type", Field::text(queue_type))].into_iter().chain(replicas).collect()
}

pub async fn delete(endpoint: &Endpoint, queue: &str) -> Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    connection.delete_queue(queue).await?;
    connection.close().await
}

/// Declares `exchange` and binds `queue` to it with each key, waiting for each reply.
pub async fn bind(
    endpoint: &Endpoint,
    queue: &str,
    exchange: Exchange,
    keys: &[String],
) -> Result<()> {
    let kind = match exchange {
        Exchange::Topic => "topic",
        Exchange::Fanout => "fanout",
    };
    let mut connection = Connection::open(endpoint).await?;
    connection.declare_exchange(exchange.name(), kind).await?;
    for key in keys {
        connection.bind(exchange.name(), queue, key).await?;
    }
    connection.close().await
}

/// Publishes persistent messages with confirms.
pub struct Producer {
    publisher: Publisher,
    exchange: &'static str,
    /// The prepared routing keys, by index.
    routes: Vec<Route>,
}

impl Producer {
    pub async fn open(
        endpoint: &Endpoint,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<Producer> {
        let exchange = workload.exchange().map_or("", Exchange::name);
        let keys = workload.routing_keys(queues);
        let routes = keys.iter().map(|key| Route::new(exchange, key)).collect();
        let publisher = Publisher::open(endpoint, workload.window).await?;
        Ok(Producer { publisher, exchange, routes })
    }
}

impl system::Producer for Producer {
    type Confirm = Acked;

    async fn send(&mut self, key: usize, body: Bytes) -> Result<Acked> {
        let pending = match self.routes.get(key) {
            Some(route) => self.publisher.send(route, body).await?,
            None => self.publisher.send(&Route::new(self.exchange, &topic_key(key)), body).await?,
        };
        Ok(Acked(pending))
    }

    async fn close(self) -> Result<()> {
        self.publisher.close().await
    }
}

/// A confirm that fails unless it is an ack.
pub struct Acked(PendingConfirm);

impl Future for Acked {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.0.poll_unpin(context).map(|confirm| match confirm {
            Confirm::Ack => Ok(()),
            Confirm::Nack => Err(anyhow!("the server nacked a message")),
            Confirm::Disconnected => Err(anyhow!("the connection ended before a confirm")),
        })
    }
}

/// Consumes with manual acks.
pub struct Consumer {
    connection: Connection,
    last_tag: u64,
    acked_tag: u64,
}

impl Consumer {
    pub async fn open(
        endpoint: &Endpoint,
        queue: &Queue,
        prefetch: Option<u32>,
    ) -> Result<Consumer> {
        let prefetch = prefetch.context("an AMQP consumer needs a prefetch")?;
        let mut connection = Connection::open(endpoint).await?;
        let terms = queue.is_stream.then(|| ("x-stream-offset", Field::text("first")));
        connection.consume_with(&queue.name, prefetch.try_into()?, Table::from_iter(terms)).await?;
        Ok(Consumer { connection, last_tag: 0, acked_tag: 0 })
    }
}

impl system::Consumer for Consumer {
    async fn take(&mut self, max: usize, bodies: &mut Vec<Bytes>) -> Result<()> {
        let mut next = Some(self.connection.event().await?);
        while let Some(event) = next {
            let Event::Message(delivery) = event else { bail!("a consumer received {event:?}") };
            self.last_tag = delivery.tag();
            bodies.push(delivery.body);
            next = if bodies.len() < max { self.connection.buffered_event()? } else { None };
        }
        Ok(())
    }

    async fn acknowledge(&mut self) -> Result<()> {
        let multiple = self.last_tag - self.acked_tag > 1;
        self.connection.send(&Method::BasicAck { delivery_tag: self.last_tag, multiple });
        self.acked_tag = self.last_tag;
        self.connection.transport().flush().await
    }

    async fn close(self) -> Result<()> {
        self.connection.close_with_channel().await
    }
}
