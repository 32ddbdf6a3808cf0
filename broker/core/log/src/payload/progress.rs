//! The payload of a `TransferProgress` record. Entries fill it, in ascending order of their targets:
//!
//! ```text
//! | completes: u8 = 0 or 1 | entries: (target: u128 | next: u64 | is_deleted: u8 = 0 or 1) |
//! ```

use bellwether_protocol::ids::{QueueId, Seq};
use bytes::{Buf, BufMut, BytesMut};

use super::PayloadReader;
use crate::record::{Record, RecordError, TargetProgress};

const FIXED_BYTES: usize = 1;
const ENTRY_BYTES: usize = 25;

pub(super) fn length(targets: &[TargetProgress]) -> usize {
    FIXED_BYTES + targets.len() * ENTRY_BYTES
}

pub(super) fn encode(completes: bool, targets: &[TargetProgress], out: &mut BytesMut) {
    out.put_u8(completes.into());
    for TargetProgress { target, next, is_deleted } in targets {
        out.put_slice(target.0.as_bytes());
        out.put_u64(next.0);
        out.put_u8((*is_deleted).into());
    }
}

pub(super) fn decode(payload: &mut PayloadReader) -> Result<Record, RecordError> {
    payload.require(FIXED_BYTES)?;
    let (completes, mut targets) = (flag(payload)?, Vec::<TargetProgress>::new());
    while payload.rest.has_remaining() {
        payload.require(ENTRY_BYTES)?;
        let target = QueueId(uuid::Uuid::from_u128(payload.rest.get_u128()));
        if targets.last().is_some_and(|last| last.target >= target) {
            return Err(payload.error("transfer targets are out of order"));
        }
        let next = Seq(payload.rest.get_u64());
        targets.push(TargetProgress { target, next, is_deleted: flag(payload)? });
    }
    Ok(Record::TransferProgress { completes, targets })
}

fn flag(payload: &mut PayloadReader) -> Result<bool, RecordError> {
    match payload.rest.get_u8() {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(payload.error("unknown transfer flag")),
    }
}
