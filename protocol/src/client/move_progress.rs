//! The progress of the controller's replica moves.

use crate::wire::wire_struct;

use std::time::Duration;

/// The replica moves since the controller last had none in progress. Other brokers report zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// Moves that have ended.
    pub done: u64,
    /// Moves in progress.
    pub running: u64,
    /// An estimate of the moves that have not started.
    pub waiting: u64,
    /// The time since the first move started, in milliseconds.
    pub elapsed_ms: u64,
}

impl MoveProgress {
    /// The progress after `elapsed`.
    #[must_use]
    pub fn new(done: u64, running: u64, waiting: u64, elapsed: Duration) -> MoveProgress {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        MoveProgress { done, running, waiting, elapsed_ms }
    }

    /// The time that the other moves need at the rate so far. `None` until one has ended.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        let left = self.running.saturating_add(self.waiting);
        self.elapsed_ms.saturating_mul(left).checked_div(self.done).map(Duration::from_millis)
    }
}

wire_struct!(MoveProgress { done, running, waiting, elapsed_ms });
