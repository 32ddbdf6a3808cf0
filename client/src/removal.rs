//! Removing chosen messages from a queue.

use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, Basis, REMOVED_MESSAGES_MAX, Request, Response,
};
use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::error::{CallError, PurgeError, QueryError, unexpected};
use crate::scheduled::partly_done;

/// # Administration: removing messages
impl Client {
    /// Removes the messages that a [`Search`](crate::admin::Search) with this `basis` found at `offsets`,
    /// and returns their number. Skips those that a consumer holds or that are gone. A removed
    /// message counts as settled, and is not dead-lettered.
    ///
    /// # Errors
    /// Returns [`PurgeError`], with [`ErrorCode::Changed`](crate::ErrorCode::Changed) if the offsets
    /// may hold other messages by now. Repeating the call is safe.
    pub async fn remove_messages(
        &self,
        queue: impl AsRef<str>,
        basis: Basis,
        offsets: &[u64],
    ) -> Result<u64, PurgeError> {
        Ok(self.request_removal(QueueName::new(queue)?, basis, offsets, false).await?)
    }

    /// Counts the messages that [`Client::remove_messages`] would remove now.
    ///
    /// # Errors
    /// Returns [`QueryError`], in the same cases.
    pub async fn count_removable(
        &self,
        queue: impl AsRef<str>,
        basis: Basis,
        offsets: &[u64],
    ) -> Result<u64, QueryError> {
        Ok(self.request_removal(QueueName::new(queue)?, basis, offsets, true).await?)
    }

    async fn request_removal(
        &self,
        queue: QueueName,
        basis: Basis,
        offsets: &[u64],
        dry_run: bool,
    ) -> Result<u64, CallError> {
        let mut offsets = offsets.to_vec();
        offsets.retain(|offset| *offset < POSITION_MAX);
        offsets.sort_unstable();
        offsets.dedup();
        let mut removed = 0;
        for part in offsets.chunks(REMOVED_MESSAGES_MAX as usize) {
            let request = Request::Backlog(BacklogRequest::RemoveMessages {
                queue: queue.clone(),
                basis,
                ranges: runs(part),
                dry_run,
            });
            // A repeated removal would not count the messages of its first attempt.
            let answer = match dry_run {
                true => self.call(request).await,
                false => self.call_once(request).await.map_err(|error| partly_done(error, removed)),
            };
            match answer? {
                Response::Backlog(BacklogResponse::Changed { messages }) => removed += messages,
                other => return Err(unexpected(&other)),
            }
        }
        Ok(removed)
    }
}

fn runs(ascending: &[u64]) -> Vec<OffsetRange> {
    let runs = ascending.chunk_by(|one, next| one + 1 == *next);
    runs.map(|run| OffsetRange::new(Offset(run[0]), Offset(run[0] + run.len() as u64))).collect()
}
