//! Listener for the HTTP endpoint. The port is unauthenticated, so it accepts a bounded number of
//! connections, each for a bounded time and a single request.
//!
//! *Invariant:* a client that holds connections open cannot lock others out, and cannot use more
//! than `CONNECTIONS_MAX` of the broker's file descriptors.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::serve::Listener;
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::Sleep;

use crate::listener::connection_slots::ConnectionSlots;

/// Maximum number of open connections. Prometheus, a dashboard and the probes need only a few. At
/// the limit the oldest connection is evicted, because refusing a probe would restart a healthy
/// broker.
pub const CONNECTIONS_MAX: usize = 64;

/// Maximum lifetime of a connection, including the response. Matches Prometheus's default scrape
/// timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay after a failed accept (for example, no free file descriptors), to avoid a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A TCP listener that enforces the connection limit and the connection timeout.
pub struct BoundedListener {
    listener: TcpListener,
    open: ConnectionSlots<()>,
    accept_error_log: LogRateLimiter,
}

impl BoundedListener {
    pub fn new(listener: TcpListener) -> BoundedListener {
        BoundedListener {
            listener,
            open: ConnectionSlots::default(),
            accept_error_log: LogRateLimiter::default(),
        }
    }

    /// Registers a connection, evicting the oldest one if the limit is reached.
    fn admit(&mut self, stream: TcpStream) -> HttpConnection {
        if self.open.count(|()| true) >= CONNECTIONS_MAX {
            self.open.evict_oldest(|()| true);
        }
        let evicted = self.open.occupy(());
        let deadline = Box::pin(tokio::time::sleep(CONNECTION_TIMEOUT));
        HttpConnection { stream, evicted, deadline, close_reason: None }
    }
}

impl Listener for BoundedListener {
    type Io = HttpConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (HttpConnection, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => return (self.admit(stream), from),
                Err(error) => {
                    if let Some(times) = self.accept_error_log.record(Instant::now()) {
                        tracing::warn!(%error, times, "failed to accept a connection on the admin endpoint");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// An accepted connection. Its I/O fails once it has timed out or been evicted.
pub struct HttpConnection {
    stream: TcpStream,
    evicted: oneshot::Receiver<()>,
    deadline: Pin<Box<Sleep>>,
    /// Set once the connection has timed out or been evicted.
    close_reason: Option<&'static str>,
}

impl HttpConnection {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.close_reason.is_none() && self.deadline.as_mut().poll(context).is_ready() {
            self.close_reason = Some("the request timed out");
        }
        if self.close_reason.is_none() && Pin::new(&mut self.evicted).poll(context).is_ready() {
            self.close_reason = Some("evicted by a newer connection");
        }
        self.close_reason.map_or(Ok(()), |why| Err(io::Error::other(why)))
    }
}

impl AsyncRead for HttpConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for HttpConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
