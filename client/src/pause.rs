//! Pausing and resuming a queue's deliveries.

use bellwether_protocol::client::Request;
use bellwether_protocol::names::QueueName;

use crate::client::{Client, expect_done};
use crate::error::{CallError, PauseError};

/// # Administration: pausing queues
impl Client {
    /// Stops a queue's deliveries on every protocol until [`Client::resume`], also across restarts
    /// and failovers. Publishes go on, and consumers keep the messages that they were assigned.
    /// Needs the configure permission.
    ///
    /// # Errors
    /// Returns [`PauseError`]. Repeating the call is safe.
    pub async fn pause(&self, queue: impl AsRef<str>) -> Result<(), PauseError> {
        Ok(self.set_paused(QueueName::new(queue)?, true).await?)
    }

    /// Ends a queue's pause. Also succeeds if it is not paused.
    ///
    /// # Errors
    /// As for [`Client::pause`].
    pub async fn resume(&self, queue: impl AsRef<str>) -> Result<(), PauseError> {
        Ok(self.set_paused(QueueName::new(queue)?, false).await?)
    }

    async fn set_paused(&self, queue: QueueName, paused: bool) -> Result<(), CallError> {
        expect_done(&self.call(Request::PauseQueue { queue, paused }).await?)
    }
}
