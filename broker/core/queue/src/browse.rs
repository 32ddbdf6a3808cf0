//! Browsing (peek): lists unsettled messages without consuming them.

use bellwether_protocol::client::MessageStates;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::Queue;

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

    /// The messages in `within` that wait for a time or for their group, with retry times in log
    /// time. Each list ends after one entry more than [`BROWSE_RUNS_MAX`].
    #[must_use]
    pub fn waiting_states(&self, within: OffsetRange) -> MessageStates {
        let mut states = MessageStates::default();
        let Some(serving) = &self.serving else { return states };
        let limit = BROWSE_RUNS_MAX + 1;
        states.scheduled = serving.schedule.unreleased().runs(within).take(limit).collect();
        let delays = &self.state.delays;
        let retries = serving.waiting.delayed().messages().runs(within);
        let timed = retries.flat_map(|run| delays.parts(run));
        let timed = timed.filter_map(|part| Some((part, delays.at(part.first).0?)));
        states.retries = timed.take(limit).collect();
        let blocked = serving.waiting.blocked_in(within);
        for offset in blocked.flat_map(|run| run.first.0..run.end.0).map(Offset) {
            let head = self.state.index.groups.summary_of(offset).map(|group| group.head);
            let is_full = states.blocked.len() == limit;
            match states.blocked.last_mut() {
                Some((run, same)) if run.end == offset && *same == head => run.end = offset.plus(1),
                _ if is_full => break,
                _ => states.blocked.push((OffsetRange::new(offset, offset.plus(1)), head)),
            }
        }
        states
    }
}
