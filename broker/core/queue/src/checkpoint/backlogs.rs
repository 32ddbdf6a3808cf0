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

pub(super) fn encode(backlogs: &Backlogs) -> BacklogsV11 {
    let (mut end, mut last) = (0, [0_u64; 3]);
    let runs = backlogs.runs().map(|(at, one)| {
        let BacklogRun { run, first, time_ms, why, lacking, is_stored } = one;
        let (gap, values) = (at.0 - end, [run.first.0, first.0, time_ms]);
        let deltas = std::array::from_fn(|n| values[n].wrapping_sub(last[n]).cast_signed());
        (end, last) = (at.0 + run.count(), values);
        RunV11 { gap, count: run.count(), deltas, why: encode_reason(why), lacking, is_stored }
    });
    let targets = backlogs.targets().map(|(id, positions)| (id.0.as_u128(), positions.to_parts()));
    BacklogsV11 { runs: runs.collect(), targets: targets.collect() }
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(BacklogsV11 { runs, targets }: BacklogsV11) -> Option<Backlogs> {
    let target =
        |(id, parts)| Some((QueueId(uuid::Uuid::from_u128(id)), OffsetSet::from_parts(parts)?));
    let targets: Vec<_> = targets.into_iter().map(target).collect::<Option<_>>()?;
    // The bitmaps bound the counts, so that a corrupt count allocates nothing.
    let mut left: u64 = targets.iter().map(|(_, positions)| positions.len()).sum();
    let plus = |from: u64, count| from.checked_add(count).filter(|end| *end <= POSITION_MAX);
    let (mut end, mut last) = (0, [0_u64; 3]);
    let run = |RunV11 { gap, count, deltas, why, lacking, is_stored }| {
        let at = plus(end, gap)?;
        (end, left) = (plus(at, count)?, left.checked_sub(count)?);
        last = std::array::from_fn(|n| last[n].wrapping_add_signed(deltas[n]));
        let [offset, first, time_ms] = last;
        let run = OffsetRange::new(Offset(offset), Offset(plus(offset, count)?));
        let (first, why) = (Seq(first), decode_reason(why)?);
        Some((Offset(at), BacklogRun { run, first, time_ms, why, lacking, is_stored }))
    };
    Backlogs::restore(runs.into_iter().map(run).collect::<Option<_>>()?, targets)
}
