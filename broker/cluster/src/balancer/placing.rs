//! An operator's placement of one queue: checks that it fits on its new brokers before it is written.

use bellwether_coordinator::balance;
use bellwether_protocol::client::{Placement, PlacementChange};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{QueueName, VirtualHost};

use super::Balancer;

impl Balancer {
    /// Reads or changes a queue's leader, brokers, number of replicas or pin.
    ///
    /// # Errors
    /// The queue does not exist, the change is not possible, or the coordinator is unreachable.
    pub async fn place_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        change: &PlacementChange,
    ) -> Result<Placement, ErrorBody> {
        if let Some(brokers) = change.brokers.clone()
            && let Some(queue) = self.catalog().queue_named(host, name)
        {
            self.refresh_figures().await;
            let lacking =
                self.with_view(move |view, _, _| balance::lacks_space(view, queue, &brokers));
            if let Some(broker) = lacking.await? {
                let text = format!(
                    "broker {broker} lacks the disk space for queue {name}; `bellwether cluster \
                     status` shows each broker's disk use"
                );
                return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
            }
        }
        self.declarations.reassign(host, name, change).await
    }
}
