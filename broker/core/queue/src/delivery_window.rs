//! The delivery window, which lets a new leader mark every message that was delivered (guarantee
//! G5) without marking the whole backlog, and without a record per delivery.
//!
//! Call an unsettled message *fresh* until its first requeue is committed; after that its requeue
//! count marks it. Every batch header carries a window `W`.
//!
//! *Invariant:* a fresh message that was delivered is among the first `W` fresh messages of its
//! priority, for the `W` of the last committed batch and of every later one.
//!
//! A message's place only moves forward, so it is enough to check the invariant at dispatch and
//! when the window shrinks. The leader keeps the window at twice its demand, so dispatch waits for
//! a commit only if the demand more than doubles without a publish.
//!
//! Two kinds of message are delivered out of offset order, so the window does not cover them. A new
//! leader marks every scheduled message that was released, and in a grouped queue every message that
//! is not behind another of its group.
//!
//! Demand is the messages that consumers hold, plus those whose removal is not yet committed, plus
//! unused prefetch up to 8,192. The window follows its peak during the last two to three seconds of
//! writes, rounded up to a multiple of 32.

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
    /// Unsettled messages that an earlier leader may have delivered, or that were recalled after
    /// later ones had overtaken them. Both are marked as redelivered.
    inherited: OffsetSet,
    /// Unsettled messages that became ready again without a requeue, and so may lie ahead of
    /// delivered ones.
    released: OffsetSet,
}

impl Window {
    pub fn new(state: &State, is_grouped: bool) -> Window {
        let size = state.window.messages();
        let (mut inherited, released) = match is_grouped {
            true => (maybe_delivered_in_groups(state), OffsetSet::default()),
            false => split_by_seal(maybe_delivered(state), state),
        };
        inherited.extend(state.backup.redelivered.iter());
        Window {
            appended: size,
            limit: size,
            shrunk_at: Offset(0),
            peak: 0,
            reviewed_ms: None,
            inherited,
            released,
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

    pub fn inherited(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.inherited.iter()
    }

    /// A copy of the marked messages.
    pub fn marked(&self) -> OffsetSet {
        self.inherited.clone()
    }

    /// Whether an earlier leader may have delivered the first message of `run`, and the end of the
    /// messages for which the answer is the same.
    pub fn is_inherited(&self, run: OffsetRange) -> (bool, Offset) {
        match self.inherited.next_run(run, run.count()) {
            Some(marked) if marked.first == run.first => (true, marked.end),
            Some(marked) => (false, marked.first),
            None => (false, run.end),
        }
    }

    pub fn on_released(&mut self, run: OffsetRange) {
        self.released.insert(run);
    }

    /// Marks messages as redelivered without counting a requeue.
    pub fn mark(&mut self, run: OffsetRange) {
        self.inherited.insert(run);
    }

    pub fn on_removed(&mut self, gone: &[OffsetRange]) {
        for set in [&mut self.inherited, &mut self.released] {
            if !set.is_empty() {
                gone.iter().for_each(|run| _ = set.remove(*run));
            }
        }
    }

    /// The window for the batch at `base`. `out` counts the messages in flight or being removed.
    pub fn next(&mut self, base: Offset, demand: u64, out: u64, now_ms: u64) -> DeliveryWindow {
        let since = self.reviewed_ms.map_or(u64::MAX, |at| now_ms.saturating_sub(at));
        // A peak from before an idle period says nothing about the present.
        self.peak = if since < 2 * SHRINK_INTERVAL_MS { self.peak.max(demand) } else { demand };
        let mut size = self.appended.max(2 * demand);
        if since >= SHRINK_INTERVAL_MS {
            // Every fresh message at or ahead of a delivered one is in one of these three.
            let needed = out + self.inherited.len() + self.released.len();
            size = size.min(needed.max(2 * self.peak));
            (self.peak, self.reviewed_ms) = (demand, Some(now_ms));
        }
        let window = DeliveryWindow::covering(size);
        if window.messages() < self.appended {
            self.limit = self.limit.min(window.messages());
            self.shrunk_at = base;
        }
        self.appended = window.messages();
        window
    }
}

/// Splits the messages within the window into those that were delivered, and the undelivered ones
/// ahead of them. Without a seal, all count as delivered.
fn split_by_seal(within: OffsetSet, state: &State) -> (OffsetSet, OffsetSet) {
    let Some(delivered) = state.consumers.as_ref().and_then(|last| last.delivered.as_ref()) else {
        return (within, OffsetSet::default());
    };
    let (mut inherited, mut ahead) = (OffsetSet::default(), OffsetSet::default());
    let mut end = Offset(0);
    for run in delivered.iter().flat_map(|range| within.runs(*range)) {
        within.runs(OffsetRange::new(end, run.first)).for_each(|gap| _ = ahead.insert(gap));
        inherited.insert(run);
        end = run.end;
    }
    (inherited, ahead)
}

/// The messages within the committed window: the first fresh ones of each priority.
fn maybe_delivered(state: &State) -> OffsetSet {
    // An unclean election may have lost a release, too.
    if state.window == DeliveryWindow::UNBOUNDED {
        return state.unsettled.clone();
    }
    let in_order =
        |messages: &OffsetSet| messages.without(&state.scheduled).without(&state.released);
    if state.window.messages() >= state.unsettled.len() {
        return state.unsettled.without(&state.scheduled);
    }
    let mut marked = state.released.clone();
    let mut unprioritized = in_order(&state.unsettled);
    for (_, messages) in state.priorities.iter() {
        unprioritized = unprioritized.without(messages);
        mark_first_fresh(&in_order(messages), state, &mut marked);
    }
    mark_first_fresh(&unprioritized, state, &mut marked);
    marked
}

/// The messages of a grouped queue that an earlier leader may have delivered.
fn maybe_delivered_in_groups(state: &State) -> OffsetSet {
    // Without a `Consumers` record, an unclean election may have lost acks and releases.
    let Some(last) = &state.consumers else { return state.unsettled.clone() };
    let deliverable =
        state.unsettled.without(&state.scheduled).without(state.index.groups.behind());
    match &last.delivered {
        Some(delivered) => delivered.iter().flat_map(|range| deliverable.runs(*range)).collect(),
        None => deliverable,
    }
}

fn mark_first_fresh(messages: &OffsetSet, state: &State, marked: &mut OffsetSet) {
    let mut left = state.window.messages();
    for run in messages.iter() {
        for (part, _) in state.requeue_counts.counts_in(&[run]).filter(|(_, count)| *count == 0) {
            let end = part.first.plus(left.min(part.count()));
            left -= marked.insert(OffsetRange::new(part.first, end));
            if left == 0 {
                return;
            }
        }
    }
}
