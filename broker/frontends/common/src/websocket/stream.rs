//! An open WebSocket as a byte stream. Reading ignores the boundaries of messages. Writing takes
//! whole frames of the protocol inside, which decides where a message ends.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_websockets::{CloseCode, Error, Limits, Message, ServerBuilder, WebSocketStream};

use super::metered::Metered;
use crate::Protocol;
use crate::arrival::CONNECT_BYTES_MAX;
use crate::upkeep::FloodLimit;

/// The output that one write hands to the codec, not counting its last message.
const WRITE_BYTES_MAX: usize = 64 * 1024;
/// Unwritten pongs at which reading pauses.
const PONGS_MAX: u32 = 16;

/// *Invariant:* exactly one of `codec` and `idle` holds the socket. The codec's buffer has 8 KiB
/// or more and never shrinks, so the codec exists only while it holds data.
pub(super) struct WebSocket {
    codec: Option<Box<WebSocketStream<Metered>>>,
    idle: Option<Metered>,
    /// The part of the latest message that has not been read.
    unread: Bytes,
    protocol: Arc<dyn Protocol>,
    /// Whether messages that are valid UTF-8 are sent as text.
    sends_text: bool,
    message_bytes_max: usize,
    /// The broker writes nothing before it has checked the login.
    has_written: bool,
    is_closing: bool,
    unwritten_pongs: u32,
    flood: FloodLimit,
}

impl WebSocket {
    pub fn new(
        socket: Metered,
        protocol: Arc<dyn Protocol>,
        sends_text: bool,
        message_bytes_max: usize,
    ) -> WebSocket {
        WebSocket {
            codec: None,
            idle: Some(socket),
            unread: Bytes::new(),
            protocol,
            sends_text,
            message_bytes_max,
            has_written: false,
            is_closing: false,
            unwritten_pongs: 0,
            flood: FloodLimit::default(),
        }
    }

    fn codec(&mut self) -> &mut WebSocketStream<Metered> {
        let codec = self.codec.get_or_insert_with(|| {
            Box::new(ServerBuilder::new().serve(self.idle.take().expect("the socket is idle")))
        });
        let is_open = self.has_written && !self.is_closing;
        let max = if is_open { self.message_bytes_max } else { CONNECT_BYTES_MAX };
        *codec.limits_mut() = Limits::default().max_payload_len(Some(max));
        codec
    }

    /// The payload of the next message, which is empty for a control message. `None` at the end.
    fn poll_message(&mut self, task: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if self.unwritten_pongs >= PONGS_MAX {
            ready!(Pin::new(&mut *self).poll_flush(task))?;
        }
        ready!(self.flood.poll_open(task));
        let Poll::Ready(next) = self.codec().poll_next_unpin(task) else {
            ready!(Pin::new(&mut *self).poll_flush(task))?;
            let is_empty = |codec: &mut Box<WebSocketStream<Metered>>| codec.get_ref().is_decoded();
            if !self.is_closing
                && let Some(codec) = self.codec.take_if(is_empty)
            {
                self.idle.insert(codec.into_inner()).release_buffer();
            }
            return Poll::Pending;
        };
        let next = next.transpose().inspect_err(|error| {
            self.is_closing = true;
            tracing::debug!(%error, "a WebSocket failed");
        });
        let Some(message) = next.map_err(io::Error::other)?.filter(|one| !one.is_close()) else {
            self.is_closing = true;
            return Poll::Ready(Ok(None));
        };
        let is_data = message.is_text() || message.is_binary();
        if !is_data || message.as_payload().is_empty() {
            self.flood.count_idle_frame();
        }
        self.unwritten_pongs += u32::from(message.is_ping());
        self.codec().get_mut().count_decoded(message.as_payload().len(), is_data);
        if message.is_text() && !self.sends_text {
            // [MQTT-6.0.0-1]
            return Poll::Ready(Err(io::Error::other("MQTT needs binary WebSocket messages")));
        }
        Poll::Ready(Ok(Some(if is_data { message.into_payload().into() } else { Bytes::new() })))
    }
}

impl AsyncRead for WebSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let Some(payload) = ready!(self.poll_message(task))? else { break };
            self.unread = payload;
        }
        match buffer.remaining() {
            room if room < self.unread.len() => buffer.put_slice(&self.unread.split_to(room)),
            _ => buffer.put_slice(&std::mem::take(&mut self.unread)),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        output: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(task))?;
        self.has_written = true;
        let mut written = 0;
        while written < output.len().min(WRITE_BYTES_MAX) {
            let rest = &output[written..];
            let length = match self.sends_text {
                true => self.protocol.message_len(rest).clamp(1, rest.len()),
                false => rest.len().min(WRITE_BYTES_MAX),
            };
            let payload = Bytes::copy_from_slice(&rest[..length]);
            let is_text = self.sends_text && str::from_utf8(&payload).is_ok();
            let message = if is_text { Message::text(payload) } else { Message::binary(payload) };
            self.codec().start_send_unpin(message).map_err(io::Error::other)?;
            written += length;
        }
        self.codec().get_mut().unwritten.set(written as u64);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(codec) = &mut self.codec {
            ready!(codec.poll_flush_unpin(task)).map_err(io::Error::other)?;
            WebSocketStream::get_mut(codec).unwritten.set(0);
        }
        self.unwritten_pongs = 0;
        Poll::Ready(Ok(()))
    }

    /// Does not wait for the client's close message, so that a silent client delays no shutdown.
    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_closing = true;
        match self.codec().start_send_unpin(Message::close(Some(CloseCode::NORMAL_CLOSURE), "")) {
            Ok(()) | Err(Error::AlreadyClosed) => {}
            Err(error) => return Poll::Ready(Err(io::Error::other(error))),
        }
        ready!(self.as_mut().poll_flush(task))?;
        Pin::new(self.codec().get_mut()).poll_shutdown(task)
    }
}
