//! The transport: frames over a socket, with heartbeats in both directions.

use std::time::Duration;

use bellwether_amqp::{Frame, Method, PROTOCOL_HEADER, decode_frame, encode_heartbeat};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep_until};

use super::AmqpError;

/// The largest frame to accept. It is above the negotiated size, because a content header cannot be
/// split and RabbitMQ sends it whole.
const FRAME_BYTES_MAX: usize = 1024 * 1024;
const READ_BYTES: usize = 64 * 1024;
const KEPT_OUTPUT_BYTES_MAX: usize = 1024 * 1024;

/// A byte stream to a server.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// Output is written while the transport waits in [`Transport::transfer`] or [`Transport::idle`].
/// Both are cancel-safe.
pub(super) struct Transport {
    reader: ReadHalf<Box<dyn Socket>>,
    writer: Writer,
    input: BytesMut,
    /// `None` during the handshake, which has a timeout instead.
    heartbeat: Option<Duration>,
    sent_at: Instant,
    received_at: Instant,
}

struct Writer {
    socket: WriteHalf<Box<dyn Socket>>,
    output: BytesMut,
    /// TLS keeps written bytes in a buffer of its own.
    needs_flush: bool,
    /// A large message has enlarged the buffer, which is freed once it is written.
    has_grown: bool,
}

impl Transport {
    /// Starts a connection with the protocol header.
    pub fn new(socket: Box<dyn Socket>) -> Transport {
        let (reader, socket) = tokio::io::split(socket);
        let writer = Writer {
            socket,
            output: PROTOCOL_HEADER[..].into(),
            needs_flush: true,
            has_grown: false,
        };
        let (sent_at, received_at) = (Instant::now(), Instant::now());
        Transport { reader, writer, input: BytesMut::new(), heartbeat: None, sent_at, received_at }
    }

    pub fn start_heartbeats(&mut self, interval: Duration) {
        self.heartbeat = Some(interval);
    }

    pub fn send(&mut self, channel: u16, method: &Method) {
        method.encode(channel, self.output());
    }

    /// The buffer to append frames to.
    pub fn output(&mut self) -> &mut BytesMut {
        self.writer.needs_flush = true;
        &mut self.writer.output
    }

    pub fn unsent_bytes(&self) -> usize {
        self.writer.output.len()
    }

    pub fn buffered_frame(&mut self) -> Result<Option<Frame>, AmqpError> {
        Ok(decode_frame(&mut self.input, FRAME_BYTES_MAX)?)
    }

    /// Keeps the connection alive without reading, which makes the server pause.
    pub async fn idle(&mut self) -> AmqpError {
        loop {
            if let Err(error) = self.transfer(false).await {
                return error;
            }
        }
    }

    pub async fn flush(&mut self) -> Result<(), AmqpError> {
        Ok(self.writer.flush().await?)
    }

    /// Waits until the output is written, or with `reads`, until input has arrived.
    pub async fn transfer(&mut self, reads: bool) -> Result<(), AmqpError> {
        // Deliveries share the buffer, so each would keep a new one alive.
        if self.input.capacity() - self.input.len() < READ_BYTES / 16 {
            self.input.reserve(READ_BYTES);
        }
        let interval = self.heartbeat.unwrap_or_default();
        let beats = self.heartbeat.is_some();
        // Reading precedes the check for silence, so a pause on this side does not count as one.
        tokio::select! {
            biased;
            written = self.writer.flush(), if self.writer.needs_flush => {
                written?;
                self.sent_at = Instant::now();
            }
            () = sleep_until(self.sent_at + interval / 2), if beats && !self.writer.needs_flush => {
                // A quiet link keeps no buffer from its last burst.
                self.writer.output = BytesMut::from(&self.writer.output[..]);
                encode_heartbeat(&mut self.writer.output);
                self.writer.needs_flush = true;
            }
            read = self.reader.read_buf(&mut self.input), if reads => {
                if read? == 0 {
                    return Err(AmqpError::Lost("the socket was closed".to_owned()));
                }
                self.received_at = Instant::now();
            }
            () = sleep_until(self.received_at + 2 * interval), if beats && reads => {
                return Err(AmqpError::Lost("two heartbeats were missed".to_owned()));
            }
        }
        Ok(())
    }
}

impl Writer {
    async fn flush(&mut self) -> std::io::Result<()> {
        self.has_grown |= self.output.len() > KEPT_OUTPUT_BYTES_MAX;
        self.socket.write_all_buf(&mut self.output).await?;
        if std::mem::take(&mut self.has_grown) {
            self.output = BytesMut::new();
        }
        self.socket.flush().await?;
        self.needs_flush = false;
        Ok(())
    }
}
