//! Length-prefixed framing of a byte stream, for `tokio_util::codec::Framed`.

use std::marker::PhantomData;

use bytes::{Buf, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::frame::{Frame, FrameError, LENGTH_BYTES, Limits, check_length};

/// The minimum buffer growth step for an incomplete frame, in bytes.
const RESERVE_BYTES_MIN: usize = 4 * 1024;

/// Decodes frames of type `F` and encodes frames of any direction.
///
/// The length prefix alone does not determine allocation: the buffer at most doubles with each
/// read. A client that announces a huge frame and sends nothing more therefore uses almost no
/// memory.
#[derive(Debug)]
pub struct FrameCodec<F> {
    limits: Limits,
    growth_bytes_min: usize,
    received: PhantomData<fn() -> F>,
}

impl<F: Frame> FrameCodec<F> {
    /// Accepts frames within `limits`.
    #[must_use]
    pub fn new(limits: Limits) -> FrameCodec<F> {
        FrameCodec { limits, growth_bytes_min: 0, received: PhantomData }
    }

    /// Applies `limits` from the next frame on. Called when the handshake completes.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Makes a buffer that must grow gain at least `bytes`. A reader that reserves that much anyway
    /// then moves an incomplete frame once instead of twice.
    pub fn set_growth_min(&mut self, bytes: usize) {
        self.growth_bytes_min = bytes;
    }
}

/// An error that ends a frame stream.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// An incoming or outgoing frame is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

impl<F: Frame> Decoder for FrameCodec<F> {
    type Item = F;
    type Error = CodecError;

    fn decode(&mut self, arrived: &mut BytesMut) -> Result<Option<F>, CodecError> {
        let Some(length) = arrived.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        check_length(length, &self.limits)?;
        let missing = (LENGTH_BYTES + length).saturating_sub(arrived.len());
        if missing > 0 {
            let wanted = missing.min(arrived.len().max(RESERVE_BYTES_MIN));
            if arrived.capacity() - arrived.len() < wanted {
                arrived.reserve(wanted.max(self.growth_bytes_min));
            }
            return Ok(None);
        }
        arrived.advance(LENGTH_BYTES);
        let frame = arrived.split_to(length).freeze();
        Ok(Some(F::decode(frame, &self.limits)?))
    }
}

impl<F, G: Frame> Encoder<G> for FrameCodec<F> {
    type Error = CodecError;

    fn encode(&mut self, frame: G, out: &mut BytesMut) -> Result<(), CodecError> {
        frame.encode(out);
        Ok(())
    }
}
