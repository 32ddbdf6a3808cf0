//! The accept loop of a client port: paces accepts, survives accept errors and tracks the tasks of
//! open and rejected connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;
use bellwether_shard::inline_task::InlineTask;
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use bellwether_telemetry::metrics::Metrics;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::admission::TokenBucket;

/// Delay after a failed accept, usually caused by a temporary lack of file descriptors. Without it
/// the loop would spin, because the connection stays in the backlog.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// How many rejected clients may be sent the reason concurrently. Each holds a file descriptor, so
/// any beyond this are closed silently.
const CONCURRENT_REJECTIONS_MAX: usize = 64;

/// `TCP_NOTSENT_LOWAT`: the unsent bytes that the kernel buffers per client. Otherwise a client
/// that does not read could accumulate megabytes of responses in memory that no pool counts. Bytes
/// in flight do not count towards this limit.
#[cfg(target_os = "linux")]
const NOT_SENT_BYTES: u32 = 256 * 1024;

/// A listening socket and the connections accepted on it.
pub struct Acceptor {
    listener: TcpListener,
    metrics: Arc<Metrics>,
    rate: TokenBucket,
    /// The earliest time for the next accept.
    not_before: Option<tokio::time::Instant>,
    connections: TaskTracker,
    is_inline: bool,
    rejections: Arc<Semaphore>,
    error_log: LogRateLimiter,
    rejection_log: LogRateLimiter,
}

impl Acceptor {
    pub fn new(listener: TcpListener, per_second_max: u32, metrics: Arc<Metrics>) -> Acceptor {
        Acceptor {
            listener,
            metrics,
            rate: TokenBucket::new(per_second_max),
            not_before: None,
            connections: TaskTracker::new(),
            is_inline: false,
            rejections: Arc::new(Semaphore::new(CONCURRENT_REJECTIONS_MAX)),
            error_log: LogRateLimiter::default(),
            rejection_log: LogRateLimiter::default(),
        }
    }

    /// Makes each connection an [`InlineTask`], unless it `may_block`. A check by a login service
    /// blocks its thread, which could then be a shard's or a peer connection's.
    pub fn poll_inline_unless(&mut self, may_block: bool) {
        self.is_inline = !may_block;
    }

    /// Lets as many connections wait for the accept rate as the kernel allows (`somaxconn`).
    pub fn extend_backlog(&self) {
        if let Err(error) = socket2::SockRef::from(&self.listener).listen(i32::MAX) {
            debug!(%error, "could not extend the listen backlog");
        }
    }

    /// Accepts the next connection. Cancel-safe: the connection stays in the kernel's backlog
    /// during any delay, and nothing is awaited after accepting it.
    pub async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            if let Some(at) = self.not_before {
                tokio::time::sleep_until(at).await;
            }
            match self.listener.accept().await {
                Ok((socket, from)) => {
                    self.not_before = self.rate.acquire();
                    configure_socket(&socket);
                    return (socket, from);
                }
                Err(error) => {
                    self.metrics.accepts_failed.increment();
                    if let Some(times) = self.error_log.record(Instant::now()) {
                        warn!(%error, times, "could not accept client connections; they remain in the backlog");
                    }
                    self.not_before = Some(tokio::time::Instant::now() + ACCEPT_BACKOFF);
                }
            }
        }
    }

    /// Runs an admitted connection in a task of its own.
    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        if self.is_inline {
            self.connections.spawn(InlineTask::new(connection));
        } else {
            self.connections.spawn(connection);
        }
    }

    /// Logs a rejection and runs `farewell`, which sends it to the client. If too many are already
    /// running, `farewell` is dropped instead.
    pub fn reject(
        &mut self,
        from: SocketAddr,
        reason: &ErrorBody,
        farewell: impl Future<Output = ()> + Send + 'static,
    ) {
        if let Some(times) = self.rejection_log.record(Instant::now()) {
            warn!(%from, times, reason = reason.message, "rejected client connections");
        }
        if let Ok(turn) = Arc::clone(&self.rejections).try_acquire_owned() {
            self.connections.spawn(async move {
                farewell.await;
                drop(turn);
            });
        }
    }

    /// Stops listening, then waits for all connections to close.
    pub async fn close(self) {
        // Close the listener now so that new clients are refused at once and try another broker,
        // instead of waiting in the backlog for a response that never comes.
        drop(self.listener);
        self.connections.close();
        self.connections.wait().await;
    }
}

/// Disables Nagle's algorithm and, on Linux, limits the kernel's buffer of unsent data.
fn configure_socket(socket: &TcpStream) {
    if let Err(error) = socket.set_nodelay(true) {
        debug!(%error, "could not set TCP_NODELAY on a client socket");
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(socket).set_tcp_notsent_lowat(NOT_SENT_BYTES) {
        debug!(%error, "could not set TCP_NOTSENT_LOWAT on a client socket");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of settings cancels the pending accept. That must not cost a client its connection.
    #[tokio::test]
    async fn rate_limited_connection_survives_a_cancelled_accept() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut acceptor = Acceptor::new(listener, 0, Arc::default());
        acceptor.not_before = Some(tokio::time::Instant::now() + Duration::from_hours(1));
        tokio::select! {
            biased;
            _ = acceptor.accept() => panic!("accepted before the rate limit allowed it"),
            () = tokio::task::yield_now() => {}
        }
        acceptor.not_before = None;
        let (_, from) = acceptor.accept().await;
        assert_eq!(from, client.local_addr().unwrap());
    }
}
