//! Managing scheduled messages: listing them by due time, releasing them early and cancelling them.

use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, CHANGED_MESSAGES_MAX, Request, Response, ScheduledMessage,
    ScheduledPage,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::error::{CallError, PurgeError, QueryError, unexpected};

/// The scheduled messages of a queue that an operation applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    /// All that were published before the call.
    All,
    /// Those with this `message_id` property. Finding them reads the whole queue.
    MessageId(String),
    /// Those at these offsets.
    Offsets(Vec<Offset>),
    /// Those at these offsets of the queue that a [`ScheduledPage`] has listed. The operation fails
    /// if that queue was deleted and declared again, because its offsets then name other messages.
    Listed(QueueId, Vec<Offset>),
}

/// # Administration: scheduled messages
impl Client {
    /// Counts a queue's scheduled messages, and lists the `limit` earliest that follow `after`. A
    /// page holds at most 1,000. [`Client::peek`] reads one of them.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn scheduled(
        &self,
        queue: impl AsRef<str>,
        after: Option<ScheduledMessage>,
        limit: u32,
    ) -> Result<ScheduledPage, QueryError> {
        Ok(self.list_scheduled(QueueName::new(queue)?, after, limit).await?)
    }

    /// Makes scheduled messages due now, and returns their number.
    ///
    /// # Errors
    /// Returns [`PurgeError`]. Its `outcome` tells whether the operation definitely had no effect.
    /// Repeating the operation is safe.
    pub async fn release_scheduled(
        &self,
        queue: impl AsRef<str>,
        selection: &Selection,
    ) -> Result<u64, PurgeError> {
        Ok(self.change_scheduled(QueueName::new(queue)?, selection, false).await?)
    }

    /// Removes scheduled messages, and returns their number. A message that is already due stays.
    ///
    /// # Errors
    /// As for [`Client::release_scheduled`].
    pub async fn cancel_scheduled(
        &self,
        queue: impl AsRef<str>,
        selection: &Selection,
    ) -> Result<u64, PurgeError> {
        Ok(self.change_scheduled(QueueName::new(queue)?, selection, true).await?)
    }

    async fn list_scheduled(
        &self,
        queue: QueueName,
        after: Option<ScheduledMessage>,
        limit: u32,
    ) -> Result<ScheduledPage, CallError> {
        let request = BacklogRequest::ListScheduled { queue, after, limit };
        match self.call(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Scheduled(page)) => Ok(page),
            other => Err(unexpected(&other)),
        }
    }

    async fn change_scheduled(
        &self,
        queue: QueueName,
        selection: &Selection,
        cancel: bool,
    ) -> Result<u64, CallError> {
        let page = self.list_scheduled(queue.clone(), None, 0).await?;
        let mut offsets = match selection {
            Selection::Listed(id, _) if *id != page.queue => {
                let text = format!("queue {queue} was deleted and declared again; list it again");
                return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::Changed, text)));
            }
            // A release also ends retry delays, which the total leaves out.
            _ if cancel && page.total == 0 => return Ok(0),
            Selection::All => Vec::new(),
            Selection::MessageId(id) => self.offsets_with_id(&queue, id).await?,
            Selection::Offsets(offsets) | Selection::Listed(_, offsets) => offsets.clone(),
        };
        offsets.retain(|offset| *offset < page.end);
        offsets.sort_unstable();
        offsets.dedup();
        let mut ranges: Vec<_> =
            offsets.iter().map(|at| OffsetRange::new(*at, at.plus(1))).collect();
        if *selection == Selection::All {
            ranges.push(OffsetRange::new(Offset(0), page.end));
        }
        let mut changed = 0;
        for ranges in ranges.chunks(CHANGED_MESSAGES_MAX as usize) {
            loop {
                let messages = self.change_once(&queue, page.queue, cancel, ranges).await;
                let messages = messages.map_err(|error| partly_done(error, changed))?;
                changed += messages;
                if messages < u64::from(CHANGED_MESSAGES_MAX) {
                    break;
                }
            }
        }
        Ok(changed)
    }

    async fn change_once(
        &self,
        queue: &QueueName,
        id: QueueId,
        cancel: bool,
        ranges: &[OffsetRange],
    ) -> Result<u64, CallError> {
        let (queue, ranges) = (queue.clone(), ranges.to_vec());
        let request = BacklogRequest::ChangeScheduled { queue, id, cancel, ranges };
        match self.call_once(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Changed { messages }) => Ok(messages),
            other => Err(unexpected(&other)),
        }
    }

    async fn offsets_with_id(&self, queue: &QueueName, id: &str) -> Result<Vec<Offset>, CallError> {
        let (mut browser, mut offsets) = (self.browser(queue.clone()), Vec::new());
        while let Some(page) = browser.read_page().await? {
            let matching = page.iter().filter(|message| {
                message.properties().is_ok_and(|all| all.message_id.as_deref() == Some(id))
            });
            offsets.extend(matching.map(|message| Offset(message.offset())));
        }
        Ok(offsets)
    }
}

/// After `changed` messages, a failure is no longer "not done" (guarantee G11).
pub(crate) fn partly_done(error: CallError, changed: u64) -> CallError {
    if changed == 0 {
        return error;
    }
    let cause = PurgeError::from(error);
    let text = format!("{changed} messages were changed before this error: {cause}");
    CallError::Unknown(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Outcome;

    #[test]
    fn failure_after_a_part_is_not_reported_as_not_done() {
        let outcome = |changed| PurgeError::from(partly_done(CallError::Closed, changed)).outcome();
        assert_eq!([outcome(0), outcome(1)], [Outcome::NotDone, Outcome::Unknown]);
    }
}
