//! A directed link between two processes: a TCP proxy that can block, delay or throttle bytes and
//! make connects hang.
//!
//! It never closes a connection that neither end has closed. While the target is down, it refuses
//! connections, as the target's own port would.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::relay::relay;
use crate::ports::Port;

/// The listen backlog. It is small so that it fills quickly when connects must hang.
const BACKLOG: u32 = 8;
/// A loopback connect that takes longer than this has found the backlog full.
const HANGS_AFTER: Duration = Duration::from_millis(30);
/// The interval at which the proxy probes a target that is down.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a ZooKeeper follower waits before it retries a refused connection.
const TARGET_WAIT: Duration = Duration::from_secs(1);
/// The most connection closes that can wait to be forwarded.
const ENDS_MAX: usize = 64;

/// The conditions in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lane {
    /// Whether all bytes are held back.
    pub held: bool,
    /// Whether full-size packets are dropped. TCP then delivers nothing that follows the first.
    pub drops_large_packets: bool,
    /// The latency that the link always has.
    pub distance: Duration,
    /// The latency that a fault adds.
    pub delay: Duration,
    /// The bandwidth limit.
    pub bytes_per_second: Option<u32>,
}

/// The conditions in both directions: `there` from the connecting side, and `back` to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub there: Lane,
    pub back: Lane,
}

impl Conditions {
    /// A handshake cannot complete if either direction is blocked.
    fn connects_hang(self) -> bool {
        self.there.held || self.back.held
    }
}

/// The proxy, which runs until dropped.
#[derive(Debug)]
pub struct Link {
    port: Port,
    target: u16,
    conditions: watch::Sender<Conditions>,
    proxy: JoinHandle<()>,
}

impl Link {
    /// A link to the loopback port `server`.
    pub fn to(server: u16) -> Result<Link> {
        Link::new(server, false)
    }

    /// A link to a port that opens for each election. A proxy that still listens cannot refuse an
    /// early follower. A reset would make it give up that election, so it waits for the port.
    pub fn to_zookeeper_peer(server: u16) -> Result<Link> {
        Link::new(server, true)
    }

    fn new(server: u16, waits_for_target: bool) -> Result<Link> {
        let port = Port::take()?;
        let conditions = watch::Sender::new(Conditions::default());
        let proxy = Proxy {
            port: port.number(),
            server: SocketAddr::from(([127, 0, 0, 1], server)),
            conditions: conditions.subscribe(),
            waits_for_target,
        };
        let proxy = runtime()?.spawn(proxy.run());
        Ok(Link { port, target: server, conditions, proxy })
    }

    /// The port that the proxy listens on.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// The port that the proxy connects to.
    #[must_use]
    pub fn target(&self) -> u16 {
        self.target
    }

    /// Changes the link's conditions.
    pub fn change(&self, change: impl FnOnce(&mut Conditions)) {
        self.conditions.send_modify(change);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.proxy.abort();
    }
}

/// The proxies' own threads. On the clients' runtime, a busy load would delay every packet, and a
/// starved harness would look like a broken network.
fn runtime() -> Result<&'static Runtime> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> =
        LazyLock::new(|| Builder::new_multi_thread().thread_name("proxy").enable_all().build());
    RUNTIME.as_ref().map_err(|error| anyhow!("starting the proxies' threads: {error}"))
}

/// Signals that the target closed a connection. The proxy replies when the close may be forwarded.
pub(super) type Ended = oneshot::Sender<()>;

struct Proxy {
    port: u16,
    server: SocketAddr,
    conditions: watch::Receiver<Conditions>,
    waits_for_target: bool,
}

impl Proxy {
    async fn connect(&self) -> std::io::Result<TcpStream> {
        let deadline = tokio::time::Instant::now() + TARGET_WAIT;
        loop {
            let result = TcpStream::connect(self.server).await;
            if result.is_ok() || !self.waits_for_target || tokio::time::Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn run(mut self) {
        let (ends, mut ended) = mpsc::channel::<Ended>(ENDS_MAX);
        // `None` while the target is down, so that connects are refused.
        let mut listener = None;
        // These connections fill the backlog while connects must hang.
        let mut fillers: Vec<TcpStream> = Vec::new();
        let mut is_full = false;
        loop {
            let hang = self.conditions.borrow_and_update().connects_hang();
            is_full &= hang && listener.is_some();
            if hang && listener.is_none() {
                listener = listen(self.port).await;
            }
            if hang && !is_full {
                // The previous fillers are kept until now, so that they are recognised when
                // accepted.
                fillers = fill(self.port).await;
                is_full = true;
            }
            tokio::select! {
                changed = self.conditions.changed() => if changed.is_err() { return },
                client = accept(listener.as_ref()), if !hang => {
                    let is_filler = |client: &TcpStream| fillers.iter().any(|filler| filler.local_addr().ok() == client.peer_addr().ok());
                    if is_filler(&client) {
                        continue;
                    }
                    match self.connect().await {
                        Ok(server) => {
                            tokio::spawn(relay(client, server, self.conditions.clone(), ends.clone()));
                        }
                        Err(_) => {
                            listener = None;
                            client.set_zero_linger().ok();
                        }
                    }
                }
                // A client that sees a dead process's connection close must also find its port
                // closed.
                Some(told) = ended.recv(), if !hang => {
                    if TcpStream::connect(self.server).await.is_err() {
                        listener = None;
                    }
                    told.send(()).ok();
                }
                () = there(self.server), if !hang && listener.is_none() => {
                    listener = listen(self.port).await;
                }
            }
        }
    }
}

async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    match listener {
        Some(listener) => loop {
            if let Ok((client, _)) = listener.accept().await {
                return client;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        },
        None => std::future::pending().await,
    }
}

async fn there(server: SocketAddr) {
    while TcpStream::connect(server).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn listen(port: u16) -> Option<TcpListener> {
    let listening = || -> std::io::Result<TcpListener> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], port)))?;
        socket.listen(BACKLOG)
    };
    match listening() {
        Ok(listener) => Some(listener),
        Err(error) => {
            // The caller retries at once, because the target is up.
            tracing::warn!(%error, port, "a proxy cannot listen");
            tokio::time::sleep(POLL_INTERVAL).await;
            None
        }
    }
}

/// Opens connections that are never accepted until the backlog is full, so that connects hang.
async fn fill(port: u16) -> Vec<TcpStream> {
    let mut fillers = Vec::new();
    for _ in 0..=2 * BACKLOG {
        let connect = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port)));
        match tokio::time::timeout(HANGS_AFTER, connect).await {
            Ok(Ok(filler)) => fillers.push(filler),
            Ok(Err(_)) | Err(_) => break,
        }
    }
    fillers
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::eventually::eventually;

    const TIMEOUT: Duration = Duration::from_secs(10);

    async fn linked() -> (Link, Port, TcpListener) {
        let port = Port::take().unwrap();
        let server = listen(port.number()).await.unwrap();
        (Link::to(port.number()).unwrap(), port, server)
    }

    async fn connect(link: &Link) -> Result<TcpStream> {
        Ok(TcpStream::connect(("127.0.0.1", link.port())).await?)
    }

    #[tokio::test]
    async fn one_way_partition_holds_bytes_until_healed_and_passes_the_reverse() {
        let (link, _port, server) = linked().await;
        let mut client = eventually("the proxy to listen", TIMEOUT, async || connect(&link).await)
            .await
            .unwrap();
        client.write_all(b"a").await.unwrap();
        // Skip the connections with which the proxy probes the target.
        let mut far = loop {
            let (mut far, _) = server.accept().await.unwrap();
            if far.read_u8().await.is_ok() {
                break far;
            }
        };
        link.change(|conditions| conditions.there.held = true);
        client.write_all(b"b").await.unwrap();
        far.write_all(b"c").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'c');
        eventually("connects to hang", TIMEOUT, async || {
            let hangs =
                tokio::time::timeout(Duration::from_millis(100), connect(&link)).await.is_err();
            anyhow::ensure!(hangs, "connected");
            Ok(())
        })
        .await
        .unwrap();
        let healed = Instant::now();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            link.change(|conditions| conditions.there.held = false);
            std::future::pending::<()>().await;
        });
        assert_eq!(far.read_u8().await.unwrap(), b'b');
        assert!(healed.elapsed() >= Duration::from_millis(50));
    }

    #[tokio::test]
    async fn dead_target_refuses_connects_once_its_connections_close() {
        let (link, port, server) = linked().await;
        let mut client = eventually("the proxy to listen", TIMEOUT, async || connect(&link).await)
            .await
            .unwrap();
        client.write_all(b"a").await.unwrap();
        let far = loop {
            let (mut far, _) = server.accept().await.unwrap();
            if far.read_u8().await.is_ok() {
                break far;
            }
        };
        drop(server);
        drop(far);
        assert_eq!(client.read(&mut [0]).await.unwrap_or(0), 0);
        assert!(connect(&link).await.is_err(), "the port must close before the connections do");
        let _server = listen(port.number()).await.unwrap();
        eventually("the proxy to listen", TIMEOUT, async || connect(&link).await).await.unwrap();
    }
}
