//! Encoding of client and broker frames' payloads, and the checks that decoding makes.

use bytes::{Bytes, BytesMut};

use super::{
    BrokerFrame, ClientFrame, Deliver, DeliveredRun, Publish, Settle, Settlement, Welcome, Withheld,
};
use crate::error::ErrorBody;
use crate::frame::{Frame, FrameError, Limits, Problem, decode_frame, encode_frame};
use crate::ids::{OffsetRange, RequestId, Seq};
use crate::wire::Field::Plain;
use crate::wire::{Emit, Items, Reader, Wire, put_uint, wire_enum, wire_struct};

/// Maximum ranges in one settle. The client splits larger settles.
pub const SETTLE_RANGES_MAX: usize = 10_000;

/// Maximum messages in one claim: 1,048,576, the most that a queue can have unsettled.
pub const CLAIM_MESSAGES_MAX: u64 = 1 << 20;

wire_struct!(Publish { producer, first, resent, exchange, routing_key, messages; mandatory, route, waited_ms, expected_route, age_ms, is_retry } checked_by check_publish);
wire_struct!(Settle { consumer, number, epoch, settlement, ranges; to, take_backs, failure } checked_by check_settle);
wire_struct!(Deliver { consumer, epoch, runs });
wire_struct!(DeliveredRun {
    first,
    redelivered,
    returns,
    time_ms,
    exchange,
    routing_key,
    messages,
});

wire_struct!(Welcome {
    version, cluster, broker, heartbeat_ms, frame_bytes_max, message_bytes_max, brokers;
    proof, keyed, schedules, steps, allowances, further_options
});

impl Frame for ClientFrame {
    fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| self.put(out));
    }

    fn decode(frame: Bytes, limits: &Limits) -> Result<ClientFrame, FrameError> {
        decode_frame(frame, limits, ClientFrame::take)
    }
}

impl Frame for BrokerFrame {
    fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| self.put(out));
    }

    fn decode(frame: Bytes, limits: &Limits) -> Result<BrokerFrame, FrameError> {
        decode_frame(frame, limits, BrokerFrame::take)
    }
}

/// Decodes a request, keeping its id even if the body is invalid. An invalid name or a request from
/// a newer version then fails only that request, not the connection.
pub(super) fn take_request(items: &mut Items<'_>) -> Result<ClientFrame, FrameError> {
    let id: RequestId = items.next("Request.id")?;
    let mut value = items.next_with("Request.request", Reader::split_value)?;
    Ok(match value.finish::<super::Request>() {
        Ok(request) => ClientFrame::Request { id, request },
        Err(error) => ClientFrame::UnreadableRequest { id, error: error.into() },
    })
}

pub(super) fn put_unreadable_request(
    emit: Emit<'_>,
    [kind]: [u8; 1],
    id: &RequestId,
    _: &ErrorBody,
) {
    emit(kind, &[Plain(id), Plain(&Vec::<u8>::new())]);
}

fn check_publish(publish: &Publish) -> Result<(), FrameError> {
    check_first_seq(publish.first).map_err(|error| error.at("Publish.first"))
}

pub(crate) fn check_first_seq(first: Seq) -> Result<(), FrameError> {
    if first.0 == 0 {
        return Err(Problem::NoSuch { what: "sequence number (they start at 1)", value: 0 }.into());
    }
    Ok(())
}

fn check_settle(settle: &Settle) -> Result<(), FrameError> {
    check_ranges(&settle.ranges).map_err(|error| error.at("Settle.ranges"))
}

pub(super) fn check_ranges(ranges: &[OffsetRange]) -> Result<(), FrameError> {
    if ranges.is_empty() {
        return Err(Problem::None.into());
    }
    if ranges.len() > SETTLE_RANGES_MAX {
        let (value, max) = (ranges.len() as u64, SETTLE_RANGES_MAX as u64);
        return Err(Problem::Limit { what: "ranges", value, max }.into());
    }
    if ranges.array_windows().any(|[earlier, later]| later.first < earlier.end) {
        return Err(Problem::Order.into());
    }
    Ok(())
}

impl Wire for Withheld {
    fn put(&self, out: &mut BytesMut) {
        put_uint(
            out,
            match self {
                Withheld::Memory => 1,
                Withheld::Other(reason) => *reason,
            },
        );
    }

    /// Unknown reasons decode as `Other`.
    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        Ok(match u64::take(reader)? {
            1 => Withheld::Memory,
            reason => Withheld::Other(reason),
        })
    }
}

wire_enum!(Settlement "settlement" { Ack = 1, Reject = 2, Return = 3, Move = 4 });
