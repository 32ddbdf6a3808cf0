//! Delayed acks, as in TCP. When messages pass through a queue one at a time, each ack would take a
//! replication round of its own. It waits for the next publish instead, and shares that one's frames
//! and syncs. The acks of clients that poll a backlog wait for each other in the same way. A delayed
//! ack is unconfirmed, so G3 is not at stake.

use std::time::{Duration, Instant};

/// The longest gap in a run of publishes or gets, and the wait after which the next tick appends an ack.
const RUN_GAP_MAX: Duration = Duration::from_millis(5);
/// The turns with publishes that make a run.
const RUN_TURNS_MIN: u32 = 32;
/// With more messages, the consumers are behind, and may be waiting for their acks' commits.
const QUEUE_LENGTH_MAX: u64 = 4;
/// A publisher may itself wait for the ack. So a delay without a publish doubles the run that is
/// needed, at most this often, until a delay succeeds again.
const DOUBLINGS_MAX: u32 = 8;
/// The polled acks that share a record. Their messages are delivered again if the client's broker
/// dies meanwhile, and they widen the delivery window.
const POLLED_ACKS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct AckDelay {
    published: u64,
    last_publish_at: Option<Instant>,
    run_turns: u32,
    doublings: u32,
    deadline: Option<Instant>,
    last_get_at: Option<Instant>,
    polled_deadline: Option<Instant>,
}

impl AckDelay {
    /// Starts the end of a turn, given the queue's count of published messages. Returns whether the
    /// turn has appended a publish.
    pub fn note_turn(&mut self, now: Instant, published: u64) -> bool {
        let has_published = std::mem::replace(&mut self.published, published) != published;
        let has_gap = self.last_publish_at.is_none_or(|at| now >= at + RUN_GAP_MAX);
        let was_delaying = self.deadline.take().is_some();
        self.polled_deadline = None;
        if has_gap {
            self.run_turns = 0;
        }
        if has_published {
            self.last_publish_at = Some(now);
            self.run_turns = self.run_turns.saturating_add(1);
        }
        if was_delaying && has_published {
            self.doublings = 0;
        } else if was_delaying && has_gap {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }
        has_published
    }

    /// Returns whether the acks wait beyond this turn.
    pub fn try_delay(&mut self, queue_length: u64) -> bool {
        if self.run_turns >= RUN_TURNS_MIN << self.doublings && queue_length <= QUEUE_LENGTH_MAX {
            self.deadline = self.last_publish_at.map(|at| at + RUN_GAP_MAX);
        }
        self.deadline.is_some()
    }

    pub fn note_get(&mut self, now: Instant) {
        self.last_get_at = Some(now);
    }

    /// Returns whether `acks` of polling clients wait beyond this turn.
    pub fn try_delay_polled(&mut self, now: Instant, acks: usize) -> bool {
        let run_ends_at = self.last_get_at.map(|at| at + RUN_GAP_MAX);
        self.polled_deadline = run_ends_at.filter(|at| now < *at && acks < POLLED_ACKS_MAX);
        self.polled_deadline.is_some()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.or(self.polled_deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish_run(delay: &mut AckDelay, now: Instant) {
        for _ in 0..RUN_TURNS_MIN {
            assert!(!delay.try_delay(1));
            assert!(delay.note_turn(now, delay.published + 1));
        }
    }

    #[test]
    fn a_delay_ends_at_its_deadline_and_the_next_needs_a_longer_run() {
        let mut delay = AckDelay::default();
        publish_run(&mut delay, Instant::now());
        assert!(!delay.try_delay(QUEUE_LENGTH_MAX + 1));
        assert!(delay.try_delay(1));
        let deadline = delay.deadline().unwrap();
        assert!(!delay.note_turn(deadline, delay.published));
        publish_run(&mut delay, deadline);
        publish_run(&mut delay, deadline);
        assert!(delay.try_delay(1));
    }
}
