//! The transport: a socket with a read buffer and a write buffer.

use anyhow::{Context, Result, bail, ensure};
use bellwether_amqp::{Frame, decode_frame};
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::tokio_rustls::client::TlsStream;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// The largest frame that the client negotiates.
pub(super) const FRAME_MAX: usize = 131_072;
const READ_BYTES: usize = 128 * 1024;

/// Frames over TCP or TLS, with no protocol state. Tests of bad input use it directly, and the MQTT
/// and STOMP clients use its buffers.
#[derive(Debug)]
pub struct Transport {
    socket: Either<TcpStream, Box<TlsStream<TcpStream>>>,
    input: BytesMut,
    output: BytesMut,
    /// The read buffer grows by this much when less than a quarter of it is free.
    read_bytes: usize,
}

impl Transport {
    /// Opens the socket and sends nothing.
    pub async fn connect(address: &str) -> Result<Transport> {
        let socket = TcpStream::connect(address).await;
        Transport::new(socket.with_context(|| format!("connecting to {address}"))?, READ_BYTES)
    }

    /// Wraps a connected socket, with a read buffer of `read_bytes`.
    pub fn new(socket: TcpStream, read_bytes: usize) -> Result<Transport> {
        socket.set_nodelay(true)?;
        let socket = Either::Left(socket);
        Ok(Transport { socket, input: BytesMut::new(), output: BytesMut::new(), read_bytes })
    }

    /// Performs the TLS handshake with a server whose certificate is for `localhost`.
    pub async fn with_tls(self, connector: &TlsConnector) -> Result<Transport> {
        let Either::Left(socket) = self.socket else { bail!("the transport already uses TLS") };
        let socket = connector.connect("localhost".try_into()?, socket).await?;
        Ok(Transport { socket: Either::Right(Box::new(socket)), ..self })
    }

    /// The bytes that were read and not yet decoded.
    pub fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    /// The bytes that the next flush or read sends.
    pub fn output(&mut self) -> &mut BytesMut {
        &mut self.output
    }

    /// Sends all buffered output.
    pub async fn flush(&mut self) -> Result<()> {
        self.socket.write_all_buf(&mut self.output).await?;
        Ok(self.socket.flush().await?)
    }

    /// The next frame, if it has already been read.
    pub fn buffered_frame(&mut self) -> Result<Option<Frame>> {
        Ok(decode_frame(&mut self.input, FRAME_MAX)?)
    }

    /// Sends buffered output until more input arrives. Cancel-safe.
    pub async fn receive(&mut self) -> Result<()> {
        ensure!(self.transfer().await? > 0, "the server closed the socket");
        Ok(())
    }

    /// Sends buffered output, and returns all unread input once the server has closed the socket.
    pub async fn read_to_end(mut self) -> Result<BytesMut> {
        loop {
            match self.transfer().await {
                Ok(0) => return Ok(self.input),
                Ok(read) => ensure!(self.input.len() - read < FRAME_MAX, "too much input"),
                // A server that closes a socket with unread data resets it.
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                    return Ok(self.input);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the number of bytes read, which is zero at the end of the stream.
    async fn transfer(&mut self) -> std::io::Result<usize> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 4 {
            self.input.reserve(self.read_bytes);
        }
        let (mut reader, mut writer) = tokio::io::split(&mut self.socket);
        let send = async {
            let written = writer.write_all_buf(&mut self.output).await;
            // The read reports the failure, after any `connection.close` that explains it.
            if written.is_err() || writer.flush().await.is_err() {
                self.output.clear();
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = send => never,
            read = reader.read_buf(&mut self.input) => read,
        }
    }
}
