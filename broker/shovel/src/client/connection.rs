//! A connection to the server with one channel: assembles frames into replies and deliveries.

use std::time::Duration;

use bellwether_amqp::{ContentHeader, Field, Frame, Method, ReplyCode, Table, encode_content};
use bytes::Bytes;

use super::AmqpError;
use super::delivery::{Delivery, as_text, put_publish};
use super::handshake::Server;
use super::transport::Transport;

const CHANNEL: u16 = 1;
const CONSUMER_TAG: &str = "bellwether-migrate";
/// The longest wait for a reply. It exceeds the 60 s for which brokers wait for a queue's leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(70);
/// The longest wait for `connection.close-ok`, on which nothing depends.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Connection {
    pub server: Server,
    /// Larger bodies are discarded as they arrive.
    pub body_bytes_max: usize,
    pub(super) transport: Transport,
    /// The reason in `connection.blocked`, while the server blocks publishing.
    pub blocked: Option<String>,
    pub(super) frame_max: usize,
    /// The server refuses names that are not text.
    pub(super) needs_text_names: bool,
    has_published: bool,
    is_channel_open: bool,
    /// The message whose content is arriving.
    partial: Option<Partial>,
}

pub enum Event {
    Method(Method),
    Delivery(Delivery),
}

struct Partial {
    delivery: Delivery,
    /// The body bytes still to come. `None` before the content header.
    missing: Option<u64>,
    /// The start of a body that spans several frames.
    received: Vec<u8>,
}

/// A server queue's counts. Unacked messages are not included, and 0 messages prove nothing without
/// [`Connection::check_empty`].
#[derive(Clone, Copy, Debug)]
pub struct QueueCounts {
    pub messages: u64,
    pub consumers: u32,
}

impl Connection {
    pub(super) fn new(transport: Transport) -> Connection {
        let server = Server::default();
        Connection {
            server,
            body_bytes_max: 0,
            transport,
            blocked: None,
            frame_max: 0,
            needs_text_names: false,
            has_published: false,
            is_channel_open: false,
            partial: None,
        }
    }

    /// Opens the channel, unless it is open.
    pub async fn open_channel(&mut self) -> Result<(), AmqpError> {
        if !self.is_channel_open {
            self.call(&Method::ChannelOpen).await?;
            self.is_channel_open = true;
        }
        Ok(())
    }

    /// Whether a queue is auto-delete. `None` if the broker does not say, as without the configure
    /// permission.
    ///
    /// RabbitMQ refuses a redeclare by naming the first difference, and compares `durable`, then
    /// `auto_delete`, then the arguments. The invalid argument keeps it from creating a queue that
    /// has just been deleted. Other brokers would refuse that argument without comparing.
    pub async fn is_auto_delete(&mut self, queue: &str) -> Result<Option<bool>, AmqpError> {
        let invalid = self.server.is_rabbitmq().then(|| ("x-expires", Field::text("never")));
        for durable in [true, false] {
            self.open_channel().await?;
            let redeclare = Method::QueueDeclare {
                queue: queue.to_owned(),
                passive: false,
                durable,
                exclusive: false,
                auto_delete: false,
                nowait: false,
                arguments: invalid.clone().into_iter().collect(),
            };
            let text = match self.call(&redeclare).await {
                Ok(_) => return Ok(Some(false)),
                Err(AmqpError::ChannelClosed { text, .. }) => text,
                Err(error) => return Err(error),
            };
            match text.strip_prefix("PRECONDITION_FAILED - inequivalent arg ") {
                Some(rest) if rest.starts_with("'durable'") => {}
                Some(rest) => return Ok(Some(rest.starts_with("'auto_delete'"))),
                None => return Ok(None),
            }
        }
        Ok(None)
    }

    /// Reads a queue's counts, and opens the channel if necessary.
    pub async fn counts(&mut self, queue: &str) -> Result<QueueCounts, AmqpError> {
        self.open_channel().await?;
        self.request_counts(queue);
        match self.reply().await? {
            Method::QueueDeclareOk { message_count, consumer_count, .. } => {
                Ok(QueueCounts { messages: message_count.into(), consumers: consumer_count })
            }
            other => Err(AmqpError::unexpected(&other)),
        }
    }

    /// Sends a passive declare, which `queue.declare-ok` answers.
    pub fn request_counts(&mut self, queue: &str) {
        self.send(&Method::QueueDeclare {
            queue: queue.to_owned(),
            passive: true,
            durable: false,
            exclusive: false,
            auto_delete: false,
            nowait: false,
            arguments: Table::default(),
        });
    }

    /// Sets the prefetch and sends `basic.consume`. Its reply may follow the first deliveries.
    pub async fn request_consume(
        &mut self,
        queue: &str,
        prefetch_count: u16,
        arguments: Table,
    ) -> Result<(), AmqpError> {
        self.call(&Method::BasicQos { prefetch_size: 0, prefetch_count, global: false }).await?;
        self.send(&Method::BasicConsume {
            queue: queue.to_owned(),
            consumer_tag: CONSUMER_TAG.to_owned(),
            no_local: false,
            no_ack: false,
            exclusive: false,
            nowait: false,
            arguments,
        });
        Ok(())
    }

    pub fn request_cancel(&mut self) {
        self.send(&Method::BasicCancel { consumer_tag: CONSUMER_TAG.to_owned(), nowait: false });
    }

    pub fn send(&mut self, method: &Method) {
        self.transport.send(CHANNEL, method);
    }

    pub fn publish(&mut self, message: &Delivery, mandatory: bool) {
        let route = [&message.exchange[..], &message.routing_key[..]];
        let out = self.transport.output();
        if self.needs_text_names {
            let [exchange, key] = route.map(as_text);
            put_publish(out, CHANNEL, [exchange.as_bytes(), key.as_bytes()], mandatory);
        } else {
            put_publish(out, CHANNEL, route, mandatory);
        }
        encode_content(self.transport.output(), CHANNEL, self.frame_max, &message.body, |out| {
            out.extend_from_slice(&message.properties);
        });
        self.has_published = true;
    }

    /// The output that the socket has not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.transport.unsent_bytes()
    }

    /// Closes the channel. The server has then handled all acks, and requeues what is unacked.
    pub async fn close_channel(&mut self) -> Result<(), AmqpError> {
        let (reply_code, reply_text) = (ReplyCode::Success.number(), String::new());
        self.send(&Method::ChannelClose { reply_code, reply_text, class_id: 0, method_id: 0 });
        self.body_bytes_max = 0;
        while self.reply().await? != Method::ChannelCloseOk {}
        self.is_channel_open = false;
        Ok(())
    }

    /// Closes the connection in the orderly way, so that the server logs no error.
    pub async fn close(mut self) {
        let (reply_code, reply_text) = (ReplyCode::Success.number(), String::new());
        let close = Method::ConnectionClose { reply_code, reply_text, class_id: 0, method_id: 0 };
        self.transport.send(0, &close);
        if !matches!(tokio::time::timeout(CLOSE_TIMEOUT, self.reply()).await, Ok(Ok(_))) {
            tracing::debug!("the server did not confirm the close of a connection");
        }
    }

    /// Waits for `work` and meanwhile sends output and heartbeats.
    pub async fn while_alive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, AmqpError> {
        tokio::select! {
            done = work => Ok(done),
            error = self.transport.idle() => Err(error),
        }
    }

    /// The next method. Deliveries before it stay unacked.
    pub async fn reply(&mut self) -> Result<Method, AmqpError> {
        let reply = async {
            loop {
                if let Event::Method(method) = self.event(true).await? {
                    return Ok(method);
                }
            }
        };
        tokio::time::timeout(REPLY_TIMEOUT, reply).await.map_err(|_| no_reply())?
    }

    /// The answer to a `basic.get`.
    pub(super) async fn reply_or_delivery(&mut self) -> Result<Event, AmqpError> {
        tokio::time::timeout(REPLY_TIMEOUT, self.event(true)).await.map_err(|_| no_reply())?
    }

    /// The next event. Without `reads`, only sends output and heartbeats. Cancel-safe.
    pub async fn event(&mut self, reads: bool) -> Result<Event, AmqpError> {
        if !reads {
            return Err(self.transport.idle().await);
        }
        loop {
            if let Some(event) = self.buffered_event()? {
                return Ok(event);
            }
            self.transfer(true).await?;
        }
    }

    /// Waits until the output is written, or with `reads`, until input has arrived. Cancel-safe.
    pub async fn transfer(&mut self, reads: bool) -> Result<(), AmqpError> {
        self.transport.transfer(reads).await
    }

    /// The next event in the input that has arrived.
    pub fn buffered_event(&mut self) -> Result<Option<Event>, AmqpError> {
        while let Some(frame) = self.transport.buffered_frame()? {
            let event = match frame {
                Frame::Heartbeat => None,
                Frame::Method { payload, .. } => self.handle_method(payload)?,
                Frame::Header { payload, .. } => self.handle_header(payload)?,
                Frame::Body { payload, .. } => self.handle_body(payload)?,
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    /// Whether a delivery has begun and is incomplete.
    pub fn is_receiving(&self) -> bool {
        self.partial.is_some()
    }

    /// The memory that the incomplete delivery will need.
    pub(crate) fn incoming_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.delivery.memory_bytes())
    }

    /// Gives up a failed connection, after sending any output that the socket takes at once.
    pub fn abandon(mut self) {
        if !matches!(futures::FutureExt::now_or_never(self.transport.flush()), Some(Ok(()))) {
            tracing::debug!("a failed connection to the server had unsent output");
        }
    }

    pub async fn call(&mut self, method: &Method) -> Result<Method, AmqpError> {
        self.send(method);
        self.reply().await
    }

    fn handle_method(&mut self, payload: Bytes) -> Result<Option<Event>, AmqpError> {
        if self.partial.is_none()
            && let Some(delivery) = Delivery::announced_by(&payload, self.has_published)
        {
            self.partial = Some(Partial { delivery, missing: None, received: Vec::new() });
            return Ok(None);
        }
        match Method::decode(payload)? {
            Method::ConnectionClose { reply_code: code, reply_text: text, .. } => {
                self.transport.send(0, &Method::ConnectionCloseOk);
                Err(AmqpError::ConnectionClosed { code, text })
            }
            Method::ChannelClose { reply_code: code, reply_text: text, .. } => {
                self.send(&Method::ChannelCloseOk);
                self.is_channel_open = false;
                Err(AmqpError::ChannelClosed { code, text })
            }
            Method::ConnectionBlocked { reason } => {
                self.blocked = Some(reason);
                Ok(None)
            }
            Method::ConnectionUnblocked => {
                self.blocked = None;
                Ok(None)
            }
            // Dropping the incomplete message would let the ack of a later one cover it.
            other if self.partial.is_some() => Err(AmqpError::unexpected(&other)),
            other => Ok(Some(Event::Method(other))),
        }
    }

    fn handle_header(&mut self, payload: Bytes) -> Result<Option<Event>, AmqpError> {
        let Some(Partial { delivery, missing: missing @ None, .. }) = &mut self.partial else {
            return Err(AmqpError::Protocol("unexpected content header".to_owned()));
        };
        let ContentHeader { body_size, properties } = ContentHeader::decode(payload)?;
        (delivery.body_size, delivery.properties) = (body_size, properties);
        *missing = Some(body_size);
        self.handle_body(Bytes::new())
    }

    fn handle_body(&mut self, more: Bytes) -> Result<Option<Event>, AmqpError> {
        let unexpected = || AmqpError::Protocol("unexpected content body".to_owned());
        let Some(Partial { delivery, missing: Some(missing), received }) = &mut self.partial else {
            return Err(unexpected());
        };
        *missing = missing.checked_sub(more.len() as u64).ok_or_else(unexpected)?;
        if delivery.body_size <= self.body_bytes_max as u64 {
            if more.len() as u64 == delivery.body_size {
                delivery.body = more;
            } else {
                received.extend_from_slice(&more);
                if *missing == 0 {
                    delivery.body = std::mem::take(received).into_boxed_slice().into();
                }
            }
        }
        let complete = self.partial.take_if(|partial| partial.missing == Some(0));
        Ok(complete.map(|partial| Event::Delivery(partial.delivery)))
    }
}

fn no_reply() -> AmqpError {
    AmqpError::Lost(format!("no reply within {REPLY_TIMEOUT:?}"))
}
