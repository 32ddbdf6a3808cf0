//! Handover load: the work that one broker's verdict causes on the others.
//!
//! When a verdict begins or ends, thousands of queues change their leader and their ISR. The broker
//! that takes them over then answers later than the one that was relieved of them. Judging it slow
//! would send the same work to the next broker, without end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::stall_history::STALL_WINDOW;

/// The broker is loaded while its queues' states change this often within [`LOAD_WINDOW`]. Fewer
/// changes delay nothing for as long as a verdict needs.
const CHANGES_MIN: u64 = 200;
const LOAD_WINDOW: Duration = Duration::from_secs(5);

/// How long after a verdict has begun or ended the changes are put down to it.
const AFTERMATH: Duration = Duration::from_mins(2);

/// Tells whether handovers explain this broker's delays and stalls.
#[derive(Debug, Default)]
pub(super) struct HandoverLoad {
    /// Whether this broker, and whether another one, was slow at the last poll.
    verdicts: (bool, bool),
    verdicts_changed_at: Option<Instant>,
    /// The count of state changes at the last poll before [`LOAD_WINDOW`], and at each one since.
    counts: VecDeque<(Instant, u64)>,
    /// The stalls that peers had counted under the load, and when. They go on reporting those.
    excused_stalls: Option<(Instant, u32)>,
}

impl HandoverLoad {
    /// Records a poll, and returns whether handovers load this broker.
    pub fn poll(&mut self, now: Instant, verdicts: (bool, bool), state_changes: u64) -> bool {
        if std::mem::replace(&mut self.verdicts, verdicts) != verdicts {
            self.verdicts_changed_at = Some(now);
        }
        self.counts.push_back((now, state_changes));
        while self.counts.get(1).is_some_and(|(at, _)| now >= *at + LOAD_WINDOW) {
            self.counts.pop_front();
        }
        self.excused_stalls.take_if(|(at, _)| now >= *at + STALL_WINDOW);
        let (_, earlier) = self.counts[0];
        let follows_verdict = self.verdicts_changed_at.is_some_and(|at| now < at + AFTERMATH);
        follows_verdict && state_changes.saturating_sub(earlier) >= CHANGES_MIN
    }

    pub fn excuse_stalls(&mut self, now: Instant, stalls: u32) {
        self.excused_stalls = Some((now, stalls.max(self.excused_stalls())));
    }

    pub fn excused_stalls(&self) -> u32 {
        self.excused_stalls.map_or(0, |(_, stalls)| stalls)
    }
}
