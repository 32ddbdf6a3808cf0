//! The writer task of a connection: writes all pending frames at once. Frames queued during a write
//! go into the next one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::ClientFrame;
use bellwether_protocol::frame::Frame;
use bytes::BytesMut;
use futures::FutureExt as _;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Link;
use super::outbox::Collected;
use crate::runtime::abort_cause;

/// A write buffer that grew beyond this size for a large message is freed.
const BUFFER_BYTES_KEPT: usize = 1024 * 1024;

/// The time limit for sending the goodbye when the client is dropped.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// Dropping it closes the connection, so that nothing waits for a writer whose task is gone.
pub(super) struct Writer<W: AsyncWrite + Unpin> {
    link: Arc<Link>,
    socket: W,
    out: BytesMut,
    /// How many bytes of `out` the socket has accepted.
    written: usize,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(link: Arc<Link>, socket: W) -> Writer<W> {
        Writer { link, socket, out: BytesMut::new(), written: 0 }
    }

    /// Writes until the connection ends or the client is dropped.
    pub(super) async fn run(mut self, closing: CancellationToken) {
        let link = Arc::clone(&self.link);
        let writing = self.write_until_goodbye();
        tokio::pin!(writing);
        let done = tokio::select! {
            done = &mut writing => done,
            () = link.closed() => return,
            () = closing.cancelled() => {
                link.close();
                // Finish the current write: a goodbye in the middle of a frame would corrupt the
                // stream.
                match tokio::time::timeout(GOODBYE_TIMEOUT, writing).await {
                    Ok(done) => done,
                    Err(_) => Err(io::ErrorKind::TimedOut.into()),
                }
            }
        };
        match done {
            Ok(()) => link.fail(super::CLOSED_BY_CLIENT),
            Err(error) => link.fail(error.to_string()),
        }
    }

    async fn write_until_goodbye(&mut self) -> io::Result<()> {
        let heartbeat_ms = self.link.welcome.heartbeat_ms;
        // Half the broker's interval, so that one late tick does not miss a heartbeat.
        let heartbeat = Duration::from_millis(u64::from(heartbeat_ms.max(2)) / 2);
        let mut written_at = Instant::now();
        loop {
            let collected = self.collect();
            if self.out.is_empty() {
                tokio::select! {
                    () = self.link.outbox.filled() => continue,
                    () = tokio::time::sleep_until(written_at + heartbeat), if heartbeat_ms > 0 => {
                        // A quiet connection keeps no buffer from its last burst.
                        self.out = BytesMut::new();
                        ClientFrame::Heartbeat.encode(&mut self.out);
                    }
                }
            }
            self.write_out().await?;
            written_at = Instant::now();
            if collected == Collected::Last {
                return self.socket.shutdown().await;
            }
        }
    }

    fn collect(&mut self) -> Collected {
        let link = &self.link;
        link.outbox.collect(link.id, |frame| link.requests.mark_sent(frame), &mut self.out)
    }

    /// Writes the rest of `out`. Cancel safe.
    async fn write_out(&mut self) -> io::Result<()> {
        while self.written < self.out.len() {
            match self.socket.write(&self.out[self.written..]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                bytes => self.written += bytes,
            }
        }
        self.written = 0;
        self.out.clear();
        if self.out.capacity() > BUFFER_BYTES_KEPT {
            self.out = BytesMut::new();
        }
        // TLS may buffer the end of the write.
        self.socket.flush().await
    }
}

impl<W: AsyncWrite + Unpin> Drop for Writer<W> {
    fn drop(&mut self) {
        if self.link.is_closed() {
            return;
        }
        // A `main` that returns drops its consumers and then its runtime. Their releases still go
        // out if the socket takes them at once.
        if !std::thread::panicking() {
            self.collect();
            let written = self.write_out().now_or_never();
            tracing::debug!(?written, "the runtime is shutting down; wrote the pending frames");
        }
        self.link.fail(abort_cause());
    }
}
