//! The socket below the WebSocket codec. The codec does not show its buffers, so this counts what
//! goes into them and charges it to the memory pools.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::listener::Duplex;
use bellwether_telemetry::memory::{MemoryCharge, MemoryRetry, Pool, Uploader};
use bellwether_telemetry::metrics::Metrics;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::partial_frame::PartialFrame;

/// Input up to this size may be control messages, which do not show that a client is alive.
const CONTROL_BYTES_MAX: u64 = 1024;

pub(super) struct Metered {
    socket: Box<dyn Duplex>,
    /// At least the bytes that the codec holds. The headers of continuation frames stay counted.
    undecoded: u64,
    /// The bytes read since the last data message, without those of control messages.
    partial: u64,
    large: PartialFrame,
    /// Set while a large message waits for memory.
    pause: Option<Pin<Box<Sleep>>>,
    retry: MemoryRetry,
    /// The largest message since the codec was created, whose buffer it keeps.
    buffer: MemoryCharge,
    pub unwritten: MemoryCharge,
}

impl Metered {
    pub fn new(
        socket: Box<dyn Duplex>,
        metrics: &Arc<Metrics>,
        uploader: Uploader,
        config: &BrokerConfig,
    ) -> Metered {
        Metered {
            socket,
            undecoded: 0,
            partial: 0,
            large: PartialFrame::new(metrics, uploader, config),
            pause: None,
            retry: MemoryRetry::default(),
            buffer: MemoryCharge::new(metrics, Pool::Connections, 0),
            unwritten: MemoryCharge::new(metrics, Pool::Outboxes, 0),
        }
    }

    /// Notes that the codec has returned a message with `length` bytes of payload.
    pub fn count_decoded(&mut self, length: usize, is_data: bool) {
        // A client's frame has two bytes, an extended length and a mask. Fragments take no less.
        let header = match length {
            0..126 => 6,
            126..65_536 => 8,
            _ => 14,
        };
        let bytes = length as u64 + header;
        self.undecoded = self.undecoded.saturating_sub(bytes);
        self.partial = if is_data { 0 } else { self.partial.saturating_sub(bytes) };
        if is_data {
            self.large.finish();
        }
        self.buffer.set(self.buffer.bytes().max(bytes));
    }

    /// Whether the codec certainly holds no input.
    pub fn is_decoded(&self) -> bool {
        self.undecoded == 0
    }

    /// Notes that the codec was dropped.
    pub fn release_buffer(&mut self) {
        self.buffer.set(0);
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while !this.large.update(this.partial).map_err(io::Error::other)? {
            let due = this.large.uploader().retry_at(&mut this.retry);
            let pause = this.pause.insert(Box::pin(tokio::time::sleep_until(due)));
            ready!(pause.as_mut().poll(task));
        }
        this.pause = None;
        let before = buffer.filled().len();
        if Pin::new(&mut this.socket).poll_read(task, buffer)?.is_pending() {
            // Only an empty socket shows that the delay is the client's.
            this.large.check_pace(this.partial).map_err(io::Error::other)?;
            return Poll::Pending;
        }
        let bytes = (buffer.filled().len() - before) as u64;
        this.undecoded += bytes;
        this.partial += bytes;
        if this.partial > CONTROL_BYTES_MAX {
            this.large.uploader().count_tunneled(bytes);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(task, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(task, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(task)
    }
}
