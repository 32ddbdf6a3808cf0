//! The socket of a connection, and its read buffer.

use std::io;
use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::{Duration, Instant};

use bellwether_cluster::listener::Duplex;
use bellwether_cluster::listener::drain::drain;
use bellwether_cluster::stats::ByteMeters;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio_util::io::poll_read_buf;

/// Read buffer size of a busy connection.
const READ_BYTES_MAX: usize = 256 * 1024;
/// Read buffer size until a connection first fills it. Most connections are idle.
const READ_BYTES_IDLE: usize = 256;
/// The largest read buffer that [`Socket::free_empty_input`] keeps.
const READ_BYTES_KEPT: usize = 16 * 1024;

/// What the socket did.
pub enum Transfer {
    /// Bytes were added to the input. If they filled the buffer, more are probably waiting.
    Read { filled: bool },
    /// Bytes were removed from the output.
    Wrote(usize),
    /// The client closed its side, or reading failed.
    Ended,
}

/// A client's socket.
pub struct Socket {
    stream: Box<dyn Duplex>,
    pub input: BytesMut,
    read_bytes: usize,
    /// TLS may hold written bytes until a flush.
    needs_flush: bool,
    /// [`Socket::read_ahead_to_end`] has added input that no [`Transfer::Read`] has reported.
    has_read_ahead: bool,
    /// Writing has failed. The input is still read, because it may hold the last publishes.
    pub is_broken: bool,
    /// The bytes that the stream has accepted.
    pub written: u64,
    /// The bytes that have arrived, as a measure of progress. A WebSocket's may count twice.
    pub received: u64,
    pub meters: ByteMeters,
    pub read_at: Instant,
    pub wrote_at: Instant,
}

impl Socket {
    pub fn new(stream: Box<dyn Duplex>, input: BytesMut, now: Instant) -> Socket {
        Socket {
            stream,
            input,
            read_bytes: READ_BYTES_IDLE,
            needs_flush: false,
            has_read_ahead: false,
            is_broken: false,
            written: 0,
            received: 0,
            meters: ByteMeters::default(),
            read_at: now,
            wrote_at: now,
        }
    }

    /// Writes from `output`, or else reads if `reads` is set.
    pub fn poll_transfer(
        &mut self,
        task: &mut task::Context<'_>,
        output: &mut BytesMut,
        reads: bool,
    ) -> Poll<Transfer> {
        match self.poll_write(task, output) {
            Poll::Ready(Ok(0)) | Poll::Pending => {}
            Poll::Ready(Ok(bytes)) => return Poll::Ready(Transfer::Wrote(bytes)),
            Poll::Ready(Err(error)) => {
                tracing::debug!(%error, "could not write to a client");
                self.is_broken = true;
                self.needs_flush = false;
                return Poll::Ready(Transfer::Wrote(std::mem::take(output).len()));
            }
        }
        if !reads {
            return Poll::Pending;
        }
        if std::mem::take(&mut self.has_read_ahead) {
            return Poll::Ready(Transfer::Read { filled: false });
        }
        self.poll_read(task)
    }

    fn poll_write(
        &mut self,
        task: &mut task::Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        if self.is_broken {
            return Poll::Ready(Ok(std::mem::take(output).len()));
        }
        if output.is_empty() {
            if self.needs_flush {
                ready!(Pin::new(&mut self.stream).poll_flush(task))?;
                self.needs_flush = false;
            }
            return Poll::Ready(Ok(0));
        }
        let bytes = ready!(Pin::new(&mut self.stream).poll_write(task, output))?;
        if bytes == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        output.advance(bytes);
        self.written += bytes as u64;
        self.needs_flush = true;
        self.wrote_at = Instant::now();
        self.meters.sent.add(self.wrote_at, bytes as u64);
        Poll::Ready(Ok(bytes))
    }

    pub fn poll_read(&mut self, task: &mut task::Context<'_>) -> Poll<Transfer> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let Ok(bytes @ 1..) =
            ready!(poll_read_buf(Pin::new(&mut self.stream), task, &mut self.input))
        else {
            return Poll::Ready(Transfer::Ended);
        };
        self.read_at = Instant::now();
        self.received += bytes as u64;
        self.meters.received.add(self.read_at, bytes as u64);
        let filled = self.input.len() == self.input.capacity();
        if filled {
            self.read_bytes = READ_BYTES_MAX.min(self.read_bytes * 4);
        }
        Poll::Ready(Transfer::Read { filled })
    }

    /// Reads what has arrived, up to one buffer, and returns whether the client has left. While
    /// this is called, a broken socket does not time out with its unhandled input.
    pub fn read_ahead_to_end(&mut self) -> bool {
        self.read_at = Instant::now();
        let mut task = task::Context::from_waker(task::Waker::noop());
        while self.input.len() < READ_BYTES_MAX {
            match self.poll_read(&mut task) {
                Poll::Ready(Transfer::Ended) => return true,
                Poll::Ready(Transfer::Read { .. } | Transfer::Wrote(_)) => {
                    self.has_read_ahead = true
                }
                Poll::Pending => break,
            }
        }
        self.is_broken
    }

    /// Whether [`Socket::shrink`] would make the reads smaller.
    pub fn has_grown(&self) -> bool {
        self.read_bytes > READ_BYTES_IDLE
    }

    /// Limits the space that the next read adds to the input.
    pub fn limit_read(&mut self, bytes: usize) {
        self.read_bytes = self.read_bytes.min(bytes);
    }

    /// Frees a large read buffer between two messages, so that connections share its memory.
    pub fn free_empty_input(&mut self) {
        if self.read_bytes > READ_BYTES_KEPT && self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    /// Frees the read buffer of a connection that has become quiet.
    pub fn shrink(&mut self) {
        self.read_bytes = READ_BYTES_IDLE;
        self.input = BytesMut::from(&self.input[..]);
    }

    /// Releases the socket after [`Socket::close`], without resetting the connection.
    pub async fn release(&mut self) {
        drain(&mut self.stream).await;
        self.stream = Box::new(tokio::io::empty());
        self.is_broken = true;
    }

    /// Writes and flushes all of `output`.
    pub async fn write_all(&mut self, output: &mut BytesMut) -> io::Result<()> {
        while std::future::poll_fn(|task| self.poll_write(task, output)).await? > 0 {}
        Ok(())
    }

    /// Writes the last frames and closes the socket, within `timeout`.
    pub async fn close(&mut self, output: &mut BytesMut, timeout: Duration) {
        let closed = async {
            while !output.is_empty() {
                std::future::poll_fn(|task| self.poll_write(task, output)).await?;
            }
            self.stream.shutdown().await
        };
        if !matches!(tokio::time::timeout(timeout, closed).await, Ok(Ok(()))) {
            tracing::trace!("a client did not read its last frames");
        }
    }
}
