//! The order in which the application got its deliveries, which a cumulative ack follows. With
//! priorities, requeues and schedules, it differs from the order of their offsets.

use bellwether_protocol::ids::{Offset, OffsetRange};

use super::ranges::Ranges;

/// The order is pruned at this many runs, plus two for each held offset.
const SPARE_RUNS: u64 = 64;

/// Runs of consecutive offsets, the oldest first. They may include settled offsets. Of an offset
/// that was redelivered, the last occurrence counts.
#[derive(Debug, Default)]
pub(super) struct DeliveryOrder {
    runs: Vec<OffsetRange>,
}

impl DeliveryOrder {
    pub(super) fn push(&mut self, range: OffsetRange) {
        match self.runs.last_mut() {
            Some(last) if last.end == range.first => last.end = range.end,
            Some(_) | None => self.runs.push(range),
        }
    }

    pub(super) fn needs_pruning(&self, held_count: u64) -> bool {
        self.runs.len() as u64 > 2 * held_count + SPARE_RUNS
    }

    /// Keeps only the last occurrence of each `held` offset.
    pub(super) fn prune(&mut self, mut held: Ranges) {
        let mut kept = Vec::new();
        for run in self.runs.iter().rev() {
            let parts: Vec<_> = held.intersect(*run).collect();
            held.take_out(parts.iter().copied());
            kept.extend(parts.into_iter().rev());
        }
        kept.reverse();
        self.runs = kept;
    }

    /// The offsets that were delivered after `offset`.
    pub(super) fn after(&self, offset: Offset) -> Ranges {
        let mut later = Ranges::default();
        for run in self.runs.iter().rev() {
            if !(run.first..run.end).contains(&offset) {
                later.insert(*run);
                continue;
            }
            if offset.plus(1) < run.end {
                later.insert(OffsetRange::new(offset.plus(1), run.end));
            }
            break;
        }
        later
    }
}
