//! Sizes the delivery window by the consumers' demand, and keeps dispatch within it. Read
//! `crate::delivery_window` first, which defines the window and its invariant.
//!
//! | Term | Meaning |
//! |---|---|
//! | *outstanding* | Messages that fill the window: held by consumers, or awaiting their removal |
//! | *demand* | The outstanding messages, and the ready ones that consumers have prefetch for |
//! | *purging* | Part of a purge or removal that is appended but not committed |
//! | *held back* | Scheduled for later, or behind another message of its group |
//! | *sealed* | The log lists exactly what was delivered, so nothing more may be delivered |
//!
//! The leader stamps a window on each record that it appends. Dispatch may use a wider window only
//! once that record is committed. If no record is due, `widen_window` supplies an empty one.

use bellwether_log::{DeliveryWindow, Record, SettleKind};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::{DISPATCH_MESSAGES_MAX, LeaderState};
use crate::Queue;
use crate::state::State;

/// The most unused prefetch that counts as demand, so that an unlimited prefetch widens the window
/// only as fast as messages really go out.
const CAPACITY_COUNTED_MAX: u64 = 2 * DISPATCH_MESSAGES_MAX;

impl Queue {
    /// The window to stamp on `record`, which the leader is about to append at `base`. `now_ms` is
    /// on a monotonic clock. A caller that never stamps gets an unbounded window.
    pub fn stamp_window(&mut self, base: Offset, record: &Record, now_ms: u64) -> DeliveryWindow {
        let Some(serving) = &mut self.serving else { return DeliveryWindow::UNCHANGED };
        let arriving = match record {
            Record::Enqueue(enqueue) if enqueue.steps.is_none() => enqueue.messages.count().into(),
            Record::Release { ranges } => ranges.iter().map(|range| range.count()).sum(),
            _ => 0,
        };
        let demand = serving.demand(&self.state, arriving);
        let outstanding = serving.outstanding();
        serving.window.next(base, demand, outstanding, now_ms)
    }

    /// See [`Queue::apply_header`].
    pub(crate) fn apply_window(&mut self, window: DeliveryWindow) {
        if window == DeliveryWindow::UNCHANGED {
            return;
        }
        self.state.window = window;
        if let Some(serving) = &mut self.serving {
            serving.window.on_committed(window, self.state.applied);
        }
    }

    /// Marks the held-back messages below the start of the last unclean election's epoch. That
    /// election may have lost the releases and acks that let them be delivered.
    pub fn mark_held_back(&mut self, below: Offset) {
        let Some(serving) = &mut self.serving else { return };
        for held_back in [&self.state.scheduled, self.state.index.groups.behind()] {
            held_back
                .runs(OffsetRange::new(Offset(0), below))
                .for_each(|run| serving.window.mark(run));
        }
    }

    /// A record without effect, if one must be appended to carry a wider window.
    #[must_use]
    pub fn widen_window(&self) -> Option<Record> {
        let serving = self.serving.as_ref()?;
        let is_narrow = serving.consumers().capacity() > 0
            && serving.ready(&self.state) > 0
            && serving.demand(&self.state, 0) > serving.window.appended();
        is_narrow.then(|| Record::Settle { kind: SettleKind::Ack, ranges: Vec::new() })
    }

    /// Whether ready messages wait for a wider window, or the end of a seal, to be committed.
    #[must_use]
    pub fn waits_for_window(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| {
            serving.window_room() == 0
                && serving.consumers().capacity() > 0
                && serving.ready(&self.state) > 0
        })
    }
}

impl LeaderState {
    /// How many more messages the window lets the leader dispatch: none while the queue is sealed.
    pub fn window_room(&self) -> u64 {
        if self.consumer_log.is_sealed() {
            return 0;
        }
        self.window.limit().saturating_sub(self.outstanding())
    }

    /// The unsettled messages that are neither ready nor delayed. Every fresh message ahead of the
    /// next one to dispatch, and of its priority, is among them.
    fn outstanding(&self) -> u64 {
        self.consumers().in_flight() + self.purging + self.expiry.due()
    }

    /// The window that would let the consumers have all they have capacity for.
    fn demand(&self, state: &State, arriving: u64) -> u64 {
        let supply = self.ready(state) + self.length.uncommitted() + arriving;
        self.outstanding() + supply.min(self.consumers().capacity()).min(CAPACITY_COUNTED_MAX)
    }
}
