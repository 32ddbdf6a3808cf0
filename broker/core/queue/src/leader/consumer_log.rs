//! Builds the `Consumers` records of the consumer log.

use bellwether_log::{Attached, Consumers, DeliveryWindow, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::LeaderState;
use crate::Queue;
use crate::ranges::merged;

/// Maximum ranges in a sealing record: 10,000, as in a claim. The last one covers all the rest.
const DELIVERED_RANGES_MAX: usize = 10_000;

impl Queue {
    /// The consumers in the last committed record. `None`: the log does not say.
    #[must_use]
    pub fn logged_consumers(&self) -> Option<Attached> {
        self.state.consumers.as_ref().map(|record| record.attached)
    }

    /// Whether every possible successor will wait for consumers of this kind.
    #[must_use]
    pub fn has_logged_kind(&self, relayed: bool) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.consumer_log.names_kind(relayed))
    }

    /// The record that logs `attached`, if the log says otherwise. One record is in flight at a
    /// time, so that a burst of attaches shares the next.
    #[must_use]
    pub fn log_consumers(&self, attached: Attached) -> Option<Record> {
        let serving = self.serving.as_ref().filter(|all| !all.consumer_log.has_uncommitted())?;
        serving.consumers_record(attached, attached == Attached::default())
    }

    /// The record that seals the queue for a handover, unless the log already ends with it.
    #[must_use]
    pub fn seal(&self, attached: Attached) -> Option<Record> {
        self.serving.as_ref()?.consumers_record(attached, true)
    }

    /// Applies the window of the batch whose `record` was just passed to [`Queue::apply`], and what
    /// the window of an epoch start says about consumers.
    pub fn apply_header(&mut self, record: &Record, window: DeliveryWindow) {
        self.apply_window(window);
        let Record::EpochStart { .. } = record else { return };
        if window == DeliveryWindow::UNBOUNDED {
            // An unclean election may have lost the record that unsealed the queue.
            self.state.consumers = None;
        } else if window == DeliveryWindow::NEW_QUEUE && self.state.applied == Offset(1) {
            let delivered = Some(Vec::new());
            self.state.consumers = Some(Consumers { attached: Attached::default(), delivered });
        }
    }
}

impl LeaderState {
    fn consumers_record(&self, attached: Attached, sealed: bool) -> Option<Record> {
        (!self.consumer_log.ends_with(attached, sealed)).then(|| {
            let delivered = sealed.then(|| self.delivered_ranges());
            Record::Consumers(Consumers { attached, delivered })
        })
    }

    /// Ranges that cover every delivered message without a committed requeue.
    fn delivered_ranges(&self) -> Vec<OffsetRange> {
        let mut ranges = merged(
            self.window.redelivered().iter().chain(self.consumers().in_flight_ranges()).collect(),
        );
        if let Some(end) = ranges.last().map(|last| last.end) {
            ranges.truncate(DELIVERED_RANGES_MAX);
            ranges.last_mut().into_iter().for_each(|last| last.end = end);
        }
        ranges
    }
}
