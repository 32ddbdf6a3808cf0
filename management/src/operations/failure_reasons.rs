//! Grouping a queue's messages by their failure reasons, for the command line and the HTTP API.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_client::admin::BrowsedMessage;
use serde::Serialize;

use super::moving::{Death, REASONS};

/// A reason can hold an id, and then each message has its own.
pub const GROUPS_MAX: usize = 1_000;

/// The messages that have one failure reason.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Group {
    /// `None` for the messages without a reason.
    pub failure_reason: Option<String>,
    pub messages: u64,
    /// The dead letters among them, by why they were last dead-lettered.
    pub dead_lettered: BTreeMap<&'static str, u64>,
}

/// Counts messages by failure reason.
#[derive(Debug, Default)]
pub struct Groups {
    by_reason: BTreeMap<Option<String>, Group>,
    /// The messages whose reasons came after the first [`GROUPS_MAX`].
    pub ungrouped: u64,
}

impl Groups {
    pub fn add(&mut self, message: &BrowsedMessage) {
        let death = message.headers().ok().and_then(|headers| Death::of(&headers, false));
        self.count(message.failure_reason(), death.as_ref().map(|death| death.reason.as_str()));
    }

    /// The groups, largest first.
    #[must_use]
    pub fn into_sorted(self) -> Vec<Group> {
        let named = |(failure_reason, group)| Group { failure_reason, ..group };
        let mut groups: Vec<Group> = self.by_reason.into_iter().map(named).collect();
        groups.sort_by_key(|group| Reverse(group.messages));
        groups
    }

    fn count(&mut self, reason: Option<String>, death: Option<&str>) {
        let is_new = reason.is_some() && !self.by_reason.contains_key(&reason);
        if is_new && self.by_reason.len() >= GROUPS_MAX {
            self.ungrouped += 1;
            return;
        }
        let group = self.by_reason.entry(reason).or_default();
        group.messages += 1;
        // A client can write any text into the history.
        if let Some(death) = REASONS.into_iter().find(|known| Some(*known) == death) {
            *group.dead_lettered.entry(death).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_beyond_the_limit_are_only_counted() {
        let mut groups = Groups::default();
        for order in 0..GROUPS_MAX + 5 {
            groups.count(Some(format!("order {order}")), None);
        }
        groups.count(Some("order 7".to_owned()), Some("rejected"));
        groups.count(None, Some("forged"));
        assert_eq!(groups.ungrouped, 5);
        let sorted = groups.into_sorted();
        let largest = Group {
            failure_reason: Some("order 7".to_owned()),
            messages: 2,
            dead_lettered: [("rejected", 1)].into(),
        };
        assert_eq!(sorted[..2], [largest, Group { messages: 1, ..Group::default() }]);
        assert_eq!(sorted.len(), GROUPS_MAX + 1);
    }
}
