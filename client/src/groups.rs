//! Message groups: inspecting the groups of a grouped queue.

use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, GroupSummary, Request, Response,
};
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::names::QueueName;
use bytes::Bytes;

use crate::client::Client;
use crate::error::{QueryError, unexpected};

/// The groups of a queue, from [`Client::groups`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Groups {
    /// How the queue groups its messages: `routing-key` or `header:NAME`.
    pub group_by: String,
    /// The number of groups that have an unsettled message.
    pub count: u64,
    /// The number of groups whose oldest message waits for a retry.
    pub retrying_count: u64,
    /// The groups with the most messages, longest first.
    pub longest: Vec<Group>,
    /// The groups that wait for a retry, oldest first.
    pub retrying: Vec<Group>,
}

/// One group of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The value that its messages share. `None` if the group emptied before that could be read.
    pub key: Option<Bytes>,
    /// Its unsettled messages.
    pub messages: u64,
    /// The offset of its oldest message.
    pub head: u64,
    /// When that message is retried, in milliseconds since the Unix epoch.
    pub retry_at_ms: Option<u64>,
}

/// # Administration: message groups
impl Client {
    /// Counts the groups of a grouped queue, and lists up to `limit` of the longest ones and of
    /// those that wait for a retry. The highest limit is 1,000.
    ///
    /// # Errors
    /// Returns [`QueryError`], also if the queue has no groups.
    pub async fn groups(&self, queue: impl AsRef<str>, limit: u32) -> Result<Groups, QueryError> {
        let queue = QueueName::new(queue)?;
        let request = BacklogRequest::DescribeGroups { queue: queue.clone(), limit };
        let report = match self.call(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Groups(report)) => report,
            other => return Err(unexpected(&other).into()),
        };
        let group_by = report.group_by.parse().ok();
        Ok(Groups {
            count: report.groups,
            retrying_count: report.retrying_groups,
            longest: self.with_keys(&queue, group_by.as_ref(), report.longest).await?,
            retrying: self.with_keys(&queue, group_by.as_ref(), report.retrying).await?,
            group_by: report.group_by,
        })
    }

    /// Reads each group's key from one of its messages, because the broker indexes only hashes.
    async fn with_keys(
        &self,
        queue: &QueueName,
        group_by: Option<&GroupBy>,
        groups: Vec<GroupSummary>,
    ) -> Result<Vec<Group>, QueryError> {
        let mut named = Vec::with_capacity(groups.len());
        for GroupSummary { head, tail, messages, retry_at_ms } in groups {
            let message = self.peek(queue, tail).await?;
            let key = message.and_then(|it| group_by?.key(it.routing_key(), it.encoded_headers()));
            named.push(Group { key, messages, head: head.0, retry_at_ms });
        }
        Ok(named)
    }
}
