//! Pending disk reads: tells how long the reads of all shards have made no progress (G18).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// One read that takes this long counts as blocked even while others complete, as at a bad sector.
/// A shorter wait may be only the queue of a busy disk.
const SINGLE_READ_MAX: Duration = Duration::from_secs(5);

/// The reads that have been started and have not returned. The read budget limits their number.
#[derive(Debug, Default)]
pub struct PendingReads(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    /// The start of each pending read, oldest first.
    started: BTreeMap<u64, Instant>,
    last_completed: Option<Instant>,
}

impl PendingReads {
    /// How long reads have been pending without progress. Zero if none is pending.
    #[must_use]
    pub fn blocked_for(&self, now: Instant) -> Duration {
        let state = self.state();
        let Some((_, oldest)) = state.started.first_key_value() else { return Duration::ZERO };
        let oldest_wait = now.saturating_duration_since(*oldest);
        match state.last_completed {
            Some(completed) if oldest_wait < SINGLE_READ_MAX => {
                oldest_wait.min(now.saturating_duration_since(completed))
            }
            Some(_) | None => oldest_wait,
        }
    }

    /// Records the start of a read, and returns the number for [`PendingReads::complete`].
    pub(super) fn start(&self, now: Instant) -> u64 {
        let mut state = self.state();
        let number = state.next_number;
        state.next_number += 1;
        state.started.insert(number, now);
        number
    }

    pub(super) fn complete(&self, number: u64, now: Instant) {
        let mut state = self.state();
        state.started.remove(&number);
        state.last_completed = Some(now);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn reads_are_blocked_since_the_last_completion_until_one_has_waited_very_long() {
        let reads = PendingReads::default();
        let began = Instant::now();
        assert_eq!(reads.blocked_for(began), Duration::ZERO);

        let hung = reads.start(began);
        assert_eq!(reads.blocked_for(began + SECOND), SECOND);

        let quick = reads.start(began + SECOND);
        reads.complete(quick, began + 2 * SECOND);
        assert_eq!(reads.blocked_for(began + 3 * SECOND), SECOND);
        assert_eq!(reads.blocked_for(began + SINGLE_READ_MAX), SINGLE_READ_MAX);

        reads.complete(hung, began + 6 * SECOND);
        assert_eq!(reads.blocked_for(began + 9 * SECOND), Duration::ZERO);
    }
}
