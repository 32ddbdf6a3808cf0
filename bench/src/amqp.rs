//! The AMQP producer and consumer that load both Bellwether and RabbitMQ.

use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::{Result, anyhow, bail};
use bellwether_amqp::{Field, Table};
use bellwether_integration_tests::amqp::{
    Confirm, Connection, Endpoint, Event, PendingConfirm, Publisher, Route,
};
use bytes::Bytes;
use futures::FutureExt;

use crate::system::{self, Queue};

/// Declares a quorum queue with three replicas. On RabbitMQ, the node at `endpoint` leads it.
pub async fn declare(endpoint: &Endpoint, queue: &str) -> Result<()> {
    let arguments = Table::from_iter([
        ("x-queue-type", Field::text("quorum")),
        ("x-quorum-initial-group-size", Field::I32(3)),
    ]);
    let mut connection = Connection::open(endpoint).await?;
    connection.declare_queue(queue, arguments).await?;
    connection.close().await
}

pub async fn delete(endpoint: &Endpoint, queue: &str) -> Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    connection.delete_queue(queue).await?;
    connection.close().await
}

/// Publishes persistent messages with confirms.
pub struct Producer {
    publisher: Publisher,
    routes: Vec<Route>,
}

impl Producer {
    pub async fn open(endpoint: &Endpoint, queues: &[Queue], window: usize) -> Result<Producer> {
        let routes = queues.iter().map(|queue| Route::to_queue(&queue.name)).collect();
        Ok(Producer { publisher: Publisher::open(endpoint, window).await?, routes })
    }
}

impl system::Producer for Producer {
    type Confirm = Acked;

    async fn send(&mut self, queue: usize, body: Bytes) -> Result<Acked> {
        Ok(Acked(self.publisher.send(&self.routes[queue], body).await?))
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

/// Consumes with manual multiple-acks.
pub struct Consumer {
    connection: Connection,
    last_tag: u64,
}

impl Consumer {
    pub async fn open(endpoint: &Endpoint, queue: &Queue, prefetch: u32) -> Result<Consumer> {
        let mut connection = Connection::open(endpoint).await?;
        connection.consume(&queue.name, u16::try_from(prefetch)?).await?;
        Ok(Consumer { connection, last_tag: 0 })
    }
}

impl system::Consumer for Consumer {
    async fn take(&mut self, most: usize, bodies: &mut Vec<Bytes>) -> Result<()> {
        let mut next = Some(self.connection.event().await?);
        while let Some(event) = next {
            let Event::Message(delivery) = event else { bail!("a consumer received {event:?}") };
            self.last_tag = delivery.tag();
            bodies.push(delivery.body);
            next = if bodies.len() < most { self.connection.buffered_event()? } else { None };
        }
        Ok(())
    }

    async fn acknowledge(&mut self) -> Result<()> {
        self.connection.ack_up_to(self.last_tag);
        self.connection.transport().flush().await
    }

    async fn close(self) -> Result<()> {
        self.connection.close_with_channel().await
    }
}
