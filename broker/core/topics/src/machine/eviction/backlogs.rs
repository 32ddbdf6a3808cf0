//! Trimming offline backlogs. The user with the most offline backlog loses the oldest message of
//! its largest backlog, and the choice is repeated for each message.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::TrimFor;
use crate::limits::{Resource, Size};
use crate::session::{ENTRY_BYTES, Entry, SessionId};
use crate::{Machine, Published};

/// An offline backlog. The greatest is trimmed first: the largest, and then the longest offline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Victim {
    weight: u64,
    disconnected_ms: Reverse<u64>,
    id: Reverse<SessionId>,
}

/// The offline backlogs, in the order in which they lose messages.
#[derive(Default)]
struct Victims {
    /// Each user's total weight, its first victim, and its index in `others`.
    users: BinaryHeap<(u64, Victim, usize)>,
    others: Vec<BinaryHeap<Victim>>,
    weight: u64,
}

impl Machine {
    /// Trims offline backlogs until the state stays within `ceiling` if it grows by `bytes`.
    pub(crate) fn trim_to_fit(
        &mut self,
        resource: Resource,
        bytes: u64,
        ceiling: u64,
        purpose: TrimFor,
    ) {
        let is_paused = self.state.now_ms < self.state.disk.pauses.trim_from_ms(purpose);
        if is_paused || self.fits(resource, bytes, ceiling) {
            return;
        }
        let spared = match purpose {
            TrimFor::Anything => 0,
            TrimFor::LaggingSession { spared } => spared,
        };
        let wanted = bytes + self.round_bytes(resource);
        let mut victims =
            if self.is_migrating() { Victims::default() } else { self.victims(resource) };
        let kept = match resource {
            Resource::Memory => self.fixed_memory(),
            Resource::Disk => self.size().disk.saturating_sub(victims.weight),
        };
        // What cannot fit anyway must cost nobody a message.
        let can_fit = kept + bytes <= ceiling;
        while can_fit && !self.fits(resource, wanted, ceiling) && victims.weight > spared {
            victims.trim_first(|id| self.trim_one(id).map(|lost| lost[resource]));
        }
        if !self.fits(resource, wanted, ceiling) {
            let until_ms = self.pause_end_ms();
            self.state.disk.pauses.pause_trims(purpose, until_ms);
        }
    }

    /// The holders of a message share its size, so that one broadcast makes no fleet the heaviest.
    fn weight_of(&self, entry: &Entry) -> Size {
        Size { memory: ENTRY_BYTES, disk: self.state.store.bytes_per_holder(entry.message) }
    }

    fn victims(&self, resource: Resource) -> Victims {
        let mut by_user: BTreeMap<&str, BinaryHeap<Victim>> = BTreeMap::new();
        for (&id, session) in &self.state.sessions {
            if session.connection.is_none() && !session.backlog.entries.is_empty() {
                let entries = session.backlog.entries.iter();
                let weight = match resource {
                    Resource::Memory => session.backlog.weight().memory,
                    Resource::Disk => entries.map(|entry| self.weight_of(&entry).disk).sum(),
                };
                let disconnected_ms = Reverse(session.disconnected_ms);
                let victim = Victim { weight, disconnected_ms, id: Reverse(id) };
                by_user.entry(&session.user).or_default().push(victim);
            }
        }
        let mut victims = Victims::default();
        for (user, backlogs) in by_user.into_values().enumerate() {
            let weight = backlogs.iter().map(|victim| victim.weight).sum();
            victims.weight += weight;
            victims.others.push(backlogs);
            victims.rank(user, weight);
        }
        victims
    }

    /// Drops one message and returns its weight, unless the backlog can lose no more.
    fn trim_one(&mut self, id: SessionId) -> Option<Size> {
        let popped = self.state.session(id).backlog.pop_droppable();
        let Some(entry) = popped else { return self.trim_begun_delivery(id) };
        let weight = self.weight_of(&entry);
        self.release_entry(id, &entry);
        self.state.session(id).dropped += 1;
        self.count_drop();
        Some(weight)
    }

    /// Drops the oldest message whose QoS 2 handshake may have begun. Its entry stays for the PUBREL.
    fn trim_begun_delivery(&mut self, id: SessionId) -> Option<Size> {
        let mut entry = self.first_with_message(id)?;
        let weight = self.weight_of(&entry);
        let (session, store) = self.state.session_and_store(id);
        let backlog = &mut session.backlog;
        backlog.entries.remove(entry.seq);
        backlog.release(store, &entry);
        entry.message = Published::EMPTY.id;
        // A received entry sends only its PUBREL. The client loses the message unless it had it.
        let had_message = std::mem::replace(&mut entry.is_received, true);
        backlog.add(store, entry, &Published::EMPTY);
        if !had_message {
            session.dropped += 1;
            self.count_drop();
        }
        Some(weight)
    }

    /// The entries that have lost their messages are always the first ones.
    fn first_with_message(&self, id: SessionId) -> Option<Entry> {
        let backlog = &self.state.sessions[&id].backlog;
        let mut candidates = backlog.floor()..backlog.next_seq;
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            match backlog.entries.iter_from(middle).next() {
                Some(entry) if self.state.store.summary(entry.message).bytes == 0 => {
                    candidates.start = entry.seq + 1;
                }
                Some(_) | None => candidates.end = middle,
            }
        }
        backlog.entries.iter_from(candidates.start).next()
    }
}

impl Victims {
    /// `trim` returns the weight that the first victim has lost, unless it can lose no more.
    fn trim_first(&mut self, trim: impl FnOnce(SessionId) -> Option<u64>) {
        let (total, victim, user) = self.users.pop().expect("some backlog has the weight");
        let weight = trim(victim.id.0).map_or(0, |lost| victim.weight.saturating_sub(lost));
        if weight > 0 {
            self.others[user].push(Victim { weight, ..victim });
        }
        let lost = victim.weight - weight;
        self.weight -= lost;
        self.rank(user, total - lost);
    }

    fn rank(&mut self, user: usize, weight: u64) {
        if let Some(first) = self.others[user].pop() {
            self.users.push((weight, first, user));
        }
    }
}
