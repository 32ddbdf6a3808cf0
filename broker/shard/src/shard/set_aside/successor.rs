//! The rule that decides which records of a log are set aside. An epoch has one leader, so an epoch
//! and an offset identify a record (guarantee G2).

use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};

/// The log that a truncation, a snapshot or a salvage puts in the place of a replica's own.
#[derive(Clone, Debug, Default)]
pub struct Successor {
    pub epochs: EpochHistory,
    pub end: Offset,
    /// The offsets at which a salvage has dropped records.
    pub gaps: Vec<OffsetRange>,
    /// Any record of an earlier epoch may have been confirmed.
    pub lossy_epoch: Epoch,
    /// So may any record below this offset. The rest is the tail of an ordinary failover.
    pub committed: Offset,
}

impl Successor {
    /// Those of these records that it lacks and that may have been confirmed. The ranges may overlap.
    pub fn lacks(
        &self,
        epoch: Epoch,
        offsets: OffsetRange,
    ) -> impl Iterator<Item = OffsetRange> + '_ {
        let mut confirmed_end = offsets.end;
        if epoch >= self.lossy_epoch {
            confirmed_end = confirmed_end.min(self.committed);
        }
        let held_end = match self.epochs.end_of(epoch, self.end) {
            Some((shared, end)) if shared == epoch => end,
            Some(_) | None => Offset(0),
        };
        let beyond = OffsetRange::new(held_end, Offset(u64::MAX));
        self.gaps.iter().copied().chain([beyond]).filter_map(move |missing| {
            let first = missing.first.max(offsets.first);
            let end = missing.end.min(confirmed_end);
            (first < end).then(|| OffsetRange::new(first, end))
        })
    }

    /// Whether it lacks any such record of a log with these `epochs` that ends at `end`.
    pub fn lacks_any_of(&self, epochs: &EpochHistory, end: Offset) -> bool {
        let starts = epochs.starts();
        let ends = starts.iter().skip(1).map(|(_, start)| *start).chain([end]);
        starts.iter().zip(ends).any(|((epoch, first), end)| {
            self.lacks(*epoch, OffsetRange::new(*first, end)).next().is_some()
        })
    }
}
