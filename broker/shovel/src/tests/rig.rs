//! The test rig: runs a shovel between two scripted servers.

use std::time::Duration;

use bellwether_amqp::{BasicProperties, Field, Frame, Method, Table, decode_frame, encode_content};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::stream::STREAM_OFFSET;
use crate::*;

pub const SHARE_BYTES: usize = 256 * 1024;

pub struct Rig {
    pub monitor: Monitor,
    pub stop: CancellationToken,
    dialled: mpsc::Sender<DuplexStream>,
    pub waiting: Mutex<mpsc::Receiver<DuplexStream>>,
    stored: parking_lot::Mutex<Progress>,
    pub exchange: parking_lot::Mutex<Option<LocalExchange>>,
    pub store_error: parking_lot::Mutex<Option<StoreError>>,
}

pub struct Server {
    pub socket: DuplexStream,
    input: BytesMut,
    /// The tag and `multiple` flag of each ack.
    pub acks: Vec<(u64, bool)>,
    /// The last consumer's `x-stream-offset`.
    pub start: Option<Field>,
}

impl Host for Rig {
    fn connect<'a>(&'a self, _: &'a Uri) -> BoxFuture<'a, Result<Box<dyn Socket>, String>> {
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 16);
            self.dialled.send(far).await.unwrap();
            Ok(Box::new(near) as Box<dyn Socket>)
        })
    }

    fn may_dial(&self, _: &str, _: u16) -> Result<(), String> {
        Err("these tests open no socket".to_owned())
    }

    fn cluster_name(&self) -> String {
        "here".to_owned()
    }

    fn share_bytes(&self) -> usize {
        SHARE_BYTES
    }

    fn reserve(&self, bytes: usize) -> bool {
        bytes <= SHARE_BYTES
    }

    fn set_used_bytes(&self, bytes: usize) {
        assert!(bytes <= 3 * SHARE_BYTES, "the link uses {bytes} bytes");
    }

    fn exchange(&self, _: &str) -> Option<LocalExchange> {
        self.exchange.lock().clone()
    }

    fn queue(&self, _: &str) -> Option<QueueEnd> {
        None
    }

    fn claim_progress(&self) -> BoxFuture<'_, Result<Progress, StoreError>> {
        Box::pin(async move { Ok(self.stored()) })
    }

    fn bookmark(&self) -> Option<Bookmark> {
        self.stored().bookmark
    }

    fn store_progress(&self, progress: Progress) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.store_error.lock().clone().map_or(Ok(()), Err)?;
            *self.stored.lock() = progress;
            Ok(())
        })
    }
}

impl Rig {
    pub fn new(stored: Progress) -> Rig {
        let (dialled, waiting) = mpsc::channel(8);
        let (monitor, stop, exchange, store_error) = Default::default();
        Rig {
            monitor,
            stop,
            dialled,
            waiting: waiting.into(),
            stored: stored.into(),
            exchange,
            store_error,
        }
    }

    pub fn stored(&self) -> Progress {
        *self.stored.lock()
    }

    /// Runs `script` with the source and the target, once the target has been sent `bodies`.
    pub async fn run(
        bodies: &[&'static str],
        script: impl AsyncFnOnce(&Rig, Server, Server),
    ) -> Status {
        let rig = Rig::new(Progress::default());
        rig.drive(shovel(DeleteAfter::Never), async {
            let (source, target) = rig.forward(bodies).await;
            script(&rig, source, target).await;
        })
        .await;
        rig.monitor.status()
    }

    /// Runs the link until `script` has ended.
    pub async fn drive(&self, link: Link, script: impl Future<Output = ()>) {
        let script = async {
            script.await;
            self.stop.cancel();
        };
        let both = futures::future::join(run(&link, self, &self.monitor, &self.stop), script);
        tokio::time::timeout(Duration::from_secs(18), both).await.expect("the test hangs");
    }

    /// Returns the source and the target, once the target has been sent `bodies`.
    pub async fn forward(&self, bodies: &[&'static str]) -> (Server, Server) {
        let mut target = self.accept("confirm.select").await;
        let mut source = self.accept("basic.consume").await;
        for (tag, body) in (1..).zip(bodies) {
            source.deliver(tag, body, None).await;
            assert_eq!(target.published().await, *body);
        }
        (source, target)
    }

    /// Serves the next connection up to the method `last`.
    pub async fn accept(&self, last: &str) -> Server {
        self.accept_as("other", last).await
    }

    pub async fn accept_as(&self, product: &str, last: &str) -> Server {
        let mut socket = self.waiting.lock().await.recv().await.unwrap();
        socket.read_exact(&mut [0; 8]).await.unwrap();
        let mut server = Server { socket, input: BytesMut::new(), acks: Vec::new(), start: None };
        let capabilities = Table::from_iter([(
            bellwether_amqp::LINK_CAPABILITY,
            Field::Bool(product == "Bellwether"),
        )]);
        let server_properties = Table::from_iter([
            ("product", Field::text(product)),
            ("version", Field::text("4.2")),
            ("capabilities", Field::Table(capabilities)),
        ]);
        let (version_major, mechanisms, locales) = Default::default();
        let start = Method::ConnectionStart {
            version_major,
            version_minor: 9,
            server_properties,
            mechanisms,
            locales,
        };
        server.send(start, None).await;
        server.until(last).await;
        server
    }
}

impl Server {
    /// Gives the usual answers until the link has sent the method `name`.
    pub async fn until(&mut self, name: &str) {
        loop {
            let Frame::Method { payload, .. } = self.frame().await else { continue };
            let method = Method::decode(payload).unwrap();
            if let Method::BasicAck { delivery_tag, multiple } = method {
                self.acks.push((delivery_tag, multiple));
            } else if let Some(reply) = reply_to(&method) {
                self.send(reply, None).await;
            }
            if let Method::BasicConsume { arguments, .. } = &method {
                self.start = arguments.get(STREAM_OFFSET).cloned();
            }
            if method.name() == name {
                return;
            }
        }
    }

    /// The body of the next publish.
    pub async fn published(&mut self) -> Bytes {
        loop {
            if let Frame::Body { payload, .. } = self.frame().await {
                return payload;
            }
        }
    }

    pub async fn deliver(&mut self, delivery_tag: u64, body: &str, offset: Option<i64>) {
        let (consumer_tag, exchange, routing_key, redelivered) = Default::default();
        let deliver =
            Method::BasicDeliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key };
        self.send(deliver, None).await;
        let headers = offset.map(|offset| Table::from_iter([(STREAM_OFFSET, Field::I64(offset))]));
        let properties = BasicProperties { headers, ..BasicProperties::default() };
        let mut out = BytesMut::new();
        encode_content(&mut out, 1, 0, body.as_bytes(), |out| properties.encode(out));
        self.socket.write_all(&out).await.unwrap();
    }

    pub async fn ack(&mut self, delivery_tag: u64) {
        self.send(Method::BasicAck { delivery_tag, multiple: false }, None).await;
    }

    pub async fn nack_up_to(&mut self, delivery_tag: u64) {
        self.send(Method::BasicNack { delivery_tag, multiple: true, requeue: false }, None).await;
    }

    pub async fn send(&mut self, method: Method, body: Option<&str>) {
        let mut out = BytesMut::new();
        method.encode(u16::from(method.id().0 != 10), &mut out);
        if let Some(body) = body {
            encode_content(&mut out, 1, 0, body.as_bytes(), |out| out.extend_from_slice(&[0, 0]));
        }
        self.socket.write_all(&out).await.unwrap();
    }

    /// The names of the methods that arrive before the link hangs up.
    pub async fn methods_until_closed(&mut self) -> Vec<&'static str> {
        while self.socket.read_buf(&mut self.input).await.unwrap() > 0 {}
        let mut names = Vec::new();
        while let Some(frame) = decode_frame(&mut self.input, 0).unwrap() {
            if let Frame::Method { payload, .. } = frame {
                names.push(Method::decode(payload).unwrap().name());
            }
        }
        names
    }

    pub async fn frame(&mut self) -> Frame {
        loop {
            if let Some(frame) = decode_frame(&mut self.input, 0).unwrap() {
                return frame;
            }
            assert!(self.socket.read_buf(&mut self.input).await.unwrap() > 0, "the link hung up");
        }
    }
}

pub fn reply_to(method: &Method) -> Option<Method> {
    let name = String::new();
    Some(match method.name() {
        "connection.start-ok" => {
            Method::ConnectionTune { channel_max: 0, frame_max: 0, heartbeat: 0 }
        }
        "connection.open" => Method::ConnectionOpenOk,
        "channel.open" => Method::ChannelOpenOk,
        "channel.close" => Method::ChannelCloseOk,
        "confirm.select" => Method::ConfirmSelectOk,
        "queue.declare" => {
            Method::QueueDeclareOk { queue: name, message_count: 8, consumer_count: 0 }
        }
        "exchange.declare" => Method::ExchangeDeclareOk,
        "exchange.bind" => Method::ExchangeBindOk,
        "queue.bind" => Method::QueueBindOk,
        "link.select" => Method::LinkSelectOk { enabled: true },
        "basic.qos" => Method::BasicQosOk,
        "basic.consume" => Method::BasicConsumeOk { consumer_tag: name },
        "basic.cancel" => Method::BasicCancelOk { consumer_tag: name },
        "connection.tune-ok" => return None,
        other => panic!("the link sent {other}"),
    })
}

pub fn shovel(delete_after: DeleteAfter) -> Link {
    let queue = QueueEnd { name: "q".to_owned(), ..QueueEnd::default() };
    let shovel = Shovel {
        from: ShovelSource::Queue(queue.clone()),
        consumer_arguments: Table::default(),
        consumer_tag: None,
        copy_id: None,
        delete_after,
        target: vec![Uri::default()],
        to: ShovelTarget::Queue(queue),
        add_forward_headers: false,
        add_timestamp_header: false,
        properties: BasicProperties::default(),
    };
    Link {
        virtual_host: "/".to_owned(),
        name: "test".to_owned(),
        source: vec![Uri::default()],
        kind: Kind::Shovel(Box::new(shovel)),
        ack_mode: AckMode::OnConfirm,
        prefetch: None,
        reconnect_delay: Duration::from_secs(1),
    }
}
