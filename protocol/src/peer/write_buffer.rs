//! The frames of one vectored write to a peer. Large batches stay in their own buffers, so a
//! leader does not copy them once for each follower.

use std::io::IoSlice;

use bytes::{BufMut, Bytes, BytesMut};

use super::PeerFrame;
use crate::frame::{Frame, LENGTH_BYTES};
use crate::wire::{Wire, put_array, put_bin_header, put_uint};

/// The kind of [`PeerFrame::Append`].
const APPEND: u64 = 72;

/// Smaller batches are cheaper to copy than to write as a slice of their own.
const SHARED_BYTES_MIN: usize = 8 * 1024;

/// Encoded peer frames. The bytes equal those of [`Frame::encode`].
#[derive(Default)]
pub struct WriteBuffer {
    encoded: BytesMut,
    /// The shared batches, each with its place in `encoded`.
    shared: Vec<(usize, Bytes)>,
}

impl WriteBuffer {
    /// Adds a frame.
    pub fn push(&mut self, frame: &PeerFrame) {
        let PeerFrame::Append(runs) = frame else { return frame.encode(&mut self.encoded) };
        let out = &mut self.encoded;
        let start = out.len();
        let mut shared_bytes = 0;
        out.put_u32(0);
        put_array(out, 2);
        put_uint(out, APPEND);
        put_array(out, runs.len() as u32);
        for run in runs {
            if run.batches.len() < SHARED_BYTES_MIN {
                run.put(out);
                continue;
            }
            put_array(out, 4);
            run.queue.put(out);
            run.epoch.put(out);
            run.high_watermark.put(out);
            put_bin_header(out, run.batches.len());
            self.shared.push((out.len(), run.batches.clone()));
            shared_bytes += run.batches.len();
        }
        let length = (out.len() - start - LENGTH_BYTES + shared_bytes) as u32;
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    }

    /// The bytes to write, in order. No slice is empty.
    #[must_use]
    pub fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut from = 0;
        for (at, batches) in &self.shared {
            slices.push(IoSlice::new(&self.encoded[from..*at]));
            slices.push(IoSlice::new(batches));
            from = *at;
        }
        if from < self.encoded.len() {
            slices.push(IoSlice::new(&self.encoded[from..]));
        }
        slices
    }

    /// Removes all frames, and keeps the capacity.
    pub fn clear(&mut self) {
        self.encoded.clear();
        self.shared.clear();
    }
}

impl std::fmt::Debug for WriteBuffer {
    /// Never shows a body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteBuffer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Offset, QueueId};
    use crate::peer::AppendRun;

    fn append(sizes: &[usize]) -> PeerFrame {
        let run = |size: &usize| AppendRun {
            queue: QueueId(uuid::Uuid::from_u128(7)),
            epoch: Epoch(3),
            high_watermark: Offset(70_000),
            batches: vec![*size as u8; *size].into(),
        };
        PeerFrame::Append(sizes.iter().map(run).collect())
    }

    #[test]
    fn slices_hold_the_ordinary_encoding() {
        let mut buffer = WriteBuffer::default();
        let mut expected = BytesMut::new();
        for frame in [append(&[9_000, 5, 70_000, 9_001]), PeerFrame::Heartbeat, append(&[9_002])] {
            buffer.push(&frame);
            frame.encode(&mut expected);
            let written: Vec<u8> =
                buffer.slices().iter().flat_map(|slice| slice.to_vec()).collect();
            assert_eq!(written, expected.to_vec());
        }
        assert_eq!(buffer.slices().len(), 8, "four batches are shared");
        buffer.clear();
        assert!(buffer.slices().is_empty());
    }
}
