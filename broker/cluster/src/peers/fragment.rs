//! Fragmentation: splits oversized appends and forwards into several frames, and reassembles them.

use bellwether_log::{BATCH_BYTES_MAX, Batch};
use bellwether_protocol::frame::{FRAME_OVERHEAD_BYTES, Frame, FrameError, LENGTH_BYTES, Limits};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_protocol::peer::{AppendRun, CHUNK_BYTES_MAX, PeerFrame};
use bytes::{Bytes, BytesMut};

/// The largest message that brokers pass to each other. A topic log adds to a client's message its
/// names, and an MQTT topic of up to 64 KiB or the `BCC` keys from an AMQP frame of 128 KiB.
pub const PEER_MESSAGE_BYTES_MAX: usize = MESSAGE_BYTES_MAX + 132 * 1024;

/// The size limit of a reassembled forward, and of a frame that the relay reads.
pub(crate) const PEER_MESSAGE_LIMITS: Limits =
    Limits { frame_bytes_max: PEER_MESSAGE_BYTES_MAX + FRAME_OVERHEAD_BYTES };

/// The most bytes in a forward besides its messages: names of up to 255 bytes, and numbers.
const FORWARD_HEAD_BYTES_MAX: usize = 2 * 1024;

/// Splits `frame` into frames with at most [`CHUNK_BYTES_MAX`] bytes of payload each.
pub(super) fn split_frame(frame: PeerFrame) -> Vec<PeerFrame> {
    match frame {
        PeerFrame::Append(runs) => {
            if runs.iter().map(|run| run.batches.len()).sum::<usize>() <= CHUNK_BYTES_MAX {
                return vec![PeerFrame::Append(runs)];
            }
            let mut pieces = Vec::new();
            for run in runs {
                split_run(run, &mut pieces);
            }
            pieces
        }
        PeerFrame::Forward(forward)
            if forward.messages.len() + FORWARD_HEAD_BYTES_MAX > CHUNK_BYTES_MAX =>
        {
            let mut encoded =
                BytesMut::with_capacity(forward.messages.len() + FORWARD_HEAD_BYTES_MAX);
            PeerFrame::Forward(forward).encode(&mut encoded);
            let mut rest = encoded.freeze().slice(LENGTH_BYTES..);
            let mut pieces = Vec::new();
            while !rest.is_empty() {
                let bytes = rest.split_to(rest.len().min(CHUNK_BYTES_MAX));
                pieces.push(PeerFrame::ForwardPart { last: rest.is_empty(), bytes });
            }
            pieces
        }
        other => vec![other],
    }
}

/// Groups whole batches as far as they fit, and fragments a batch that is too large.
fn split_run(run: AppendRun, pieces: &mut Vec<PeerFrame>) {
    let AppendRun { queue, epoch, high_watermark, batches } = run;
    let mut rest = batches;
    while !rest.is_empty() {
        let mut end = 0;
        while let Some(length) = Batch::length(&rest[end..])
            && length > 0
            && end + length <= rest.len().min(CHUNK_BYTES_MAX)
        {
            end += length;
        }
        if end > 0 {
            let batches = rest.split_to(end);
            pieces.push(PeerFrame::Append(vec![AppendRun {
                queue,
                epoch,
                high_watermark,
                batches,
            }]));
            continue;
        }
        let length = Batch::length(&rest).unwrap_or(rest.len()).clamp(1, rest.len());
        let mut batch = rest.split_to(length);
        while !batch.is_empty() {
            let bytes = batch.split_to(batch.len().min(CHUNK_BYTES_MAX));
            let last = batch.is_empty();
            pieces.push(PeerFrame::AppendPart { queue, epoch, high_watermark, last, bytes });
        }
    }
}

/// Why fragments could not be reassembled.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReassemblyError {
    #[error("a fragment for queue {found} arrived in the middle of a batch for queue {expected}")]
    Mixed { expected: QueueId, found: QueueId },
    #[error("the fragments of one {what} exceed {bytes_max} bytes")]
    TooLong { what: &'static str, bytes_max: usize },
    #[error("the fragments of a forward cannot be decoded: {0}")]
    Forward(#[from] FrameError),
    #[error("the fragments of a forward decode to another frame type")]
    NotForward,
}

/// Buffers the fragments of at most one batch and one forward.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    batch: Option<(QueueId, Epoch, BytesMut)>,
    forward: BytesMut,
}

impl Reassembler {
    /// Adds a batch fragment. Returns the batch after its last fragment.
    pub fn append(
        &mut self,
        (queue, epoch): (QueueId, Epoch),
        high_watermark: Offset,
        last: bool,
        bytes: &Bytes,
    ) -> Result<Option<PeerFrame>, ReassemblyError> {
        // A buffer that grew would hold its bytes twice while it moves.
        let length = || Batch::length(bytes).unwrap_or(0).min(BATCH_BYTES_MAX);
        let (of_queue, of_epoch, batch) =
            self.batch.get_or_insert_with(|| (queue, epoch, BytesMut::with_capacity(length())));
        if (*of_queue, *of_epoch) != (queue, epoch) {
            return Err(ReassemblyError::Mixed { expected: *of_queue, found: queue });
        }
        if batch.len() + bytes.len() > BATCH_BYTES_MAX {
            return Err(ReassemblyError::TooLong { what: "batch", bytes_max: BATCH_BYTES_MAX });
        }
        batch.extend_from_slice(bytes);
        if !last {
            return Ok(None);
        }
        let batches = self.batch.take().map(|(_, _, batch)| batch.freeze()).unwrap_or_default();
        Ok(Some(PeerFrame::Append(vec![AppendRun { queue, epoch, high_watermark, batches }])))
    }

    /// Adds a forward fragment. Returns the forward after its last fragment.
    pub fn forward(
        &mut self,
        last: bool,
        bytes: &Bytes,
    ) -> Result<Option<PeerFrame>, ReassemblyError> {
        let bytes_max = PEER_MESSAGE_LIMITS.frame_bytes_max;
        if self.forward.len() + bytes.len() > bytes_max {
            return Err(ReassemblyError::TooLong { what: "forward", bytes_max });
        }
        self.forward.extend_from_slice(bytes);
        if !last {
            return Ok(None);
        }
        let whole = std::mem::take(&mut self.forward).freeze();
        match PeerFrame::decode(whole, &PEER_MESSAGE_LIMITS)? {
            forward @ PeerFrame::Forward(_) => Ok(Some(forward)),
            _ => Err(ReassemblyError::NotForward),
        }
    }
}
