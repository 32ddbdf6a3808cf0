//! Finds a log's last run of bookkeeping records (G22). Compaction copies batches to later
//! segments, so recovery meets them in any order, and some of them twice.

use bellwether_protocol::ids::OffsetRange;

/// The number of runs to remember. Forgetting one can only overstate the log's content, which never
/// hides a loss.
const RUNS_MAX: usize = 64;

/// The highest runs found so far. They ascend and do not touch.
#[derive(Default)]
pub struct BookkeepingRuns(Vec<OffsetRange>);

impl BookkeepingRuns {
    pub fn add(&mut self, batch: OffsetRange) {
        let from = self.0.partition_point(|run| run.end < batch.first);
        let to = self.0.partition_point(|run| run.first <= batch.end);
        let mut joined = batch;
        for run in self.0.drain(from..to) {
            joined = OffsetRange::new(joined.first.min(run.first), joined.end.max(run.end));
        }
        self.0.insert(from, joined);
        if self.0.len() > RUNS_MAX {
            self.0.remove(0);
        }
    }

    pub fn last(&self) -> Option<OffsetRange> {
        self.0.last().copied()
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn runs_join_in_any_order_but_never_across_a_gap() {
        let mut runs = BookkeepingRuns::default();
        for base in [503, 500, 502, 502, 501].into_iter().chain((0..500).step_by(2)) {
            runs.add(OffsetRange::new(Offset(base), Offset(base + 1)));
        }
        assert_eq!(runs.last(), Some(OffsetRange::new(Offset(500), Offset(504))));
        assert_eq!(runs.0.len(), RUNS_MAX);
    }
}
