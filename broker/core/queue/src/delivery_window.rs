//! The delivery window, which lets a new leader mark every message that was delivered (guarantee
//! G5) without marking the whole backlog, and without a record per delivery.
//!
//! Call an unsettled message *fresh* until its first requeue is committed; after that its requeue
//! count marks it. Every batch header carries a window `W`.
//!
//! *Invariant:* a fresh message that was delivered is among the first `W` fresh messages of its
//! priority, for the `W` of the last committed batch and of every later one.
//!
//! With a backlog of a million messages and a `W` of 64, a new leader thus marks the first 64.
//!
//! A message's place only moves forward, so it is enough to check the invariant at dispatch and
//! when the window shrinks. The leader keeps the window at twice its demand, so dispatch waits for
//! a commit only if the demand more than doubles without a publish.
//!
//! A successor's log may end at any batch from the last committed one on, so dispatch obeys the
//! smallest window among those. That is the *limit*:
//!
//! | Step | Limit |
//! |---|---|
//! | A batch with `W` = 128 is committed | 128 |
//! | One with 64 is appended | 64, because a successor may have it |
//! | One with 256 is appended | 64, because a successor may lack it |
//! | That one is committed | 256 |
//!
//! Two kinds of message are delivered out of offset order, so the window does not cover them. A new
//! leader marks every scheduled message that was released, and in a grouped queue every message that
//! is not behind another of its group.
//!
//! Demand is the messages that consumers hold, plus those whose removal is not yet committed, plus
//! the ready messages that fit their unused prefetch, up to 8,192. The window is twice its peak
//! during the last one to two seconds of writes, rounded up to a multiple of 32.

mod takeover;

use bellwether_log::DeliveryWindow;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::OffsetSet;
use crate::state::State;

/// The window shrinks at most once in this time, to twice the peak demand since the last time.
const SHRINK_INTERVAL_MS: u64 = 1_000;

/// The leader's view of the delivery window. Sizes are in messages.
#[derive(Debug)]
pub(crate) struct Window {
    /// The window of the last appended batch.
    appended: u64,
    /// The smallest window of the last committed batch and all later ones. Dispatch obeys it.
    limit: u64,
    /// The offset of the last batch that shrank the window.
    shrunk_at: Offset,
    /// The highest demand since `reviewed_ms`.
    peak: u64,
    reviewed_ms: Option<u64>,
    /// Unsettled messages that an earlier leader may have delivered, or that were delivered and
    /// came back without a counted requeue.
    redelivered: OffsetSet,
    /// Unsettled messages that became ready again without a requeue, and so may lie ahead of
    /// delivered ones.
    overtaken: OffsetSet,
}

impl Window {
    pub fn new(state: &State, is_grouped: bool) -> Window {
        let size = state.window.messages();
        let (redelivered, overtaken) = takeover::delivered_and_overtaken(state, is_grouped);
        Window {
            appended: size,
            limit: size,
            shrunk_at: Offset(0),
            peak: 0,
            reviewed_ms: None,
            redelivered,
            overtaken,
        }
    }

    pub fn appended(&self) -> u64 {
        self.appended
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Handles the window of the committed batch that ends at `applied`.
    pub fn on_committed(&mut self, window: DeliveryWindow, applied: Offset) {
        // Windows only grow from the last shrink on, so this one is the smallest from here on.
        if applied > self.shrunk_at {
            self.limit = window.messages();
        }
    }

    pub fn redelivered(&self) -> &OffsetSet {
        &self.redelivered
    }

    /// Whether the first message of `run` is marked as redelivered, and the end of the
    /// messages for which the answer is the same.
    pub fn is_redelivered(&self, run: OffsetRange) -> (bool, Offset) {
        match self.redelivered.next_run(run, run.count()) {
            Some(marked) if marked.first == run.first => (true, marked.end),
            Some(marked) => (false, marked.first),
            None => (false, run.end),
        }
    }

    pub fn on_returned_without_requeue(&mut self, run: OffsetRange) {
        self.overtaken.insert(run);
    }

    /// Marks messages as redelivered without counting a requeue.
    pub fn mark(&mut self, run: OffsetRange) {
        self.redelivered.insert(run);
    }

    pub fn on_removed(&mut self, gone: &[OffsetRange]) {
        for set in [&mut self.redelivered, &mut self.overtaken] {
            if !set.is_empty() {
                for run in gone {
                    set.remove(*run);
                }
            }
        }
    }

    /// The window for the batch at `base`. `outstanding` counts the messages in flight or being
    /// removed.
    pub fn next(
        &mut self,
        base: Offset,
        demand: u64,
        outstanding: u64,
        now_ms: u64,
    ) -> DeliveryWindow {
        let since_review_ms = self.reviewed_ms.map_or(u64::MAX, |at| now_ms.saturating_sub(at));
        // A peak from before an idle period says nothing about the present.
        let was_idle = since_review_ms >= 2 * SHRINK_INTERVAL_MS;
        self.peak = if was_idle { demand } else { self.peak.max(demand) };
        let mut size = self.appended.max(2 * demand);
        if since_review_ms >= SHRINK_INTERVAL_MS {
            size = size.min(self.shrunk_size(outstanding));
            self.peak = demand;
            self.reviewed_ms = Some(now_ms);
        }
        self.append(base, size)
    }

    /// Twice the peak demand, unless the invariant needs more.
    fn shrunk_size(&self, outstanding: u64) -> u64 {
        // The window must reach the last delivered message. Dispatch goes in order, so each fresh
        // message up to there is still out, is marked, or has become ready again since.
        let needed = outstanding + self.redelivered.len() + self.overtaken.len();
        needed.max(2 * self.peak)
    }

    /// A smaller window limits dispatch at once, and a larger one only when it is committed.
    fn append(&mut self, base: Offset, size: u64) -> DeliveryWindow {
        let window = DeliveryWindow::covering(size);
        if window.messages() < self.appended {
            self.limit = self.limit.min(window.messages());
            self.shrunk_at = base;
        }
        self.appended = window.messages();
        window
    }
}
