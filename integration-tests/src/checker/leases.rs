//! Checks that a deposed leader stops delivering within its lease (G3).
//!
//! G3 bounds the moment at which the broker writes a delivery, and a client sees only when it
//! arrives. A raw consumer closes that gap with replies: if a delivery follows the reply to a
//! request on its connection, the broker wrote it after the consumer had sent that request. No
//! delay of the network or of the consumer can make that bound too late.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Attachment, Checker, QueueIndex, Violation};

/// The longest lease that G3 allows.
const LEASE_MAX: Duration = Duration::from_millis(500);

/// When each epoch of one queue was first seen by any client.
#[derive(Default)]
pub(super) struct EpochsSeen(BTreeMap<u64, Duration>);

impl EpochsSeen {
    /// The time by which the leader of `epoch` had been deposed, if it has.
    fn deposed_by(&self, epoch: u64) -> Option<Duration> {
        self.0.range(epoch + 1..).map(|(_, seen)| *seen).min()
    }
}

impl Checker {
    /// Records that a client has heard from the leader of `epoch`.
    pub fn saw_epoch(&mut self, queue: QueueIndex, epoch: u64, at: Duration) {
        self.queues[queue.0].epochs_seen.0.entry(epoch).or_insert(at);
    }

    /// Checks a delivery that the leader of `epoch` wrote later than `written_after`.
    pub fn delivery_written(&mut self, to: Attachment, epoch: u64, written_after: Duration) {
        let Some(deposed) = self.queues[to.queue().0].epochs_seen.deposed_by(epoch) else { return };
        let late_by = written_after.saturating_sub(deposed);
        if late_by > LEASE_MAX {
            let what = format!(
                "the leader of epoch {epoch} wrote a delivery to {to} at least {late_by:.1?} after \
                 it was deposed"
            );
            self.broken(Violation::StaleDelivery { queue: self.name(to.queue()), what });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Consumers, Terms};

    const OLD_EPOCH: u64 = 1;
    const DEPOSED_AT: Duration = Duration::from_secs(10);

    fn violations(written_after: Duration) -> u64 {
        let mut checker = Checker::new(Duration::from_secs(2));
        let queue = checker.queue("orders", Consumers::One);
        let to = checker.attached(queue, OLD_EPOCH, Terms::Pushed { prefetch: 1 });
        checker.saw_epoch(queue, OLD_EPOCH, Duration::ZERO);
        checker.saw_epoch(queue, OLD_EPOCH + 1, DEPOSED_AT);
        checker.delivery_written(to, OLD_EPOCH, written_after);
        checker.violations()
    }

    #[test]
    fn deposed_leader_may_write_deliveries_only_within_its_lease() {
        assert_eq!(violations(DEPOSED_AT + LEASE_MAX), 0);
        assert_eq!(violations(DEPOSED_AT + LEASE_MAX + Duration::from_millis(1)), 1);
    }
}
