//! Transfers in a salvaged log. One whose records or messages are partly lost is *recalled*: its
//! dead letters wait for a new transfer, and its moved messages return to the queue. A target may
//! then get a message twice, but cannot take a new one for a duplicate (guarantee G7).

use bellwether_log::{RemovalReason, Transfer};

use crate::OffsetSet;
use crate::state::State;

/// Makes up for the lost records that led to `transfer`. Returns whether it can start now.
pub fn prepare(state: &mut State, transfer: &Transfer) -> bool {
    recall_current(state);
    for letter in &transfer.runs {
        // The transfer numbers its messages, so it needs those whose enqueue is lost too.
        let known = state.unsettled.runs(letter.run).chain(state.dead_letters.runs(letter.run));
        let unknown = OffsetSet::from_iter([letter.run]).without(&known.collect());
        state.enqueued += unknown.len();
        state.unsettled.extend(unknown.iter());
        if letter.why != RemovalReason::Moved {
            let mut gone = Vec::new();
            state.remove_messages(&[letter.run], &mut gone);
            for run in gone {
                state.dead_letters.add(letter.why, run);
            }
        }
    }
    transfer.runs.iter().all(|letter| match letter.why {
        RemovalReason::Moved => {
            state.unsettled.contains(letter.run) || state.dead_letters.is_all_waiting(letter.run)
        }
        why => state.dead_letters.is_waiting(why, letter.run),
    })
}

/// Recalls the current transfer, and returns the number of its messages.
pub fn recall_current(state: &mut State) -> u64 {
    let messages = state.dead_letters.current().map_or(0, Transfer::count);
    let outcome = state.dead_letters.recall_transfer();
    state.count_transferred(outcome);
    messages
}

/// Recalls all transfers if one of them includes a `lost` message. Returns how many messages that
/// concerns.
pub fn recall_if_lost(state: &mut State, lost: &OffsetSet) -> u64 {
    let current = state.dead_letters.current();
    let backlogs = state.dead_letters.backlogs();
    let in_transfer =
        current.into_iter().flat_map(|transfer| &transfer.runs).map(|letter| letter.run);
    let runs = in_transfer.chain(backlogs.runs().map(|(_, deferred)| deferred.run));
    let lost_messages: u64 = runs.map(|run| lost.count_in(run)).sum();
    let deferred = backlogs.dead_letters().len() + backlogs.moved().len();
    if lost_messages == 0 {
        return 0;
    }
    let outcome = state.dead_letters.recall_backlogs();
    state.count_transferred(outcome);
    deferred + recall_current(state)
}
