//! What holds for a queue after every record. Builds with debug assertions check it, so no check
//! may visit each message. `checkpoint/validate.rs` does that when a checkpoint is loaded.

use crate::state::State;

impl State {
    pub fn assert_invariants(&self) {
        assert_eq!(
            self.accounted_messages(),
            Some(self.enqueued),
            "every message is kept, or was removed for exactly one reason (G9)"
        );
        assert!(self.enqueued <= self.applied.0, "every message has an offset of its own");
        assert!(
            self.unsettled.first() < Some(self.applied),
            "only committed messages are in the queue"
        );
        assert!(
            self.scheduled.len() + self.released.len() <= self.unsettled.len(),
            "a removed message keeps no schedule"
        );
    }

    /// The number of messages that the queue keeps or has removed (guarantee G9). `None` on overflow.
    pub fn accounted_messages(&self) -> Option<u64> {
        let counts = [
            self.settled,
            self.purged,
            self.expired,
            self.undeliverable,
            self.dropped,
            self.dead_lettered,
            self.dead_letters.count(),
            self.unsettled.len(),
        ];
        counts.into_iter().try_fold(0, u64::checked_add)
    }
}
