//! Expendable entries: the places that a lagging clean session keeps, and transient AMQP messages.
//! They only get the room that everything else leaves. No other rule sees their size, so they never
//! cause a refusal or the loss of another message.
//!
//! When they exceed that room, the session with the most is cut. It loses its oldest transient
//! messages. If it keeps places, it is disconnected instead, so that it misses nothing silently
//! (guarantee G12).

use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

use super::Limit;
use crate::inbox::{Holder, Kept};
use crate::limits::{Resource, Size};
use crate::session::{PACKED_ENTRY_BYTES, SessionId, Terms};
use crate::{Answer, ConnectionId, Effect, End, Event, Filter, Item, Machine, Published, Sharing};

/// A round frees one further part in this many of the room.
const ROUND_DIVISOR: u64 = 16;

/// A backlog loses one part in this many of its expendable entries before the next choice, and at
/// most [`STEP_ENTRIES_MAX`].
const STEP_DIVISOR: u64 = 16;
const STEP_ENTRIES_MAX: u64 = 1024;

/// The bytes that `max-bytes` and the other virtual hosts leave for expendable entries. This is a
/// stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    pub memory: u64,
    pub disk: u64,
}

impl Default for Allowance {
    fn default() -> Allowance {
        Allowance { memory: u64::MAX, disk: u64::MAX }
    }
}

impl Machine {
    /// The allowance to append, unless the present one is close enough. The logs that are in use
    /// split the free part of each budget evenly. `free_bytes` is what `max-bytes` leaves.
    #[must_use]
    pub fn due_allowance(&self, sharing: &Sharing, free_bytes: u64) -> Option<Allowance> {
        let part = |resource: Resource, budget: u64, used_by_others: u64| {
            let used = self.size()[resource] + used_by_others;
            budget.max(self.limit(resource)).saturating_sub(used) / (sharing.others_in_use + 1)
        };
        let memory = part(Resource::Memory, sharing.memory_budget, sharing.others.memory);
        let disk = part(Resource::Disk, sharing.disk_budget, sharing.others.disk).min(free_bytes);
        // The margin saves a command for each small change.
        let with_margin = |free: u64| free / 8 * 7;
        let is_off = |resource: Resource, logged: u64, free: u64| {
            let limit = self.limit(resource);
            free < logged.min(limit) || with_margin(free).min(limit) / 5 * 4 > logged
        };
        let logged = self.state.allowance;
        let is_due = is_off(Resource::Memory, logged.memory, memory)
            || is_off(Resource::Disk, logged.disk, disk);
        let wanted = Allowance { memory: with_margin(memory), disk: with_margin(disk) };
        (is_due && self.has_expendable_entries()).then_some(wanted)
    }

    /// This node's connections whose clean sessions have expendable entries.
    pub fn lagging_connections(&self) -> impl Iterator<Item = ConnectionId> {
        let sessions = self.index.with_expendable.iter().map(|id| &self.state.sessions[id]);
        sessions.filter(|it| !it.is_persistent).filter_map(|it| it.connection_at(self.node))
    }

    /// Adds the places of a clean session's messages to its backlog.
    pub(crate) fn keep(&mut self, id: SessionId, messages: Vec<Kept>) -> Answer {
        let session = &self.state.sessions[&id];
        if !self.has_expendable_entries() || session.is_persistent {
            return Answer::Invalid;
        }
        let first = session.backlog.next_seq;
        for Kept { id: message, origin, terms } in messages {
            if self.has_full_backlog(id) {
                self.cut_off(id, End::Overflow);
                return Answer::Done;
            }
            self.state.store.sections.reopen(origin.section);
            let summary = origin.summary;
            let published = Published { id: message, summary, message: None, is_expendable: true };
            self.push_entry(id, &published, terms, None);
        }
        self.notify(id, Event::Kept(first..self.state.sessions[&id].backlog.next_seq));
        Answer::Done
    }

    /// Without room in the backlog, a connected session gets a transient message at QoS 0.
    pub(crate) fn deliver_transient(
        &mut self,
        id: SessionId,
        published: &Published,
        terms: Terms,
        group: Option<&Filter>,
    ) {
        let cost = published.summary.size();
        let has_room = Resource::ALL.into_iter().all(|it| cost[it] <= self.expendable_room(it) / 2);
        if has_room && !self.has_full_backlog(id) {
            return self.add_entry(id, published, terms, group);
        }
        let session = self.state.session(id);
        if session.connection.is_some() {
            let item = Item::unsent(published, Terms { qos: 0, ..terms }, Holder::Nothing);
            self.notify(id, Event::Deliver(item));
        } else {
            session.dropped += 1;
            self.count_drop();
        }
    }

    /// Drops a persistent session's transient messages until another message is within its limits.
    pub(crate) fn give_way_in(&mut self, id: SessionId) {
        while self.has_full_backlog(id) {
            let session = &self.state.sessions[&id];
            let oldest = session.backlog.entries.expendable().next();
            let Some(seq) = oldest.filter(|_| session.is_persistent) else { return };
            self.drop_expendable(id, seq);
        }
    }

    /// Removes expendable entries until they fit their room.
    pub(crate) fn give_way(&mut self, emit: &mut dyn FnMut(Effect)) {
        if self.index.with_expendable.is_empty() {
            return;
        }
        for resource in Resource::ALL {
            let room = self.expendable_room(resource);
            if self.expendable_size()[resource] <= room {
                continue;
            }
            let ranked = |machine: &Machine, id: SessionId| {
                let held = machine.state.sessions.get(&id)?.backlog.expendable;
                let weight = Size { memory: held.messages, disk: held.bytes };
                (held.messages > 0).then_some((weight[resource], id))
            };
            let holders = self.index.with_expendable.iter();
            let mut heaviest: BinaryHeap<_> = holders.filter_map(|id| ranked(self, *id)).collect();
            while self.expendable_size()[resource] > room - room / ROUND_DIVISOR
                && let Some((_, id)) = heaviest.pop()
            {
                self.shorten(id);
                heaviest.extend(ranked(self, id));
                self.effects.drain(..).for_each(&mut *emit);
            }
        }
    }

    /// What only expendable entries need.
    pub(crate) fn expendable_size(&self) -> Size {
        let mut size = self.state.store.expendable_size();
        size.memory += PACKED_ENTRY_BYTES * self.index.expendable_entries;
        size
    }

    fn expendable_room(&self, resource: Resource) -> u64 {
        let Allowance { memory, disk } = self.state.allowance;
        let free = Limit(self.limit(resource)).crowded().saturating_sub(self.size()[resource]);
        free.min(Size { memory, disk }[resource])
    }

    /// Unlike [`crate::session::Backlog::is_full`], this counts the expendable entries.
    fn has_full_backlog(&self, id: SessionId) -> bool {
        let backlog = &self.state.sessions[&id].backlog;
        self.state.limits.is_session_full(backlog.entries.len(), backlog.bytes)
    }

    fn shorten(&mut self, id: SessionId) {
        let session = &self.state.sessions[&id];
        let entries = &session.backlog.entries;
        let count = (session.backlog.expendable.messages / STEP_DIVISOR).clamp(1, STEP_ENTRIES_MAX);
        let oldest: Vec<_> = entries.expendable().take(count as usize).collect();
        let is_own = |seq: &u64| entries.get(*seq).is_some_and(|entry| entry.group.is_none());
        if !session.is_persistent && oldest.iter().any(is_own) {
            self.cut_off(id, End::Overflow);
            return self.end_session(id);
        }
        for seq in oldest {
            self.drop_expendable(id, seq);
        }
        // No acknowledgement may be left to do this.
        self.advance_scans(id, 0);
    }

    fn drop_expendable(&mut self, id: SessionId, seq: u64) {
        let session = self.state.session(id);
        let entry = session.backlog.entries.remove(seq).expect("the caller has found it");
        session.dropped += 1;
        // It may be in flight, and its acknowledgement must then free the right packet id.
        let renumbered = session.backlog.extension.packet_ids.get(&seq).copied();
        let in_flight = renumbered.filter(|_| session.connection.is_some());
        self.release_entry(id, &entry);
        self.state.session(id).backlog.extension.packet_ids.extend(in_flight.map(|it| (seq, it)));
        self.count_drop();
    }
}
