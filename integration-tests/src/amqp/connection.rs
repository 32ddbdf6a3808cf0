//! A connection with one channel: the handshake, synchronous calls and incoming events.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bellwether_amqp::{
    BasicProperties, ContentHeader, Field, Frame, Method, PROTOCOL_HEADER, Table, encode_content,
};
use bytes::{Bytes, BytesMut};

use super::transport::{FRAME_MAX, Transport};
use super::{Closed, Endpoint, Route, Scope};

/// The number of the only channel.
pub const CHANNEL: u16 = 1;
/// The longest wait for a reply. It exceeds the 60 s for which a broker retries a request.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(70);

/// Something that the server sent.
#[derive(Clone, Debug)]
pub enum Event {
    Method(Method),
    Message(Message),
}

/// A `basic.deliver`, `basic.get-ok` or `basic.return` with its content.
#[derive(Clone, Debug)]
pub struct Message {
    pub method: Method,
    pub body: Bytes,
    encoded_properties: Bytes,
}

impl Message {
    /// The delivery tag, or zero for a returned message.
    #[must_use]
    pub fn tag(&self) -> u64 {
        match self.method {
            Method::BasicDeliver { delivery_tag, .. } | Method::BasicGetOk { delivery_tag, .. } => {
                delivery_tag
            }
            _ => 0,
        }
    }

    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        matches!(
            self.method,
            Method::BasicDeliver { redelivered: true, .. }
                | Method::BasicGetOk { redelivered: true, .. }
        )
    }

    pub fn properties(&self) -> Result<BasicProperties> {
        Ok(BasicProperties::decode(&self.encoded_properties)?)
    }
}

impl Event {
    /// Whether the server sends this without being asked.
    fn is_unsolicited(&self) -> bool {
        let (Event::Method(method) | Event::Message(Message { method, .. })) = self;
        matches!(
            method,
            Method::BasicDeliver { .. }
                | Method::BasicReturn { .. }
                | Method::BasicAck { .. }
                | Method::BasicNack { .. }
                | Method::BasicCancel { .. }
                | Method::ConnectionBlocked { .. }
                | Method::ConnectionUnblocked
        )
    }
}

/// The content frames that the connection expects next.
#[derive(Debug, Default)]
enum Content {
    #[default]
    None,
    Header(Method),
    Body(Method, ContentHeader, BytesMut),
}

/// An open connection. A close by the server is an error that downcasts to [`Closed`].
#[derive(Debug)]
pub struct Connection {
    transport: Transport,
    frame_max: usize,
    content: Content,
    /// Events that arrived during a call. Prefetch and the publish window bound them.
    backlog: VecDeque<Event>,
}

impl Connection {
    /// Connects, logs in with PLAIN and opens the channel.
    pub async fn open(endpoint: &Endpoint) -> Result<Connection> {
        let mut transport = Transport::connect(&endpoint.address).await?;
        transport.output().extend_from_slice(&PROTOCOL_HEADER);
        let (content, backlog) = (Content::None, VecDeque::new());
        let mut connection = Connection { transport, frame_max: FRAME_MAX, content, backlog };
        connection.log_in(endpoint).await?;
        connection.open_channel().await?;
        Ok(connection)
    }

    /// Opens the channel again after a channel error.
    pub async fn open_channel(&mut self) -> Result<()> {
        self.call(&Method::ChannelOpen).await.map(drop)
    }

    /// Closes the connection and waits for `connection.close-ok`.
    pub async fn close(mut self) -> Result<()> {
        let reply_text = "done".to_owned();
        let close =
            Method::ConnectionClose { reply_code: 200, reply_text, class_id: 0, method_id: 0 };
        self.call(&close).await.map(drop)
    }

    /// Closes the channel first. RabbitMQ then handles all earlier methods before it replies.
    pub async fn close_with_channel(mut self) -> Result<()> {
        let reply_text = "done".to_owned();
        self.call(&Method::ChannelClose { reply_code: 200, reply_text, class_id: 0, method_id: 0 })
            .await?;
        self.close().await
    }

    /// The transport, for flushing and for raw bytes.
    pub fn transport(&mut self) -> &mut Transport {
        &mut self.transport
    }

    /// Buffers a method. It is sent with the next flush, call or wait for an event.
    pub fn send(&mut self, method: &Method) {
        let is_connection_class = method.id().0 == 10;
        method.encode(if is_connection_class { 0 } else { CHANNEL }, self.transport.output());
    }

    /// Buffers a publish.
    pub fn publish(&mut self, route: &Route, properties: &BasicProperties, body: &[u8]) {
        let output = self.transport.output();
        output.extend_from_slice(route.frame());
        encode_content(output, CHANNEL, self.frame_max, body, |out| properties.encode(out));
    }

    /// Sends a method and waits for its reply.
    pub async fn call(&mut self, method: &Method) -> Result<Event> {
        self.send(method);
        self.reply().await.with_context(|| method.name())
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn event(&mut self) -> Result<Event> {
        match self.backlog.pop_front() {
            Some(event) => Ok(event),
            None => self.read_event().await,
        }
    }

    /// The next event, if it has already been read.
    pub fn buffered_event(&mut self) -> Result<Option<Event>> {
        match self.backlog.pop_front() {
            Some(event) => Ok(Some(event)),
            None => self.decode_event(),
        }
    }

    async fn log_in(&mut self, endpoint: &Endpoint) -> Result<()> {
        let start = self.reply().await?;
        ensure!(matches!(start, Event::Method(Method::ConnectionStart { .. })), "got {start:?}");
        let start_ok = Method::ConnectionStartOk {
            client_properties: client_properties(),
            mechanism: "PLAIN".to_owned(),
            response: format!("\0{}\0{}", endpoint.user, endpoint.password).into(),
            locale: "en_US".to_owned(),
        };
        let tune = self.call(&start_ok).await?;
        let Event::Method(Method::ConnectionTune { channel_max, frame_max, .. }) = tune else {
            bail!("expected connection.tune, got {tune:?}");
        };
        if frame_max != 0 {
            self.frame_max = FRAME_MAX.min(frame_max as usize);
        }
        let frame_max = u32::try_from(self.frame_max)?;
        self.send(&Method::ConnectionTuneOk { channel_max, frame_max, heartbeat: 0 });
        let open = Method::ConnectionOpen { virtual_host: endpoint.virtual_host.clone() };
        self.call(&open).await.map(drop)
    }

    async fn reply(&mut self) -> Result<Event> {
        let reply = tokio::time::timeout(REPLY_TIMEOUT, async {
            loop {
                let event = self.read_event().await?;
                if !event.is_unsolicited() {
                    return Ok(event);
                }
                self.backlog.push_back(event);
            }
        });
        reply.await.with_context(|| format!("no reply within {REPLY_TIMEOUT:?}"))?
    }

    async fn read_event(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.decode_event()? {
                return Ok(event);
            }
            self.transport.receive().await?;
        }
    }

    fn decode_event(&mut self) -> Result<Option<Event>> {
        while let Some(frame) = self.transport.buffered_frame()? {
            if let Some(event) = self.handle_frame(frame)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn handle_frame(&mut self, frame: Frame) -> Result<Option<Event>> {
        let (method, header, body) = match (std::mem::take(&mut self.content), frame) {
            (content, Frame::Heartbeat) => {
                self.content = content;
                return Ok(None);
            }
            (Content::None, Frame::Method { payload, .. }) => {
                return self.handle_method(Method::decode(payload)?);
            }
            (Content::Header(method), Frame::Header { payload, .. }) => {
                (method, ContentHeader::decode(payload)?, BytesMut::new())
            }
            (Content::Body(method, header, mut body), Frame::Body { payload, .. }) => {
                if body.is_empty() && payload.len() as u64 == header.body_size {
                    return Ok(Some(message(method, header, payload)));
                }
                body.extend_from_slice(&payload);
                (method, header, body)
            }
            (content, frame) => bail!("unexpected {frame:?} in state {content:?}"),
        };
        ensure!(body.len() as u64 <= header.body_size, "a body is longer than its header says");
        if body.len() as u64 == header.body_size {
            return Ok(Some(message(method, header, body.freeze())));
        }
        self.content = Content::Body(method, header, body);
        Ok(None)
    }

    fn handle_method(&mut self, method: Method) -> Result<Option<Event>> {
        match method {
            Method::BasicDeliver { .. }
            | Method::BasicGetOk { .. }
            | Method::BasicReturn { .. } => {
                self.content = Content::Header(method);
                Ok(None)
            }
            Method::ChannelClose { reply_code: code, reply_text: text, .. } => {
                self.send(&Method::ChannelCloseOk);
                Err(Closed { scope: Scope::Channel, code, text }.into())
            }
            Method::ConnectionClose { reply_code: code, reply_text: text, .. } => {
                self.send(&Method::ConnectionCloseOk);
                Err(Closed { scope: Scope::Connection, code, text }.into())
            }
            method => Ok(Some(Event::Method(method))),
        }
    }
}

fn message(method: Method, header: ContentHeader, body: Bytes) -> Event {
    Event::Message(Message { method, body, encoded_properties: header.properties })
}

fn client_properties() -> Table {
    let capabilities = [
        "publisher_confirms",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "authentication_failure_close",
    ];
    let capabilities = capabilities.into_iter().map(|name| (name, Field::Bool(true))).collect();
    Table::from_iter([
        ("product", Field::text("bellwether-integration-tests")),
        ("capabilities", Field::Table(capabilities)),
    ])
}
