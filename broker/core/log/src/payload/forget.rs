//! The payload of a `ForgetProducers` record:
//!
//! ```text
//! | idle_before_ms: u64 | evictions: u32 | others_ended: u8 = 0 or 1
//! | number: u32 | number × (process: u64 | floor: u64) |
//! ```

use bellwether_protocol::ids::Seq;
use bytes::{Buf, BufMut, BytesMut};

use super::PayloadReader;
use crate::record::{ForgetProducers, RecordError};

const FIXED_BYTES: usize = 17;
const FLOOR_BYTES: usize = 16;

pub(super) fn length(which: &ForgetProducers) -> usize {
    FIXED_BYTES + which.floors.len() * FLOOR_BYTES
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
    Ok(ForgetProducers { floors: floors.collect(), others_ended, evictions, idle_before_ms })
}
