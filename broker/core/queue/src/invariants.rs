//! What holds for a queue after every record. Builds with debug assertions check it, so no check
//! may visit each message. `checkpoint/validate.rs` does that when a checkpoint is loaded.

use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::state::State;

impl State {
    pub fn assert_invariants(&self) {
        let unapplied = OffsetRange::new(self.applied, Offset(u64::MAX));
        assert_eq!(
            self.accounted_messages(),
            Some(self.enqueued),
            "every message is kept, or was removed for exactly one reason (G9)"
        );
        assert!(
            self.unsettled.next_run(unapplied, 1).is_none(),
            "only committed messages are in the queue"
        );
        assert!(
            self.scheduled.len() + self.released.len() <= self.unsettled.len(),
            "there are no more schedules than messages"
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
