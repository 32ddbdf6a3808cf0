//! Browsing (peek): lists unsettled messages without consuming them.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::Queue;
use crate::ranges::merged;

/// Maximum runs per browse call: 1,024. If every other message is settled, each run is a single
/// message, and each run carries its own exchange name and routing key.
pub const BROWSE_RUNS_MAX: usize = 1024;

/// Unsettled messages with consecutive offsets, the same redelivered flag and the same requeue
/// count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowsedRun {
    pub run: OffsetRange,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
    /// How many times they were requeued.
    pub returns: u32,
}

impl Queue {
    /// Lists the first `max` messages in `within` that are neither settled nor purged, including
    /// those held by consumers. Also returns the offset up to which the list is complete. Changes
    /// nothing.
    #[must_use]
    pub fn browse(&self, within: OffsetRange, max: u64) -> (Vec<BrowsedRun>, Offset) {
        let end = within.end.min(self.state.applied);
        let (mut shown, mut left, mut at) = (Vec::new(), max, within.first);
        while at < end && left > 0 && shown.len() < BROWSE_RUNS_MAX {
            let Some(mut run) = self.state.unsettled.next_run(OffsetRange::new(at, end), left)
            else {
                return (shown, end);
            };
            let (returns, same_until) = self.state.requeue_counts.at(run.first);
            run.end = run.end.min(same_until);
            let window = self.serving.as_ref().map(|serving| &serving.window);
            let maybe_delivered;
            (maybe_delivered, run.end) =
                window.map_or((true, run.end), |one| one.is_redelivered(run));
            (left, at) = (left - run.count(), run.end);
            shown.push(BrowsedRun { run, redelivered: maybe_delivered || returns > 0, returns });
        }
        (shown, at.max(within.first))
    }

    /// The first [`BROWSE_RUNS_MAX`] runs in `within` that consumers hold.
    #[must_use]
    pub fn unacked_in(&self, within: OffsetRange) -> Vec<OffsetRange> {
        let Some(serving) = &self.serving else { return Vec::new() };
        first_runs(serving.consumers().held_in(within))
    }

    /// The first [`BROWSE_RUNS_MAX`] runs in `within` that are scheduled or wait for a retry.
    #[must_use]
    pub fn delayed_in(&self, within: OffsetRange) -> Vec<OffsetRange> {
        let Some(serving) = &self.serving else { return Vec::new() };
        let retries = serving.waiting.delayed().messages().runs(within);
        first_runs(serving.schedule.unreleased().runs(within).chain(retries))
    }
}

fn first_runs(runs: impl Iterator<Item = OffsetRange>) -> Vec<OffsetRange> {
    let mut runs = merged(runs.collect());
    runs.truncate(BROWSE_RUNS_MAX);
    runs
}
