//! Frames: splitting a byte stream into frames, and writing message content.
//!
//! ```text
//! frame            type: u8   channel: u16   size: u32   payload   0xCE
//! content header   class: u16   weight: u16   body size: u64   properties
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::wire::{Reader, put_sized};
use crate::{Exception, ReplyCode};

/// What a client sends first, and what a server answers to any other protocol.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";
/// The bytes of a frame that are not payload.
pub const FRAME_OVERHEAD: usize = PREFIX_SIZE + 1;

pub(crate) const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;

/// Type, channel and size.
const PREFIX_SIZE: usize = 7;
const FRAME_END: u8 = 0xCE;
/// The only class whose methods carry content.
pub(crate) const BASIC_CLASS: u16 = 60;

/// A frame whose payload is not decoded yet. The payload shares the read buffer's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Method { channel: u16, payload: Bytes },
    Header { channel: u16, payload: Bytes },
    Body { channel: u16, payload: Bytes },
    Heartbeat,
}

/// Removes the first frame from `buffer`, or returns `None` if it is incomplete. Never reserves
/// memory. After an error the stream is out of step and cannot be decoded further.
///
/// A `frame_max` of 0 means no limit. Like RabbitMQ, this accepts a *payload* of `frame_max` bytes,
/// because some clients do not count [`FRAME_OVERHEAD`].
pub fn decode_frame(buffer: &mut BytesMut, frame_max: usize) -> Result<Option<Frame>, Exception> {
    let Some(mut prefix) = buffer.get(..PREFIX_SIZE) else { return Ok(None) };
    let (kind, channel, size) = (prefix.get_u8(), prefix.get_u16(), prefix.get_u32() as usize);
    check_prefix(kind, channel, size, frame_max)?;
    let Some(&end) = buffer[PREFIX_SIZE..].get(size) else { return Ok(None) };
    if end != FRAME_END {
        let text = format!("type {kind}, {size} bytes: invalid frame end marker {end:#04x}");
        return Err(Exception::new(ReplyCode::FrameError, text));
    }
    buffer.advance(PREFIX_SIZE);
    let payload = buffer.split_to(size).freeze();
    buffer.advance(1);
    Ok(Some(match kind {
        METHOD => Frame::Method { channel, payload },
        HEADER => Frame::Header { channel, payload },
        BODY => Frame::Body { channel, payload },
        _ => Frame::Heartbeat,
    }))
}

/// The channel of the body frame that `buffer` begins with, which may be incomplete.
#[must_use]
pub fn body_channel(buffer: &[u8]) -> Option<u16> {
    let mut prefix = buffer.get(..PREFIX_SIZE)?;
    (prefix.get_u8() == BODY).then(|| prefix.get_u16())
}

/// Refuses a frame before its payload is buffered.
fn check_prefix(kind: u8, channel: u16, size: usize, frame_max: usize) -> Result<(), Exception> {
    use ReplyCode::{FrameError, UnexpectedFrame};
    let (code, text) = match kind {
        METHOD | HEADER | BODY if frame_max != 0 && size > frame_max => {
            let allowed = frame_max.saturating_sub(FRAME_OVERHEAD);
            (FrameError, format!("frame_too_large: {size} bytes, but frame_max allows {allowed}"))
        }
        HEADER | BODY if channel == 0 => (UnexpectedFrame, "content on channel 0".to_owned()),
        METHOD | HEADER | BODY => return Ok(()),
        HEARTBEAT if size != 0 => (FrameError, "a heartbeat must have no payload".to_owned()),
        HEARTBEAT if channel != 0 => {
            (UnexpectedFrame, format!("heartbeat on channel {channel} instead of channel 0"))
        }
        HEARTBEAT => return Ok(()),
        _ => (FrameError, format!("unknown frame type {kind}")),
    };
    Err(Exception::new(code, text))
}

/// The payload of a header frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentHeader {
    /// The size that the sender announces. Check it against a limit before reserving memory.
    pub body_size: u64,
    /// Flags and values, not yet checked. See [`crate::BasicProperties::decode`].
    pub properties: Bytes,
}

impl ContentHeader {
    pub fn decode(mut payload: Bytes) -> Result<Self, Exception> {
        let mut reader = Reader::new(&payload);
        let (class, _weight, body_size) = (reader.u16()?, reader.u16()?, reader.u64()?);
        if class != BASIC_CLASS {
            let text = format!(
                "expected content header for class {BASIC_CLASS}, got one for class {class} instead"
            );
            return Err(Exception::new(ReplyCode::UnexpectedFrame, text));
        }
        let consumed = payload.len() - reader.remaining();
        payload.advance(consumed);
        Ok(Self { body_size, properties: payload })
    }
}

pub fn encode_heartbeat(out: &mut BytesMut) {
    put_frame(out, HEARTBEAT, 0, |_| {});
}

/// Writes a header frame, and body frames of at most `frame_max` bytes each (0 means no limit).
///
/// `properties` writes the flags and values. AMQP cannot split a header, so that frame may exceed
/// `frame_max`, as it does with RabbitMQ.
pub fn encode_content(
    out: &mut BytesMut,
    channel: u16,
    frame_max: usize,
    body: &[u8],
    properties: impl FnOnce(&mut BytesMut),
) {
    put_frame(out, HEADER, channel, |out| {
        out.put_u16(BASIC_CLASS);
        out.put_u16(0);
        out.put_u64(body.len() as u64);
        properties(out);
    });
    let chunk_size = match frame_max {
        0 => u32::MAX as usize,
        _ => frame_max.saturating_sub(FRAME_OVERHEAD).max(1),
    };
    let chunks = body.chunks(chunk_size);
    out.reserve(body.len() + chunks.len() * FRAME_OVERHEAD);
    for chunk in chunks {
        put_frame(out, BODY, channel, |out| out.put_slice(chunk));
    }
}

pub(crate) fn put_frame(
    out: &mut BytesMut,
    kind: u8,
    channel: u16,
    payload: impl FnOnce(&mut BytesMut),
) {
    let [high, low] = channel.to_be_bytes();
    out.put_slice(&[kind, high, low]);
    put_sized(out, payload);
    out.put_u8(FRAME_END);
}
