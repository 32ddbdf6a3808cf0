//! Encoding of peer frames. Kinds start at 64, so that a client on the wrong port is detected.

use bytes::{Bytes, BytesMut};

use super::{
    AppendRun, DelayComparison, Forward, ForwardResult, LogEvidence, NoPosition, PeerDelay,
    PeerFrame, PeerHello, Position, Purpose, StallReport, Subscription,
};
use crate::client::check_first_seq;
use crate::error::ErrorBody;
use crate::frame::{Frame, FrameError, Limits, decode_frame, encode_frame};
use crate::ids::{BrokerIncarnation, Member};
use crate::wire::{Reader, Wire, put_nil, wire_enum, wire_struct};

wire_struct!(BrokerIncarnation { broker, incarnation });
wire_struct!(Member { broker, store });
wire_struct!(PeerHello {
    version_min,
    version_max,
    cluster,
    life,
    store,
    purpose,
    ready,
    promise_ms
});
wire_struct!(PeerDelay { round_trip_us, sync_us });
wire_struct!(DelayComparison { yours, others });
wire_struct!(StallReport { own_disk, yours, others });
wire_struct!(Subscription { queue, epoch, member, last_epoch, log_end, number; rank, evidence });
wire_struct!(LogEvidence {
    content, committed, committed_messages, heard_committed, is_corrupt; heard_in
});
wire_struct!(AppendRun { queue, epoch, high_watermark, batches });
wire_struct!(Position { queue, member, seen, last_epoch, log_end; rank, evidence });
wire_struct!(NoPosition { queue, member, stopped });
wire_struct!(Forward {
    token,
    queue,
    producer,
    previous,
    chained,
    first,
    resent,
    exchange,
    routing_key,
    messages;
    unsure,
    waited_ms,
    age_ms,
    sender,
    ids,
} checked_by check_forward);

impl Frame for PeerFrame {
    fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| self.put(out));
    }

    fn decode(frame: Bytes, limits: &Limits) -> Result<PeerFrame, FrameError> {
        decode_frame(frame, limits, PeerFrame::take)
    }
}

fn check_forward(forward: &Forward) -> Result<(), FrameError> {
    check_first_seq(forward.first).map_err(|error| error.at("Forward.first"))
}

wire_enum!(Purpose "purpose" { Stream = 1, Snapshot = 2, Relay = 3 });

/// `Committed` is encoded as nil.
impl Wire for ForwardResult {
    fn put(&self, out: &mut BytesMut) {
        match self {
            ForwardResult::Committed => put_nil(out),
            ForwardResult::Failed(error) => error.put(out),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        if reader.nil() {
            return Ok(ForwardResult::Committed);
        }
        ErrorBody::take(reader).map(ForwardResult::Failed)
    }
}
