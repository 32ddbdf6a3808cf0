//! Returning the messages that a queue keeps instead of dropping them.

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, Request, Response};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::error::{PurgeError, unexpected};

/// # Administration: kept messages
impl Client {
    /// Returns up to `max` of the queue's oldest [kept messages](crate::stats::KeptStats) to that
    /// queue, and returns their number. One call takes one batch, so repeat it until that is 0 or
    /// you have moved enough. Each message arrives exactly once.
    ///
    /// # Errors
    /// Returns [`PurgeError`], also for the queue of a delayed exchange. Repeating the call is safe.
    pub async fn redrive_kept(&self, queue: impl AsRef<str>, max: u64) -> Result<u64, PurgeError> {
        let request = BacklogRequest::RedriveKept { queue: QueueName::new(queue)?, max };
        // A repeated request would not count the messages of its first attempt.
        match self.call_once(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Changed { messages }) => Ok(messages),
            other => Err(unexpected(&other).into()),
        }
    }
}
