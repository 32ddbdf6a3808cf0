//! A grouped queue's limits, and its report for operators.

use bellwether_log::GroupId;
use bellwether_protocol::client::{GroupSummary, GroupsReport};
use bellwether_protocol::ids::Offset;

use crate::Queue;
use crate::groups::{GROUPED_MESSAGES_MAX, GROUPS_MAX};

impl Queue {
    /// Why a grouped queue cannot take new messages of these groups, if it cannot. Uncommitted
    /// messages do not count, so a queue may exceed its limits by those.
    pub fn groups_overflow(&self, mut groups: impl Iterator<Item = GroupId>) -> Option<String> {
        let index = &self.state.index.groups;
        if self.state.unsettled.len() >= GROUPED_MESSAGES_MAX {
            return Some(format!("it has {GROUPED_MESSAGES_MAX} messages, the limit with groups"));
        }
        let is_new = |group| group != GroupId::NONE && !index.contains(group);
        (index.len() >= GROUPS_MAX && groups.any(is_new))
            .then(|| format!("it has {GROUPS_MAX} groups, the limit, and a message starts another"))
    }

    /// Counts the groups, and lists up to `limit` of the longest and of those that wait for a
    /// retry. The caller fills in `group_by`.
    #[must_use]
    pub fn describe_groups(&self, limit: usize) -> GroupsReport {
        let index = &self.state.index.groups;
        let delayed = self.serving.as_ref().map(|serving| serving.waiting.delayed().messages());
        let retrying = delayed.map(|all| all.without(index.ungrouped())).unwrap_or_default();
        let with_retry = |group: GroupSummary| {
            let retry_at_ms = self.state.delays.at(group.head).0;
            GroupSummary { retry_at_ms: retry_at_ms.filter(|_| retrying.has(group.head)), ..group }
        };
        let heads = retrying.iter().flat_map(|run| (run.first.0..run.end.0).map(Offset));
        let listed = heads.take(limit).filter_map(|head| index.summary_of(head));
        GroupsReport {
            group_by: String::new(),
            groups: index.len() as u64,
            retrying_groups: retrying.len(),
            longest: index.longest(limit).into_iter().map(with_retry).collect(),
            retrying: listed.map(with_retry).collect(),
        }
    }
}
