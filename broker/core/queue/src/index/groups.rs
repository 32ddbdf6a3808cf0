//! The members of each message group, in offset order. A group's *head* is its oldest message.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};

use bellwether_log::GroupId;
use bellwether_protocol::client::GroupSummary;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::expiry_index::{Chunk, chunks, shrink};
use crate::offset_set::{OffsetSet, runs_of};

/// An index into [`GroupIndex::groups`].
type Slot = u32;

/// *Invariant:* a message in `members` is either its group's head or in `behind`. A slot is either
/// in `slots` or in `free`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct GroupIndex {
    slots: HashMap<GroupId, Slot>,
    groups: Vec<Group>,
    free: Vec<Slot>,
    /// Each message's position in its chunk and its group, ascending. No chunk is empty.
    members: BTreeMap<Chunk, Vec<(u16, Slot)>>,
    behind: OffsetSet,
    ungrouped: OffsetSet,
    /// The messages that have become heads since [`GroupIndex::take_new_heads`].
    new_heads: OffsetSet,
}

#[derive(Clone, Debug, PartialEq)]
struct Group {
    id: GroupId,
    messages: u64,
    head: Offset,
    /// The other messages. One that is removed may stay here, but leaves `behind`.
    rest: VecDeque<Offset>,
}

impl GroupIndex {
    /// The number of groups.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn contains(&self, group: GroupId) -> bool {
        self.slots.contains_key(&group)
    }

    /// The messages that wait for an older one of their group.
    pub fn behind(&self) -> &OffsetSet {
        &self.behind
    }

    /// The messages that belong to no group.
    pub fn ungrouped(&self) -> &OffsetSet {
        &self.ungrouped
    }

    pub fn take_new_heads(&mut self) -> OffsetSet {
        std::mem::take(&mut self.new_heads)
    }

    /// Adds ascending messages, which must come after all others.
    pub fn extend(&mut self, messages: impl Iterator<Item = (Offset, GroupId)>) {
        let (mut behind, mut ungrouped) = (Vec::new(), Vec::new());
        for (offset, id) in messages {
            if id == GroupId::NONE {
                ungrouped.push(offset);
                continue;
            }
            let slot = self.slots.get(&id).copied().unwrap_or_else(|| self.open(id, offset));
            let group = &mut self.groups[slot as usize];
            group.messages += 1;
            if group.head != offset {
                group.rest.push_back(offset);
                behind.push(offset);
            }
            let (chunk, position) = Chunk::of(offset);
            self.members.entry(chunk).or_default().push((position, slot));
        }
        self.behind.extend(runs_of(&behind));
        self.ungrouped.extend(runs_of(&ungrouped));
    }

    fn open(&mut self, id: GroupId, head: Offset) -> Slot {
        let group = Group { id, messages: 0, head, rest: VecDeque::new() };
        let slot = self.free.pop().unwrap_or(self.groups.len() as Slot);
        match self.groups.get_mut(slot as usize) {
            Some(unused) => *unused = group,
            None => self.groups.push(group),
        }
        self.slots.insert(id, slot);
        slot
    }

    /// Removes the messages in `gone`.
    pub fn remove(&mut self, gone: &[OffsetRange]) {
        let count: u64 = gone.iter().map(|run| run.count()).sum();
        let is_most = count > self.len() as u64 + self.behind.len() / 2;
        for run in gone {
            self.ungrouped.remove(*run);
            self.behind.remove(*run);
        }
        if is_most {
            gone.iter().for_each(|run| self.take_members(*run, |_, _, _| {}));
            return self.regroup();
        }
        let mut heads = Vec::new();
        for run in gone {
            self.take_members(*run, |index, offset, slot| heads.extend(index.leave(offset, slot)));
        }
        heads.sort_unstable();
        for run in runs_of(&heads) {
            self.behind.remove(run);
            self.new_heads.insert(run);
        }
        // Free the slots of a large backlog that has drained.
        if self.groups.len() > 1024 + 4 * (self.len() + self.behind.len() as usize) {
            self.regroup();
        }
    }

    /// Removes the entries of `run` from `members`, and calls `taken` for each.
    fn take_members(&mut self, run: OffsetRange, mut taken: impl FnMut(&mut Self, Offset, Slot)) {
        let mut members = std::mem::take(&mut self.members);
        let mut emptied = Vec::new();
        for (chunk, entries) in members.range_mut(chunks(run)) {
            let (first, end) = chunk.part(run);
            let at = |position| entries.partition_point(|(other, _)| *other < position);
            for (position, slot) in entries.drain(at(first)..at(end)) {
                taken(self, chunk.offset(position), slot);
            }
            shrink(entries);
            emptied.extend(entries.is_empty().then_some(*chunk));
        }
        for chunk in emptied {
            members.remove(&chunk);
        }
        self.members = members;
    }

    /// Takes a message out of its group. Returns the group's new head, if it has one.
    fn leave(&mut self, offset: Offset, slot: Slot) -> Option<Offset> {
        let (group, behind) = (&mut self.groups[slot as usize], &self.behind);
        group.messages -= 1;
        if group.messages == 0 {
            group.rest = VecDeque::new();
            self.slots.remove(&group.id);
            self.free.push(slot);
            return None;
        }
        if group.rest.capacity() as u64 > 16 + 4 * group.messages {
            group.rest.retain(|other| behind.has(*other));
            group.rest.shrink_to_fit();
        }
        if group.head != offset {
            return None;
        }
        group.head = std::iter::from_fn(|| group.rest.pop_front()).find(|at| behind.has(*at))?;
        Some(group.head)
    }

    /// Builds the groups again from `members`. After a purge of millions, that is far cheaper than
    /// removing each message from its group.
    fn regroup(&mut self) {
        let GroupIndex { groups, members, behind, ungrouped, new_heads, .. } = std::mem::take(self);
        (self.ungrouped, self.new_heads) = (ungrouped, new_heads);
        let entries = members.iter().flat_map(|(chunk, all)| all.iter().map(move |it| (chunk, it)));
        self.extend(
            entries.map(|(chunk, (at, slot))| (chunk.offset(*at), groups[*slot as usize].id)),
        );
        self.new_heads.extend(behind.without(&self.behind).iter());
    }

    /// The group of a message.
    pub fn summary_of(&self, offset: Offset) -> Option<GroupSummary> {
        let (chunk, position) = Chunk::of(offset);
        let entries = self.members.get(&chunk)?;
        let at = entries.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(self.summary(&self.groups[entries[at].1 as usize]))
    }

    /// The `limit` groups with the most messages, longest first.
    pub fn longest(&self, limit: usize) -> Vec<GroupSummary> {
        let mut longest = BinaryHeap::new();
        for (slot, group) in self.groups.iter().enumerate().filter(|(_, it)| it.messages > 0) {
            let rank = (Reverse(group.messages), group.head, slot);
            if longest.len() < limit {
                longest.push(rank);
            } else if let Some(mut last) = longest.peek_mut().filter(|last| rank < **last) {
                *last = rank;
            }
        }
        longest
            .into_sorted_vec()
            .iter()
            .map(|(.., slot)| self.summary(&self.groups[*slot]))
            .collect()
    }

    fn summary(&self, Group { messages, head, rest, .. }: &Group) -> GroupSummary {
        let tail = rest.iter().rfind(|offset| self.behind.has(**offset)).unwrap_or(head);
        GroupSummary { head: *head, tail: *tail, messages: *messages, retry_at_ms: None }
    }
}
