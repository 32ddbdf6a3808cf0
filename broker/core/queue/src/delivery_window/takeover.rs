//! Which messages a new leader marks as redelivered. A predecessor that has *sealed* the queue has
//! listed them (see `consumer_log.rs`). Otherwise all messages within the delivery window count.

use bellwether_log::DeliveryWindow;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::OffsetSet;
use crate::state::State;

/// The messages that an earlier leader may have delivered, and the undelivered ones ahead of them.
pub(super) fn delivered_and_overtaken(state: &State, is_grouped: bool) -> (OffsetSet, OffsetSet) {
    let (mut delivered, overtaken) = match is_grouped {
        true => (maybe_delivered_in_groups(state), OffsetSet::default()),
        false => split_by_seal(maybe_delivered(state), state),
    };
    delivered.extend(state.backup.redelivered.iter());
    (delivered, overtaken)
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
        for gap in within.runs(OffsetRange::new(end, run.first)) {
            ahead.insert(gap);
        }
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
    let covers_all = state.window.messages() >= state.unsettled.len();
    if covers_all {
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

/// Adds the first window of `messages` that were never requeued to `marked`.
fn mark_first_fresh(messages: &OffsetSet, state: &State, marked: &mut OffsetSet) {
    let mut left = state.window.messages();
    for run in messages.iter() {
        for (part, requeues) in state.requeue_counts.counts_in(&[run]) {
            if requeues > 0 {
                continue;
            }
            let end = part.first.plus(left.min(part.count()));
            left -= marked.insert(OffsetRange::new(part.first, end));
            if left == 0 {
                return;
            }
        }
    }
}
