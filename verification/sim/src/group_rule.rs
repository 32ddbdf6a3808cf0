//! The checker's rule for message groups: a consumer gets a message only when committed records
//! have removed every earlier one of its group (guarantee G14). Groups come from the message ids.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::Offset;

use crate::client_protocol::MessageId;

/// What the checker knows about groups.
#[derive(Default)]
pub struct GroupRule {
    /// The committed messages of each group that no committed record has removed. None is empty.
    groups: BTreeMap<u8, BTreeSet<Offset>>,
    /// Whether the queue is declared with groups.
    pub is_grouped: bool,
    /// Whether any message has had to wait for an earlier one.
    pub has_blocked: bool,
}

impl GroupRule {
    pub fn enqueued(&mut self, offset: Offset, id: MessageId) {
        let Some(group) = id.group() else { return };
        let members = self.groups.entry(group).or_default();
        self.has_blocked |= !members.is_empty();
        members.insert(offset);
    }

    pub fn removed(&mut self, offset: Offset, id: MessageId) {
        let Some(group) = id.group() else { return };
        let members = self.groups.entry(group).or_default();
        members.remove(&offset);
        if members.is_empty() {
            self.groups.remove(&group);
        }
    }

    /// Forgets the committed log, which an unclean election is about to replace.
    pub fn forget_log(&mut self) {
        self.groups.clear();
    }

    /// Each group's oldest message and number of messages.
    #[must_use]
    pub fn heads(&self) -> BTreeMap<Offset, u64> {
        let head = |members: &BTreeSet<Offset>| Some((*members.first()?, members.len() as u64));
        self.groups.values().filter_map(head).collect()
    }

    /// Checks that a consumer may have the message.
    ///
    /// # Errors
    /// Its group has an earlier message.
    pub fn check_delivery(&self, offset: Offset, id: MessageId) -> Result<(), String> {
        let head = id.group().and_then(|group| self.groups.get(&group)?.first());
        match head.filter(|head| **head < offset) {
            Some(head) => Err(format!("{offset} is behind {head} of its group")),
            None => Ok(()),
        }
    }
}
