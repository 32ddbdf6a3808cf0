//! Changes of a queue's state by its replicas or the controller, and deletes of unused queues.

use async_trait::async_trait;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_replication::CasOutcome;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::ports::QueueStateStore;

use super::Declarations;

#[async_trait]
impl QueueStateStore for Declarations {
    async fn cas(
        &self,
        incarnation: BrokerIncarnation,
        queue: QueueId,
        version: Version,
        state: QueueState,
    ) -> CasOutcome {
        let session = match self.catalog.incarnations().borrow().as_ref() {
            Some(present) if present.id == incarnation => present.coordinator.clone(),
            _ => return CasOutcome::NotSent,
        };
        let path = paths::queue_state(queue);
        // An ephemeral queue has no state document, and no other replica that could take over.
        if QueueKind::of(queue).is_ephemeral() {
            return CasOutcome::NotSent;
        }
        self.state.cas_batcher.set(session, path, state.to_bytes(), version).await
    }

    fn delete_unused(&self, queue: QueueId) {
        tokio::spawn(self.clone().auto_delete_queue(queue));
    }

    fn reread(&self, queues: Vec<QueueId>) {
        self.catalog.reread(queues);
    }
}
