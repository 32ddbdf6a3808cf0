//! A scripted source: the test plays the server, frame by frame, on a loopback socket.

use bellwether_amqp::{Field, Frame, Method, Table, decode_frame, encode_content, encode_deliver};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub struct Script {
    socket: TcpStream,
    input: BytesMut,
    /// The answer to passive declares: ready messages and consumers.
    pub counts: (u32, u32),
    /// The highest acked delivery tag.
    pub acked: u64,
    delivered: u64,
}

impl Script {
    /// Accepts a connection and completes the handshake.
    pub async fn accept(listener: &TcpListener, counts: (u32, u32)) -> Script {
        Script::accept_as("other", listener, counts).await
    }

    pub async fn accept_as(product: &str, listener: &TcpListener, counts: (u32, u32)) -> Script {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_exact(&mut [0; 8]).await.unwrap();
        let mut script = Script { socket, input: BytesMut::new(), counts, acked: 0, delivered: 0 };
        let start = Method::ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties: Table::from_iter([("product", Field::text(product))]),
            mechanisms: "PLAIN".into(),
            locales: Bytes::new(),
        };
        script.send(&start).await;
        script.until("connection.open").await;
        script
    }

    /// Gives the usual answers until the client has sent the method `name`.
    pub async fn until(&mut self, name: &str) -> Method {
        loop {
            let method = self.step().await.unwrap_or_else(|| panic!("closed before {name}"));
            if method.name() == name {
                return method;
            }
        }
    }

    /// Gives the usual answers until the client hangs up, and returns the names of its methods.
    pub async fn until_closed(&mut self) -> Vec<&'static str> {
        let mut names = Vec::new();
        while let Some(method) = self.step().await {
            names.push(method.name());
        }
        names
    }

    pub async fn deliver(&mut self, body: &[u8], redelivered: bool) {
        let mut out = BytesMut::new();
        encode_deliver(&mut out, 1, "", self.delivered + 1, redelivered, "events", "key");
        self.send_content(out, body).await;
    }

    pub async fn answer_get(&mut self, body: &[u8]) {
        let mut out = BytesMut::new();
        let get_ok = Method::BasicGetOk {
            delivery_tag: self.delivered + 1,
            redelivered: false,
            exchange: String::new(),
            routing_key: String::new(),
            message_count: 0,
        };
        get_ok.encode(1, &mut out);
        self.send_content(out, body).await;
    }

    pub async fn send(&mut self, method: &Method) {
        let mut out = BytesMut::new();
        method.encode(u16::from(method.id().0 != 10), &mut out);
        self.write(&out).await;
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    /// The next frame, or `None` once the client has hung up.
    pub async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = decode_frame(&mut self.input, 0).unwrap() {
                return Some(frame);
            }
            self.socket.read_buf(&mut self.input).await.ok().filter(|read| *read > 0)?;
        }
    }

    async fn send_content(&mut self, mut out: BytesMut, body: &[u8]) {
        encode_content(&mut out, 1, 4096, body, |out| out.extend_from_slice(&[0, 0]));
        self.delivered += 1;
        self.counts.0 = self.counts.0.saturating_sub(1);
        self.write(&out).await;
    }

    async fn step(&mut self) -> Option<Method> {
        let method = loop {
            if let Frame::Method { payload, .. } = self.frame().await? {
                break Method::decode(payload).unwrap();
            }
        };
        let (consumer_tag, (message_count, consumer_count)) = (String::new(), self.counts);
        let reply = match &method {
            Method::ConnectionStartOk { .. } => {
                Method::ConnectionTune { channel_max: 0, frame_max: 0, heartbeat: 0 }
            }
            Method::ConnectionOpen { .. } => Method::ConnectionOpenOk,
            Method::ConnectionClose { .. } => Method::ConnectionCloseOk,
            Method::ChannelOpen => Method::ChannelOpenOk,
            Method::ChannelClose { .. } => Method::ChannelCloseOk,
            Method::QueueDeclare { queue, passive: true, .. } => {
                Method::QueueDeclareOk { queue: queue.clone(), message_count, consumer_count }
            }
            Method::BasicQos { .. } => Method::BasicQosOk,
            Method::BasicConsume { no_ack: false, .. } => Method::BasicConsumeOk { consumer_tag },
            Method::BasicCancel { .. } => Method::BasicCancelOk { consumer_tag },
            Method::BasicAck { delivery_tag, multiple: true } => {
                self.acked = *delivery_tag;
                return Some(method);
            }
            _ => return Some(method),
        };
        self.send(&reply).await;
        Some(method)
    }
}
