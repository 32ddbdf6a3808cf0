//! Reading and writing during the handshake, when only methods on channel 0 are legal, and the ways
//! in which a failed handshake ends.

use std::time::Duration;

use bellwether_amqp::{Exception, Frame, Method, PROTOCOL_HEADER, ReplyCode, decode_frame};
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::listener::drain::drain;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tracing::debug;

/// The header of AMQP 0-9. Some 0-9-1 clients send it, and RabbitMQ accepts it.
const PROTOCOL_HEADER_0_9: [u8; 8] = *b"AMQP\x01\x01\x00\x09";

/// The frame size that RabbitMQ accepts before tuning. `handshake-bytes-max` can only raise it.
const HANDSHAKE_FRAME_BYTES: usize = 8192;

/// Room for one read. A typical `connection.start-ok` has 300 to 500 bytes.
const READ_BYTES: usize = 1024;

/// How long a refused client has to read `connection.close` and to answer it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a handshake ended without an open connection.
#[derive(Debug)]
pub(super) enum Failure {
    Disconnected,
    /// The client sent `connection.close`.
    ClientClosed,
    /// The client is sent the protocol header that this broker speaks.
    WrongProtocol,
    /// The client is sent `connection.close`.
    Close(Exception),
    /// The socket is closed without a reply, as the specification demands for a failed login.
    Silent(Exception),
}

impl Failure {
    pub fn close(code: ReplyCode, text: impl Into<String>) -> Failure {
        Failure::Close(Exception::new(code, text))
    }
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Failure {
        Failure::Close(exception)
    }
}

/// A socket in its handshake.
pub(super) struct Wire {
    socket: Box<dyn Duplex>,
    buffer: BytesMut,
    pub frame_max: usize,
    /// The class and method id of the last method received, which `connection.close` reports.
    last_method: (u16, u16),
}

impl Wire {
    pub fn new(socket: Box<dyn Duplex>, handshake_bytes_max: u64) -> Wire {
        let configured = usize::try_from(handshake_bytes_max).unwrap_or(usize::MAX);
        let frame_max = configured.max(HANDSHAKE_FRAME_BYTES);
        Wire { socket, buffer: BytesMut::new(), frame_max, last_method: (0, 0) }
    }

    pub async fn read_protocol_header(&mut self) -> Result<(), Failure> {
        while self.buffer.len() < PROTOCOL_HEADER.len() {
            self.fill().await?;
        }
        let known = [PROTOCOL_HEADER, PROTOCOL_HEADER_0_9];
        if !known.iter().any(|header| self.buffer.starts_with(header)) {
            return Err(Failure::WrongProtocol);
        }
        self.buffer.advance(PROTOCOL_HEADER.len());
        Ok(())
    }

    /// Whether the unknown protocol header is that of one of AMQP 1.0's layers.
    pub fn has_amqp10_header(&self) -> bool {
        matches!(self.buffer[..], [b'A', b'M', b'Q', b'P', _, 1, 0, 0, ..])
    }

    /// Reads the next method and skips heartbeats.
    pub async fn read_method(&mut self) -> Result<Method, Failure> {
        self.last_method = (0, 0);
        let payload = loop {
            match decode_frame(&mut self.buffer, self.frame_max)? {
                None => self.fill().await?,
                Some(Frame::Heartbeat) => {}
                Some(Frame::Method { channel: 0, payload }) => break payload,
                Some(
                    Frame::Method { channel, .. }
                    | Frame::Header { channel, .. }
                    | Frame::Body { channel, .. },
                ) => {
                    let text = format!("frame on channel {channel} before the connection is open");
                    return Err(Failure::close(ReplyCode::UnexpectedFrame, text));
                }
            }
        };
        let method = Method::decode(payload)?;
        self.last_method = method.id();
        match method {
            Method::ConnectionClose { .. } => Err(Failure::ClientClosed),
            method => Ok(method),
        }
    }

    pub async fn send(&mut self, method: &Method) -> Result<(), Failure> {
        let mut frame = BytesMut::new();
        method.encode(0, &mut frame);
        self.write(&frame).await
    }

    /// The bytes that follow the last method. They are copied, because the buffer held the
    /// password and is larger than an idle connection needs.
    pub fn unread(&self) -> BytesMut {
        BytesMut::from(&self.buffer[..])
    }

    pub fn into_socket(self) -> Box<dyn Duplex> {
        self.socket
    }

    /// Tells the client about `failure` and closes the socket, in bounded time.
    pub async fn close(mut self, failure: Failure) {
        match timeout(CLOSE_TIMEOUT, self.report(failure)).await {
            Ok(Ok(())) => {}
            Ok(Err(Failure::Disconnected)) => return,
            Ok(Err(_)) | Err(_) => debug!("the AMQP client did not acknowledge the close"),
        }
        drain(&mut self.socket).await;
    }

    async fn report(&mut self, failure: Failure) -> Result<(), Failure> {
        match failure {
            Failure::Disconnected => Err(Failure::Disconnected),
            Failure::Silent(_) => Ok(()),
            Failure::ClientClosed => self.send(&Method::ConnectionCloseOk).await,
            Failure::WrongProtocol => self.write(&PROTOCOL_HEADER).await,
            Failure::Close(exception) => {
                self.send(&close_method(&exception, self.last_method)).await?;
                // Some clients report only the end of the stream if it comes before their answer.
                while !matches!(self.read_method().await?, Method::ConnectionCloseOk) {}
                Ok(())
            }
        }
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        self.buffer.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.buffer).await {
            Ok(0) | Err(_) => Err(Failure::Disconnected),
            Ok(_) => Ok(()),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.socket.write_all(bytes).await.map_err(|_| Failure::Disconnected)?;
        self.socket.flush().await.map_err(|_| Failure::Disconnected)
    }
}

/// An encoded `connection.close` that refers to no method.
pub(super) fn close_frame(exception: &Exception) -> BytesMut {
    let mut frame = BytesMut::new();
    close_method(exception, (0, 0)).encode(0, &mut frame);
    frame
}

fn close_method(exception: &Exception, (class_id, method_id): (u16, u16)) -> Method {
    let reply_code = exception.code.number();
    let reply_text = exception.reply_text();
    Method::ConnectionClose { reply_code, reply_text, class_id, method_id }
}
