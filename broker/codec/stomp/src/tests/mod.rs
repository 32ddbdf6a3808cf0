//! Tests of the crate's public interface.

mod codec;
mod headers;
mod subscriptions;

use bellwether_amqp::Exception;
use bytes::BytesMut;

use crate::{Decoder, Frame, Version};

const BODY_BYTES_MAX: usize = 100;

/// Decodes `bytes` as they arrive in reads of `step` bytes.
fn decode(version: Version, bytes: &[u8], step: usize) -> Result<Vec<Frame>, Exception> {
    let mut decoder = Decoder::new(version, BODY_BYTES_MAX);
    let mut input = BytesMut::new();
    let mut frames = Vec::new();
    for read in bytes.chunks(step) {
        input.extend_from_slice(read);
        while let Some(frame) = decoder.decode(&mut input)? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

/// The frame with this command and these header lines.
fn frame(head: &str) -> Frame {
    const READ_BYTES: usize = 7;
    let text = format!("{head}\n\n\0");
    decode(Version::V1_2, text.as_bytes(), READ_BYTES).unwrap().remove(0)
}
