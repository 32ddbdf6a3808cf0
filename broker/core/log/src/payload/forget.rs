//! The payload of a `ForgetProducers` record:
//!
//! ```text
//! | idle_before_ms: u64 | evictions: u32 | others_ended: u8 = 0 or 1
//! | number: u32 | number × (process: u64 | floor: u64) |
//! ```
//!
//! The kind `ForgetSources` continues with:
//!
//! ```text
//! | number: u32, at least 1 | number × offset: u64 |
//! ```

use bellwether_protocol::ids::{Offset, Seq};
use bytes::{Buf, BufMut, BytesMut};

use super::PayloadReader;
use crate::record::{ForgetProducers, RecordError};

const FIXED_BYTES: usize = 17;
const FLOOR_BYTES: usize = 16;
const NUMBER_BYTES: usize = 4;
const SOURCE_BYTES: usize = 8;

pub(super) fn length(which: &ForgetProducers) -> usize {
    let sources = match which.sources.len() {
        0 => 0,
        number => NUMBER_BYTES + number * SOURCE_BYTES,
    };
    FIXED_BYTES + which.floors.len() * FLOOR_BYTES + sources
}

pub(super) fn encode(which: &ForgetProducers, out: &mut BytesMut) {
    out.put_u64(which.idle_before_ms);
    out.put_u32(which.evictions);
    out.put_u8(which.others_ended.into());
    out.put_u32(which.floors.len() as u32);
    for (process, floor) in &which.floors {
        out.put_u64(*process);
        out.put_u64(floor.0);
    }
    if !which.sources.is_empty() {
        out.put_u32(which.sources.len() as u32);
        for source in &which.sources {
            out.put_u64(source.0);
        }
    }
}

pub(super) fn decode(payload: &mut PayloadReader) -> Result<ForgetProducers, RecordError> {
    payload.require(FIXED_BYTES)?;
    let idle_before_ms = payload.rest.get_u64();
    let evictions = payload.rest.get_u32();
    let others_ended = match payload.rest.get_u8() {
        0 => false,
        1 => true,
        _ => return Err(payload.error("unknown flag for ended processes")),
    };
    let number = payload.rest.get_u32() as usize;
    payload.require(number.saturating_mul(FLOOR_BYTES))?;
    let floors = (0..number).map(|_| (payload.rest.get_u64(), Seq(payload.rest.get_u64())));
    Ok(ForgetProducers {
        floors: floors.collect(),
        others_ended,
        evictions,
        idle_before_ms,
        sources: Vec::new(),
    })
}

pub(super) fn decode_with_sources(
    payload: &mut PayloadReader,
) -> Result<ForgetProducers, RecordError> {
    let which = decode(payload)?;
    payload.require(NUMBER_BYTES)?;
    let number = payload.rest.get_u32() as usize;
    if number == 0 {
        return Err(payload.error("no source queues"));
    }
    payload.require(number.saturating_mul(SOURCE_BYTES))?;
    let sources = (0..number).map(|_| Offset(payload.rest.get_u64())).collect();
    Ok(ForgetProducers { sources, ..which })
}
