//! The payload of a `Backup` record:
//!
//! ```text
//! | step: u8 = 1 pause, 2 resume or 3 skip | holder or offset: u64 |
//! | step: u8 = 4 import | restore: u64 | first_seq: u64 | states fill the rest |
//!
//! unsettled:   | 0: u8 | 0: u8 | retry_ms or 0: u64 | returns: u32 |
//! redelivered: | 0: u8 | 1: u8 | 0: u64 | 0: u32 |
//! leaving:     | why: u8 | is_stored: u8 | time_ms: u64 | number: u32 | number × target: u128 |
//! ```

use std::collections::VecDeque;

use bellwether_protocol::ids::{Offset, POSITION_MAX, QueueId, Seq};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{PayloadReader, QUEUE_BYTES};
use crate::backup::{BackupRecord, Import, MessageState};
use crate::record::{RecordError, RecordKind, RemovalReason};

const FIXED_BYTES: usize = 9;
const IMPORT_FIXED_BYTES: usize = 8;
const STATE_FIXED_BYTES: usize = 14;

impl BackupRecord {
    /// The payload. A checkpoint holds an unfinished import in this form.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let (step, value) = match self {
            BackupRecord::Pause(holder) => (1, *holder),
            BackupRecord::Resume(holder) => (2, *holder),
            BackupRecord::SkipTo(offset) => (3, offset.0),
            BackupRecord::Import(import) => (4, import.restore),
        };
        let mut out = BytesMut::new();
        out.put_u8(step);
        out.put_u64(value);
        if let BackupRecord::Import(import) = self {
            out.put_u64(import.first_seq.0);
            import.states.iter().for_each(|state| encode_state(state, &mut out));
        }
        out.freeze()
    }

    /// The inverse of [`BackupRecord::to_bytes`].
    ///
    /// # Errors
    /// The payload is malformed.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<BackupRecord, RecordError> {
        decode(&mut PayloadReader { kind: RecordKind::Backup, rest: bytes.into() })
    }
}

fn encode_state(state: &MessageState, out: &mut BytesMut) {
    match state {
        MessageState::Unsettled { returns, retry_ms } => {
            out.put_slice(&[0, 0]);
            out.put_u64(retry_ms.unwrap_or(0));
            out.put_u32(*returns);
        }
        MessageState::Redelivered => {
            out.put_slice(&[0, 1]);
            out.put_u64(0);
            out.put_u32(0);
        }
        MessageState::Leaving { why, targets, time_ms, is_stored } => {
            out.put_slice(&[*why as u8, (*is_stored).into()]);
            out.put_u64(*time_ms);
            out.put_u32(targets.len() as u32);
            targets.iter().for_each(|target| out.put_slice(target.0.as_bytes()));
        }
    }
}

pub(super) fn decode(payload: &mut PayloadReader) -> Result<BackupRecord, RecordError> {
    payload.require(FIXED_BYTES)?;
    Ok(match (payload.rest.get_u8(), payload.rest.get_u64()) {
        (1, holder) => BackupRecord::Pause(holder),
        (2, holder) => BackupRecord::Resume(holder),
        (3, offset @ ..=POSITION_MAX) => BackupRecord::SkipTo(Offset(offset)),
        (4, restore) => {
            payload.require(IMPORT_FIXED_BYTES)?;
            let (first_seq, mut states) = (Seq(payload.rest.get_u64()), VecDeque::new());
            while payload.rest.has_remaining() {
                states.push_back(decode_state(payload)?);
            }
            BackupRecord::Import(Import { restore, first_seq, states })
        }
        _ => return Err(payload.error("invalid backup step")),
    })
}

fn decode_state(payload: &mut PayloadReader) -> Result<MessageState, RecordError> {
    use RemovalReason::{Dropped, Expired, Moved, Rejected, Undeliverable};
    payload.require(STATE_FIXED_BYTES)?;
    let (why, is_stored) = (payload.rest.get_u8(), payload.rest.get_u8());
    let (time_ms, number) = (payload.rest.get_u64(), payload.rest.get_u32());
    if (why, is_stored) == (0, 0) {
        let retry_ms = (time_ms > 0).then_some(time_ms);
        return Ok(MessageState::Unsettled { returns: number, retry_ms });
    }
    if (why, is_stored, time_ms, number) == (0, 1, 0, 0) {
        return Ok(MessageState::Redelivered);
    }
    let why =
        [Expired, Undeliverable, Dropped, Rejected, Moved].into_iter().find(|it| *it as u8 == why);
    let why = why.filter(|_| is_stored <= 1).ok_or(payload.error("invalid message state"))?;
    payload.require((number as usize).saturating_mul(QUEUE_BYTES))?;
    let targets = (0..number).map(|_| QueueId(uuid::Uuid::from_u128(payload.rest.get_u128())));
    Ok(MessageState::Leaving {
        why,
        targets: targets.collect(),
        time_ms,
        is_stored: is_stored == 1,
    })
}
