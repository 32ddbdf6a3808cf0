//! Load balancing: the controller's report, and the placement of one queue.

use bellwether_protocol::client::{BalanceReport, Placement, PlacementChange, Request, Response};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::error::{PlaceError, QueryError, unexpected};

/// # Administration: balancing
impl Client {
    /// Returns each broker's load, the replica moves under way and what obstructs others. `preview`
    /// adds the planned moves. Changes nothing, and needs the monitoring tag.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn balance_report(&self, preview: bool) -> Result<BalanceReport, QueryError> {
        match self.call(Request::Balance { preview }).await? {
            Response::Balance(report) => Ok(*report),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Changes a queue's leader, brokers, number of replicas or pin, which needs the administrator
    /// tag. Returns once the change is recorded; [`Client::queue_condition`] shows the progress. An
    /// empty change only reads the placement, and needs the monitoring tag.
    ///
    /// # Errors
    /// Returns [`PlaceError`].
    pub async fn place_queue(
        &self,
        queue: impl AsRef<str>,
        change: PlacementChange,
    ) -> Result<Placement, PlaceError> {
        let queue = QueueName::new(queue)?;
        match self.call(Request::PlaceQueue { queue, change }).await? {
            Response::Placement(placement) => Ok(placement),
            other => Err(unexpected(&other).into()),
        }
    }
}
