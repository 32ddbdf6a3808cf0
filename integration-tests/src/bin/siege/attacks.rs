//! The attacks. Each attacker is a task that connects, misbehaves, and reconnects when
//! disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::Client;
use bellwether_protocol::Frame;
use bellwether_protocol::client::{ClientFrame, Hello, Request, VERSIONS};
use bellwether_protocol::ids::{ConsumerHandle, RequestId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::amqp10::Amqp10Attack;
use super::devices::DeviceAttack;
use super::gateways::{GatewayAttack, Gateways};
use super::streams::StreamAttack;
use super::target::Target;

/// The delay before a disconnected attacker reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// The pause between a slow attacker's writes.
pub const SLOW: Duration = Duration::from_millis(500);

/// The queue that attackers consume from.
pub const FEED: &str = "siege-feed";
/// The queue's backlog, which exceeds what all sockets and the broker's output buffers should hold.
const FEED_MESSAGES: usize = 4_000;
/// The size of each of those messages.
const FEED_BYTES: usize = 16 * 1024;

/// A kind of attack.
#[derive(Clone, Copy, Debug)]
pub enum Attack {
    /// Never sends `Hello`.
    Silent,
    /// Sends `Hello` one byte at a time.
    SlowLoris,
    /// Announces a 4 GiB frame before `Hello`.
    Bomb,
    /// Sends `Hello`, announces a 16 MiB frame and sends half of it.
    HalfFrames,
    /// Sends `Hello`, announces a 60 KiB frame and sends half of it.
    SmallHalves,
    /// Sends `Hello` and endless requests, and reads nothing.
    NeverReads,
    /// Sends endless requests and reads all responses.
    AsksAndReads,
    /// Consumes from a full queue and reads nothing.
    NeverConsumes,
    /// Consumes from a full queue and reads one byte per second.
    HardlyConsumes,
    Gateway(GatewayAttack),
    Amqp10(Amqp10Attack),
    Device(DeviceAttack),
    Stream(StreamAttack),
}

/// All attacks.
pub const ALL: [Attack; 40] = [
    Attack::Silent,
    Attack::SlowLoris,
    Attack::Bomb,
    Attack::HalfFrames,
    Attack::SmallHalves,
    Attack::NeverReads,
    Attack::AsksAndReads,
    Attack::NeverConsumes,
    Attack::HardlyConsumes,
    Attack::Gateway(GatewayAttack::AmqpSilent),
    Attack::Gateway(GatewayAttack::AmqpHalfBodies),
    Attack::Gateway(GatewayAttack::AmqpNeverReads),
    Attack::Gateway(GatewayAttack::AmqpNeverConsumes),
    Attack::Amqp10(Amqp10Attack::Silent),
    Attack::Amqp10(Amqp10Attack::HalfMessages),
    Attack::Amqp10(Amqp10Attack::NeverReads),
    Attack::Amqp10(Amqp10Attack::NeverConsumes),
    Attack::Amqp10(Amqp10Attack::ClosedWindow),
    Attack::Amqp10(Amqp10Attack::Drains),
    Attack::Gateway(GatewayAttack::HttpSlowLoris),
    Attack::Gateway(GatewayAttack::HttpHalfBodies),
    Attack::Gateway(GatewayAttack::HttpNeverReads),
    Attack::Device(DeviceAttack::MqttBomb),
    Attack::Device(DeviceAttack::MqttHalfPackets),
    Attack::Device(DeviceAttack::MqttNeverReads),
    Attack::Device(DeviceAttack::MqttNeverConsumes),
    Attack::Device(DeviceAttack::StompEndlessHeaders),
    Attack::Device(DeviceAttack::StompHalfBodies),
    Attack::Device(DeviceAttack::StompNeverReads),
    Attack::Device(DeviceAttack::StompNeverConsumes),
    Attack::Device(DeviceAttack::WebSocketHalfUpgrade),
    Attack::Device(DeviceAttack::WebSocketHalfFrames),
    Attack::Device(DeviceAttack::WebSocketNeverReads),
    Attack::Stream(StreamAttack::Bomb),
    Attack::Stream(StreamAttack::PackedBomb),
    Attack::Stream(StreamAttack::HalfFrames),
    Attack::Stream(StreamAttack::NeverReads),
    Attack::Stream(StreamAttack::NeverConsumes),
    // These come last, because what they store stays.
    Attack::Device(DeviceAttack::MqttSessions),
    Attack::Device(DeviceAttack::MqttRetained),
];

/// The attackers' nice value. Real attackers use their own machines, so the test should measure the
/// broker's work and not their CPU use.
const NICE: i32 = 10;

/// Running attackers, on their own thread.
pub struct Attackers {
    stop: CancellationToken,
    thread: std::thread::JoinHandle<()>,
    count: Arc<Count>,
}

/// The numbers of connection attempts and disconnects.
#[derive(Debug, Default)]
struct Count {
    opened: AtomicU64,
    closed: AtomicU64,
}

impl Attackers {
    /// Stops the attackers, and returns the numbers of connection attempts and disconnects.
    pub async fn end(self) -> Result<(u64, u64)> {
        let Attackers { stop, thread, count } = self;
        stop.cancel();
        let ended = tokio::task::spawn_blocking(move || thread.join()).await?;
        ensure!(ended.is_ok(), "the attackers' thread panicked");
        Ok((count.opened.load(Ordering::Relaxed), count.closed.load(Ordering::Relaxed)))
    }
}

impl Attack {
    pub fn name(self) -> &'static str {
        match self {
            Attack::Silent => "silent strangers",
            Attack::SlowLoris => "a byte at a time",
            Attack::Bomb => "announced bombs",
            Attack::HalfFrames => "half frames",
            Attack::SmallHalves => "small half frames",
            Attack::NeverReads => "asks and never reads",
            Attack::AsksAndReads => "asks and reads without end",
            Attack::NeverConsumes => "consumes and never reads",
            Attack::HardlyConsumes => "consumes a byte a second",
            Attack::Gateway(attack) => attack.name(),
            Attack::Amqp10(attack) => attack.name(),
            Attack::Device(attack) => attack.name(),
            Attack::Stream(attack) => attack.name(),
        }
    }

    pub async fn begin(self, target: &Target, attackers: usize) -> Result<Attackers> {
        let (address, gateways) = (target.address(), target.gateways().cloned());
        if let Attack::NeverConsumes
        | Attack::HardlyConsumes
        | Attack::Gateway(GatewayAttack::AmqpNeverConsumes)
        | Attack::Amqp10(
            Amqp10Attack::NeverConsumes | Amqp10Attack::ClosedWindow | Amqp10Attack::Drains,
        )
        | Attack::Device(DeviceAttack::StompNeverConsumes) = self
        {
            feed(address).await?;
        }
        if let Attack::Stream(attack) = self {
            attack.prepare();
        }
        let (count, stop) = (Arc::new(Count::default()), CancellationToken::new());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (address, counted, until) = (address.to_owned(), Arc::clone(&count), stop.clone());
        let thread = std::thread::spawn(move || {
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "could not lower the attackers' CPU priority");
            }
            runtime.block_on(self.all((address, gateways), attackers, counted, until));
        });
        Ok(Attackers { stop, thread, count })
    }

    async fn all(
        self,
        ports: (String, Option<Gateways>),
        many: usize,
        count: Arc<Count>,
        until: CancellationToken,
    ) {
        let mut tasks = JoinSet::new();
        for _ in 0..many {
            let ((address, gateways), count) = (ports.clone(), Arc::clone(&count));
            tasks.spawn(async move {
                loop {
                    count.opened.fetch_add(1, Ordering::Relaxed);
                    // An attacker expects to be disconnected.
                    if let Err(error) = self.once(&address, gateways.as_ref()).await {
                        tracing::debug!(%error, "disconnected");
                    }
                    count.closed.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
            });
        }
        until.cancelled().await;
        tasks.shutdown().await;
    }

    async fn once(self, address: &str, gateways: Option<&Gateways>) -> Result<()> {
        let connect = TcpStream::connect(address);
        match self {
            Attack::Gateway(attack) => attack.once(gateways.context("no such port")?).await?,
            Attack::Amqp10(attack) => attack.once(&gateways.context("no such port")?.amqp).await?,
            Attack::Device(attack) => attack.once(gateways.context("no such port")?).await?,
            Attack::Stream(attack) => {
                attack.once(&gateways.context("no such port")?.stream).await?
            }
            Attack::Silent => connect.await?.readable().await?,
            Attack::SlowLoris => {
                let mut socket = connect.await?;
                for byte in hello() {
                    socket.write_all(&[byte]).await?;
                    tokio::time::sleep(SLOW).await;
                }
            }
            Attack::Bomb => {
                let mut socket = connect.await?;
                socket.write_all(&[0xff; 1024]).await?;
                socket.readable().await?;
            }
            Attack::HalfFrames => {
                let mut socket = connect.await?;
                socket.write_all(&hello()).await?;
                socket.write_all(&[0, 0xff, 0xff, 0xff, 3]).await?;
                let piece = vec![0; 64 * 1024];
                for _ in 0..128 {
                    socket.write_all(&piece).await?;
                }
                // Wait until the broker disconnects.
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
            }
            Attack::SmallHalves => {
                let mut socket = connect.await?;
                socket.write_all(&hello()).await?;
                socket.write_all(&[0, 0, 0xf0, 0, 3]).await?;
                socket.write_all(&[0; 30 * 1024]).await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
            }
            Attack::NeverReads => {
                let mut socket = connect.await?;
                socket.write_all(&hello()).await?;
                ask(&mut socket).await?;
            }
            Attack::AsksAndReads => {
                let mut socket = connect.await?;
                let (mut read, mut write) = socket.split();
                write.write_all(&hello()).await?;
                tokio::try_join!(ask(&mut write), async {
                    Ok(tokio::io::copy(&mut read, &mut tokio::io::sink()).await?)
                })?;
            }
            Attack::NeverConsumes | Attack::HardlyConsumes => {
                let mut socket = connect.await?;
                socket.write_all(&attach()?).await?;
                let mut heartbeat = BytesMut::new();
                ClientFrame::Heartbeat.encode(&mut heartbeat);
                loop {
                    if let Attack::HardlyConsumes = self {
                        socket.read_u8().await?;
                    }
                    tokio::time::sleep(SLOW * 2).await;
                    socket.write_all(&heartbeat).await?;
                }
            }
        }
        Ok(())
    }
}

/// Encodes `Hello` and an attach with the maximum prefetch.
fn attach() -> Result<BytesMut> {
    let mut bytes = hello();
    let request = Request::AttachConsumer {
        consumer: ConsumerHandle(1),
        queue: QueueName::new(FEED)?,
        prefetch: 65_535,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
    };
    ClientFrame::Request { id: RequestId(1), request }.encode(&mut bytes);
    Ok(bytes)
}

/// Sends requests endlessly.
async fn ask(socket: &mut (impl AsyncWrite + Unpin)) -> Result<()> {
    let mut asks = BytesMut::new();
    for id in 0..100 {
        let request = Request::ListExchanges;
        ClientFrame::Request { id: RequestId(id), request }.encode(&mut asks);
    }
    loop {
        socket.write_all(&asks).await?;
    }
}

/// Fills the queue that attackers consume from.
async fn feed(address: &str) -> Result<()> {
    let client = Client::connect([address]).await?;
    client.declare(FEED).await?;
    let producer = client.producer().to_queue(FEED).window(100).start().await?;
    for _ in 0..FEED_MESSAGES {
        // `close` reports whether all messages were stored.
        let _receipt = producer.send(vec![0; FEED_BYTES]).await?;
    }
    producer.close().await?;
    client.close().await?;
    Ok(())
}

fn hello() -> BytesMut {
    let mut bytes = BytesMut::new();
    ClientFrame::Hello(Hello {
        version_min: *VERSIONS.start(),
        version_max: *VERSIONS.end(),
        client_name: "siege".to_owned(),
        heartbeat_ms: 0,
        virtual_host: VirtualHost::default(),
        login: None,
    })
    .encode(&mut bytes);
    bytes
}
