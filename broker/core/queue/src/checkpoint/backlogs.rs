//! The transfer backlogs in a checkpoint:
//!
//! ```text
//! | version: u8 = 11 | BacklogsV11 in postcard | a checkpoint of version 1 to 10 |
//! ```

use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX, QueueId, Seq};
use serde::{Deserialize, Serialize};

use super::{OffsetsV1, decode_reason, encode_reason};
use crate::offset_set::OffsetSet;
use crate::transfer_backlog::{BacklogRun, Backlogs};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct BacklogsV11 {
    runs: Vec<RunV11>,
    /// Each target with the positions that it lacks.
    targets: Vec<(u128, OffsetsV1)>,
}

#[derive(Serialize, Deserialize)]
struct RunV11 {
    /// The positions between the previous run and this one.
    gap: u64,
    count: u64,
    /// The first offset, first sequence number and time, each minus that of the previous run.
    deltas: [i64; 3],
    why: u8,
    lacking: u32,
    is_stored: bool,
}

/// The previous run, from which the next one is delta-encoded.
#[derive(Default)]
struct Previous {
    /// The position after its last message.
    end: u64,
    offset: u64,
    seq: u64,
    time_ms: u64,
}

pub(super) fn encode(backlogs: &Backlogs) -> BacklogsV11 {
    let mut stored = BacklogsV11::default();
    let mut previous = Previous::default();
    for (position, BacklogRun { run, first, time_ms, why, lacking, is_stored }) in backlogs.runs() {
        let gap = position.0 - previous.end;
        let count = run.count();
        let deltas = [
            run.first.0.wrapping_sub(previous.offset).cast_signed(),
            first.0.wrapping_sub(previous.seq).cast_signed(),
            time_ms.wrapping_sub(previous.time_ms).cast_signed(),
        ];
        let why = encode_reason(why);
        stored.runs.push(RunV11 { gap, count, deltas, why, lacking, is_stored });
        previous = Previous { end: position.0 + count, offset: run.first.0, seq: first.0, time_ms };
    }
    for (id, positions) in backlogs.targets() {
        stored.targets.push((id.0.as_u128(), positions.to_parts()));
    }
    stored
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(stored: BacklogsV11) -> Option<Backlogs> {
    let mut targets = Vec::with_capacity(stored.targets.len());
    for (id, parts) in stored.targets {
        targets.push((QueueId(uuid::Uuid::from_u128(id)), OffsetSet::from_parts(parts)?));
    }
    // The bitmaps bound the counts, so that a corrupt count allocates nothing.
    let mut positions_left: u64 = targets.iter().map(|(_, positions)| positions.len()).sum();
    let mut runs = Vec::with_capacity(stored.runs.len());
    let mut previous = Previous::default();
    for RunV11 { gap, count, deltas, why, lacking, is_stored } in stored.runs {
        positions_left = positions_left.checked_sub(count)?;
        let position = add_positions(previous.end, gap)?;
        let [offset_delta, seq_delta, time_delta] = deltas;
        let offset = previous.offset.wrapping_add_signed(offset_delta);
        let seq = previous.seq.wrapping_add_signed(seq_delta);
        let time_ms = previous.time_ms.wrapping_add_signed(time_delta);
        let run = OffsetRange::new(Offset(offset), Offset(add_positions(offset, count)?));
        let why = decode_reason(why)?;
        let decoded = BacklogRun { run, first: Seq(seq), time_ms, why, lacking, is_stored };
        runs.push((Offset(position), decoded));
        previous = Previous { end: add_positions(position, count)?, offset, seq, time_ms };
    }
    Backlogs::restore(runs, targets)
}

/// `from + count`, or `None` if the sum exceeds [`POSITION_MAX`].
fn add_positions(from: u64, count: u64) -> Option<u64> {
    from.checked_add(count).filter(|sum| *sum <= POSITION_MAX)
}
