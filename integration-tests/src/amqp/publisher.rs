//! A pipelined publisher: a task that owns a connection, batches publishes and matches confirms.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::{Result, anyhow, bail, ensure};
use bellwether_amqp::{BasicProperties, Method};
use bytes::{Bytes, BytesMut};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::{CHANNEL, Connection, Endpoint, Event};

/// The most publishes that the task encodes before it writes.
const BATCH_MAX: usize = 256;
/// The value of `delivery_mode` for a persistent message.
const PERSISTENT: u8 = 2;

/// An exchange and a routing key, encoded once as a `basic.publish` frame.
#[derive(Clone, Debug)]
pub struct Route(Bytes);

impl Route {
    #[must_use]
    pub fn new(exchange: &str, routing_key: &str) -> Route {
        Route::encode(exchange, routing_key, false)
    }

    #[must_use]
    pub fn mandatory(exchange: &str, routing_key: &str) -> Route {
        Route::encode(exchange, routing_key, true)
    }

    fn encode(exchange: &str, routing_key: &str, mandatory: bool) -> Route {
        let (exchange, routing_key) = (exchange.to_owned(), routing_key.to_owned());
        let mut frame = BytesMut::new();
        Method::BasicPublish { exchange, routing_key, mandatory, immediate: false }
            .encode(CHANNEL, &mut frame);
        Route(frame.freeze())
    }

    /// The route through the default exchange.
    #[must_use]
    pub fn to_queue(queue: &str) -> Route {
        Route::new("", queue)
    }

    pub(super) fn frame(&self) -> &[u8] {
        &self.0
    }
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    Ack,
    Nack,
    /// The connection ended first. [`Publisher::close`] reports why.
    Disconnected,
}

/// Resolves to the outcome of one publish.
#[derive(Debug)]
pub struct PendingConfirm(oneshot::Receiver<Confirm>);

impl Future for PendingConfirm {
    type Output = Confirm;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Confirm> {
        Pin::new(&mut self.0).poll(context).map(|sent| sent.unwrap_or(Confirm::Disconnected))
    }
}

struct Publish {
    route: Route,
    properties: Option<Box<BasicProperties>>,
    body: Bytes,
    confirm: oneshot::Sender<Confirm>,
}

/// Publishes persistent messages with confirms on a connection of its own.
#[derive(Debug)]
pub struct Publisher {
    publishes: mpsc::Sender<Publish>,
    task: JoinHandle<Result<()>>,
}

impl Publisher {
    /// Connects. At most `window` messages are sent and unconfirmed at a time.
    pub async fn open(endpoint: &Endpoint, window: usize) -> Result<Publisher> {
        let mut connection = Connection::open(endpoint).await?;
        connection.select_confirms().await?;
        let (publishes, queued) = mpsc::channel(window);
        Ok(Publisher { publishes, task: tokio::spawn(run(connection, queued, window)) })
    }

    /// Queues a message, and waits while the queue is full. Fails if the connection has ended.
    pub async fn send(&self, route: &Route, body: Bytes) -> Result<PendingConfirm> {
        self.send_with(route, None, body).await
    }

    /// Like [`Publisher::send`]. With `properties`, the message has those instead of the usual ones.
    pub async fn send_with(
        &self,
        route: &Route,
        properties: Option<Box<BasicProperties>>,
        body: Bytes,
    ) -> Result<PendingConfirm> {
        let (confirm, pending) = oneshot::channel();
        let queued =
            self.publishes.send(Publish { route: route.clone(), properties, body, confirm }).await;
        queued.map_err(|_| anyhow!("the publisher's connection has ended"))?;
        Ok(PendingConfirm(pending))
    }

    /// Waits for all confirms and closes the connection, or reports why it ended earlier.
    pub async fn close(self) -> Result<()> {
        drop(self.publishes);
        self.task.await?
    }
}

async fn run(
    mut connection: Connection,
    mut queued: mpsc::Receiver<Publish>,
    window: usize,
) -> Result<()> {
    let usual = BasicProperties { delivery_mode: Some(PERSISTENT), ..Default::default() };
    let mut unconfirmed = Unconfirmed::default();
    let (mut batch, mut is_open) = (Vec::new(), true);
    while is_open || !unconfirmed.waiting.is_empty() {
        let room = (window - unconfirmed.waiting.len()).min(BATCH_MAX);
        tokio::select! {
            biased;
            event = connection.event() => unconfirmed.handle_event(event?)?,
            received = queued.recv_many(&mut batch, room), if is_open && room > 0 => {
                is_open = received > 0;
                for Publish { route, properties, body, confirm } in batch.drain(..) {
                    connection.publish(&route, properties.as_deref().unwrap_or(&usual), &body);
                    unconfirmed.waiting.push_back(Some(confirm));
                }
            }
        }
    }
    connection.close().await
}

/// The publishes from the oldest unconfirmed one onwards, by delivery tag.
#[derive(Default)]
struct Unconfirmed {
    /// Every tag up to this one is confirmed.
    confirmed_up_to: u64,
    /// `None` marks a publish that was confirmed out of order.
    waiting: VecDeque<Option<oneshot::Sender<Confirm>>>,
}

impl Unconfirmed {
    fn handle_event(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Method(Method::BasicAck { delivery_tag, multiple }) => {
                self.resolve(delivery_tag, multiple, Confirm::Ack)
            }
            Event::Method(Method::BasicNack { delivery_tag, multiple, .. }) => {
                self.resolve(delivery_tag, multiple, Confirm::Nack)
            }
            Event::Method(Method::ConnectionBlocked { .. } | Method::ConnectionUnblocked) => Ok(()),
            other => bail!("a publisher received {other:?}"),
        }
    }

    fn resolve(&mut self, tag: u64, multiple: bool, confirm: Confirm) -> Result<()> {
        let end = usize::try_from(tag.saturating_sub(self.confirmed_up_to))?;
        ensure!(end <= self.waiting.len(), "the server confirmed tag {tag} before it was sent");
        let is_new = end > 0 && self.waiting[end - 1].is_some();
        ensure!(multiple || is_new, "the server confirmed tag {tag} twice");
        let start = if multiple { 0 } else { end - 1 };
        for sender in self.waiting.range_mut(start..end).filter_map(Option::take) {
            // The caller may have dropped a confirm that it does not need.
            sender.send(confirm).ok();
        }
        while self.waiting.front().is_some_and(Option::is_none) {
            self.waiting.pop_front();
            self.confirmed_up_to += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirms_resolve_in_any_order_and_only_once() {
        let mut unconfirmed = Unconfirmed::default();
        let mut pending = Vec::new();
        for _ in 0..4 {
            let (sender, receiver) = oneshot::channel();
            unconfirmed.waiting.push_back(Some(sender));
            pending.push(receiver);
        }
        unconfirmed.resolve(2, false, Confirm::Nack).unwrap();
        assert!(unconfirmed.resolve(2, false, Confirm::Ack).is_err());
        unconfirmed.resolve(3, true, Confirm::Ack).unwrap();
        assert!(unconfirmed.resolve(1, false, Confirm::Ack).is_err());
        assert!(unconfirmed.resolve(5, true, Confirm::Ack).is_err());
        let outcomes: Vec<_> = pending.iter_mut().map(|one| one.try_recv().ok()).collect();
        assert_eq!(outcomes, [Some(Confirm::Ack), Some(Confirm::Nack), Some(Confirm::Ack), None]);
    }
}
