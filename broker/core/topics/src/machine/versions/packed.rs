//! The snapshots of [`crate::Rules::V4`], which hold the waiting messages as packed tables. They
//! take less space than the state's memory, so every state fits into an import.

use super::Machine;
use crate::LogError;
use crate::command::{put, take};
use crate::entries::Entries;
use crate::machine::State;
use crate::session::Session;
use crate::store::Summaries;

/// Encodes a `State` as its derived code does, but as if every backlog were empty.
pub fn put_state(state: &State, mut out: Vec<u8>) -> Vec<u8> {
    out = put(&(state.offset, state.now_ms, state.last_id, state.limits, &state.nodes), out);
    out = put(&state.sessions.len(), out);
    for (id, session) in &state.sessions {
        out = put_session(session, put(id, out));
    }
    put(&(&state.groups, &state.store, &state.wills, state.dropped, state.forced_epoch), out)
}

pub fn put_extension(machine: &Machine, mut out: Vec<u8>) -> Vec<u8> {
    out = put(&machine.extension(Vec::new()), out);
    out = machine.state.store.put_summaries(out);
    for session in machine.state.sessions.values() {
        out = session.backlog.entries.put(out);
    }
    put(&machine.fourth_tail(), out)
}

/// Returns `None` if the state is inconsistent.
pub fn take_extension(machine: &mut Machine, bytes: &mut &[u8]) -> Result<Option<()>, LogError> {
    let extension = take(bytes)?;
    let summaries = Summaries::take(bytes)?;
    for session in machine.state.sessions.values_mut() {
        session.backlog.entries = Entries::take(bytes)?;
    }
    machine.restore_fourth_tail(take(bytes)?);
    Ok(machine.restore_extension(extension, summaries))
}

fn put_session(session: &Session, mut out: Vec<u8>) -> Vec<u8> {
    let backlog = &session.backlog;
    out = put(&(&session.client_id, &session.user, session.connection), out);
    out = put(&(session.is_persistent, session.expiry_s, session.disconnected_ms), out);
    out = put(&(&session.will, &session.subscriptions, &session.received), out);
    out = put(&(Entries::default(), backlog.next_seq, backlog.sent_below), out);
    put(&(backlog.expiry_check_ms, session.dropped), out)
}
