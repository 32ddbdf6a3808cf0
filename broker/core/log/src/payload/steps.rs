//! The payload of a step record, which wraps that of a plain enqueue:
//!
//! ```text
//! | acked: ranges | runs: u32
//! | runs × (count: u32 | is_mandatory: u8 | exchange_length: u8 | routing_key_length: u8
//!           | targets: u32 | exchange | routing_key | targets × id: 16 bytes)
//! | payload |
//! ```

use bellwether_protocol::ids::QueueId;
use bytes::{Buf, BufMut, BytesMut};

use super::{
    PayloadReader, QUEUE_BYTES, RANGE_BYTES, RANGES_FIXED_BYTES, encode_ranges, ranges_length,
};
use crate::record::{Enqueue, RecordError, RecordKind};
use crate::steps::{StepAddress, StepRun, Steps};

const RUNS_FIXED_BYTES: usize = 4;
const RUN_FIXED_BYTES: usize = 11;

impl StepAddress {
    /// The bytes that a run with this address adds to its record.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let names = self.exchange.as_str().len() + self.routing_key.as_str().len();
        RUN_FIXED_BYTES + names + self.targets.len() * QUEUE_BYTES
    }
}

pub(super) fn length(steps: &Steps) -> usize {
    let runs: usize = steps.runs.iter().map(|run| run.address.encoded_len()).sum();
    ranges_length(&steps.acked) + RUNS_FIXED_BYTES + runs
}

pub(super) fn encode(steps: &Steps, out: &mut BytesMut) {
    encode_ranges(&steps.acked, out);
    out.put_u32(steps.runs.len() as u32);
    for StepRun { count, address } in &steps.runs {
        let StepAddress { exchange, routing_key, targets, is_mandatory } = address;
        out.put_u32(*count);
        out.put_u8((*is_mandatory).into());
        // The casts are lossless: see the assertion on `NAME_BYTES_MAX`.
        out.put_u8(exchange.as_str().len() as u8);
        out.put_u8(routing_key.as_str().len() as u8);
        out.put_u32(targets.len() as u32);
        out.put_slice(exchange.as_str().as_bytes());
        out.put_slice(routing_key.as_str().as_bytes());
        for target in targets {
            out.put_slice(target.0.as_bytes());
        }
    }
}

pub(super) fn decode(payload: &mut PayloadReader, count: u32) -> Result<Enqueue, RecordError> {
    payload.require(RANGES_FIXED_BYTES)?;
    let ranges = payload.rest.clone().get_u32() as usize;
    let length = ranges.saturating_mul(RANGE_BYTES).saturating_add(RANGES_FIXED_BYTES);
    payload.require(length)?;
    let acked =
        PayloadReader { kind: payload.kind, rest: payload.rest.split_to(length) }.ranges()?;
    payload.require(RUNS_FIXED_BYTES)?;
    let number = payload.rest.get_u32();
    let mut runs = Vec::with_capacity(payload.bounded_capacity(number, RUN_FIXED_BYTES));
    for _ in 0..number {
        runs.push(take_run(payload)?);
    }
    if runs.iter().map(|run| u64::from(run.count)).sum::<u64>() != u64::from(count) {
        return Err(payload.error("addresses do not match the message count"));
    }
    let enqueue = payload.enqueue(RecordKind::Enqueue, count)?;
    Ok(Enqueue { steps: Some(Box::new(Steps { acked, runs })), ..enqueue })
}

fn take_run(payload: &mut PayloadReader) -> Result<StepRun, RecordError> {
    payload.require(RUN_FIXED_BYTES)?;
    let count = payload.rest.get_u32();
    let flag = payload.rest.get_u8();
    let [exchange, routing_key] = [payload.rest.get_u8(), payload.rest.get_u8()];
    let targets = payload.rest.get_u32();
    if count == 0 || flag > 1 {
        return Err(payload.error("an address has no messages, or an unknown flag"));
    }
    let exchange = payload.name(exchange, "invalid exchange name")?;
    let routing_key = payload.name(routing_key, "invalid routing key")?;
    payload.require((targets as usize).saturating_mul(QUEUE_BYTES))?;
    let targets = (0..targets).map(|_| QueueId(uuid::Uuid::from_u128(payload.rest.get_u128())));
    let address =
        StepAddress { exchange, routing_key, targets: targets.collect(), is_mandatory: flag == 1 };
    Ok(StepRun { count, address })
}
