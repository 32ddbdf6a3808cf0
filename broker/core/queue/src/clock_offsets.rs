//! Clock offsets: the history of how a queue's log time relates to wall-clock time. A corrected
//! clock changes the offset and leaves the log time alone, so messages keep their ages and remaining
//! delays (guarantee G15). The history lets earlier messages keep their timestamps too.

use bellwether_log::ClockOffset;

/// The most changes that a queue remembers. Beyond that it forgets the smallest.
const CHANGES_MAX: usize = 32;

/// The changes of a log's offset, which begins as 0. *Invariant:* they are in log time order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockOffsets(Vec<ClockOffset>);

impl ClockOffsets {
    /// The offset in force.
    #[must_use]
    pub fn current(&self) -> ClockOffset {
        self.0.last().copied().unwrap_or_default()
    }

    /// Every offset that the log has had, oldest first.
    pub fn history(&self) -> impl Iterator<Item = ClockOffset> + '_ {
        std::iter::once(ClockOffset::default()).chain(self.0.iter().copied())
    }

    /// Applies a `Clock` record. It also takes the place of a provisional offset before it, so that
    /// the messages of that time get true timestamps.
    pub fn apply(&mut self, change: ClockOffset) {
        let replaced = self.0.pop_if(|last| last.is_provisional);
        let before = self.current();
        if change.is_provisional || change.offset_ms != before.offset_ms {
            let start_ms = replaced.map_or(change.from_ms, |provisional| provisional.from_ms);
            self.0.push(ClockOffset { from_ms: start_ms.max(before.from_ms), ..change });
        }
        if self.0.len() > CHANGES_MAX {
            self.forget_smallest_change();
        }
    }

    /// Forgets the change that moved the offset least, or the oldest of several. The offset in
    /// force is never forgotten.
    fn forget_smallest_change(&mut self) {
        let mut smallest_index = 0;
        let mut smallest_step_ms = u64::MAX;
        let mut previous = ClockOffset::default();
        for (index, change) in self.0[..CHANGES_MAX].iter().enumerate() {
            let step_ms = change.offset_ms.abs_diff(previous.offset_ms);
            if step_ms < smallest_step_ms {
                smallest_index = index;
                smallest_step_ms = step_ms;
            }
            previous = *change;
        }
        self.0.remove(smallest_index);
    }

    /// The Unix time that the clocks showed at a log time.
    #[must_use]
    pub fn timestamp_ms(&self, log_ms: u64) -> u64 {
        let change = self.0.iter().rfind(|change| change.from_ms <= log_ms);
        log_ms.saturating_add_signed(change.map_or(0, |change| change.offset_ms))
    }

    /// The log time at which the clocks showed `unix_ms`: the last one if they did so twice, and
    /// the time of the correction if they skipped it.
    #[must_use]
    pub fn log_time_ms(&self, unix_ms: u64) -> u64 {
        let period_ends = self.0.iter().map(|next| next.from_ms).chain([u64::MAX]);
        let mut shown_at: Option<u64> = None;
        let mut skipped_at: Option<u64> = None;
        for (period, end_ms) in self.history().zip(period_ends) {
            let log_ms = unix_ms.saturating_add_signed(period.offset_ms.saturating_neg());
            if log_ms < period.from_ms {
                continue;
            }
            if log_ms < end_ms {
                shown_at = shown_at.max(Some(log_ms));
            } else {
                skipped_at = skipped_at.max(Some(end_ms));
            }
        }
        shown_at.or(skipped_at).unwrap_or(unix_ms)
    }

    pub(crate) fn changes(&self) -> &[ClockOffset] {
        &self.0
    }

    /// The inverse of [`Self::changes`]. `None` if the input is invalid.
    pub(crate) fn from_changes(changes: Vec<ClockOffset>) -> Option<ClockOffsets> {
        let is_in_order = changes.is_sorted_by_key(|change| change.from_ms);
        if changes.len() > CHANGES_MAX || !is_in_order {
            return None;
        }
        Some(ClockOffsets(changes))
    }
}
