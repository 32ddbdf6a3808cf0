//! Serves HTTP connections, with limits on header size and on slow clients.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio_util::sync::CancellationToken;

use crate::assets::Assets;
use crate::front::{Front, HEADER_BYTES_MAX};
use crate::gateway::{Gateway, Peer};

/// How long a connection may take to send a request's headers, including idle time before it.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// After this time a connection is closed between two requests.
const CONNECTION_LIFETIME: Duration = Duration::from_mins(10);

/// How long the last request of a connection may take. It also ends a client that does not read.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_mins(10);

/// The limits on reading the rest of a refused body: its size, the total time and a pause.
const LINGER_BYTES_MAX: u64 = 1 << 30;
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Settings of the port.
#[derive(Clone, Debug)]
pub struct Options {
    pub assets: Assets,
    /// The sustained rate allowed to one address. Zero means no limit.
    pub requests_per_second: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options { assets: Assets::Embedded, requests_per_second: 500 }
    }
}

/// The HTTP API and the web UI. Clones share the sessions and the limits.
#[derive(Clone)]
pub struct Management {
    front: Arc<Front>,
}

impl Management {
    /// Must be called within a Tokio runtime.
    #[must_use]
    pub fn new(gateway: Arc<dyn Gateway>, options: Options) -> Management {
        Management { front: Arc::new(Front::new(gateway, options)) }
    }

    /// Serves one connection until it closes. Once `closing` is cancelled, the request in progress
    /// is the last.
    pub async fn serve<S>(&self, mut stream: S, peer: Peer, closing: CancellationToken)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        if self.answer_requests(&mut stream, peer, &closing).await {
            let lingering = tokio::time::timeout(LINGER_TIMEOUT, discard_input(stream));
            // A client that is still sending then is disconnected.
            let _cut_off = closing.run_until_cancelled(lingering).await;
        }
    }

    /// Answers another broker's question about a session that began here.
    pub async fn answer_broker(&self, question: &[u8]) -> String {
        self.front.answer_broker(question).await
    }

    /// Returns whether the last response was sent, and the sending side closed.
    async fn answer_requests<S>(&self, stream: S, peer: Peer, closing: &CancellationToken) -> bool
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let front = Arc::clone(&self.front);
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let front = Arc::clone(&front);
            async move { Ok::<_, Infallible>(front.respond(request.map(Body::new), peer).await) }
        });
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .max_buf_size(2 * HEADER_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service)
        );
        let serving = tokio::time::timeout(CONNECTION_LIFETIME, connection.as_mut());
        let served = match closing.run_until_cancelled(serving).await {
            Some(Ok(served)) => Ok(served),
            Some(Err(_)) | None => {
                connection.as_mut().graceful_shutdown();
                tokio::time::timeout(LAST_REQUEST_TIMEOUT, connection).await
            }
        };
        match served {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => {
                tracing::debug!(from = %peer.address, %error, "HTTP connection failed")
            }
            Err(_) => tracing::debug!(from = %peer.address, "HTTP connection timed out"),
        }
        false
    }
}

/// Reads until the client closes. Closing a socket with unread data resets the connection, so a
/// client that sends its whole body before it reads would not see a 413 or a 401.
async fn discard_input(stream: impl AsyncRead + Unpin) {
    let (mut rest, mut buffer) = (stream.take(LINGER_BYTES_MAX), vec![0; 16 * 1024]);
    while let Ok(Ok(1..)) = tokio::time::timeout(LINGER_IDLE_TIMEOUT, rest.read(&mut buffer)).await
    {
    }
}
