//! Checkpoint validation: checks that the decoded parts of a state agree with each other.

use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};

use super::RestoreError;
use crate::state::State;

/// Rejects a state that would later break the state machine's invariants.
pub(super) fn validate(state: &State) -> Result<(), RestoreError> {
    if state.applied.0 > POSITION_MAX {
        return Err(RestoreError::Contradiction("the applied offset is out of range"));
    }
    // Every message took one offset, and every evicted producer had sent at least one message.
    if state.enqueued.max(state.producers.forgotten()) > state.applied.0 {
        return Err(RestoreError::Contradiction("it counts more messages than it has offsets"));
    }
    let below = OffsetRange::new(Offset(0), state.applied);
    if !state.unsettled.lies_within(below) {
        return Err(RestoreError::Contradiction("messages beyond the applied offset"));
    }
    if state.accounted_messages() != Some(state.enqueued) {
        return Err(RestoreError::Contradiction("its counts do not add up"));
    }
    let dead = state.dead_letters.all();
    if dead.iter().any(|run| run.end > state.applied || state.unsettled.count_in(*run) > 0) {
        return Err(RestoreError::Contradiction(
            "dead letters that are unsettled or beyond the applied offset",
        ));
    }
    if state.requeue_counts.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("requeue counts for removed messages"));
    }
    if !state.backup.redelivered.without(&state.unsettled).is_empty() {
        return Err(RestoreError::Contradiction("redelivered flags for removed messages"));
    }
    if state.delays.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("retry delays for removed messages"));
    }
    if state.kept_until.iter().any(|(range, _)| !state.dead_letters.is_all_waiting(range)) {
        return Err(RestoreError::Contradiction("kept messages that are no waiting dead letters"));
    }
    if state.deadlines.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("expiry times for removed messages"));
    }
    let due = state.unsettled.without(&state.scheduled);
    if !state.scheduled.without(&state.unsettled).is_empty()
        || !state.released.without(&due).is_empty()
    {
        return Err(RestoreError::Contradiction("schedules for removed messages"));
    }
    if state.producers.iter().any(|(_, known)| known.last_offset >= state.applied) {
        return Err(RestoreError::Contradiction("producers beyond the applied offset"));
    }
    if state.keys.iter().flat_map(|table| table.iter()).any(|entry| entry.offset >= state.applied) {
        return Err(RestoreError::Contradiction("keys beyond the applied offset"));
    }
    Ok(())
}
