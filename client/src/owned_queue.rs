//! The reply queues and ephemeral queues of this client, deleted when their last user drops them.

use std::sync::Arc;

use bellwether_protocol::client::{QueueOptions, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;

use crate::cluster::{Cluster, Target};
use crate::error::{CallError, unexpected};
use crate::link::Link;

/// A queue of one connection, deleted on drop. Otherwise it would collect unread messages until its
/// connection closes, and count against that connection's queue limit.
#[derive(Debug)]
pub(crate) struct OwnedQueue {
    name: QueueName,
    /// The id of an ephemeral queue; `None` for a reply queue.
    ephemeral: Option<QueueId>,
    /// The declaring connection. Only it can use the queue, and the queue is deleted when it
    /// closes.
    link: Arc<Link>,
}

impl OwnedQueue {
    /// Declares a reply queue.
    pub(crate) async fn declare(cluster: &Arc<Cluster>) -> Result<Arc<OwnedQueue>, CallError> {
        OwnedQueue::declare_by(cluster, Request::DeclareExclusive).await
    }

    /// Declares an ephemeral queue.
    pub(crate) async fn declare_ephemeral(
        cluster: &Arc<Cluster>,
        queue: Option<QueueName>,
        options: QueueOptions,
    ) -> Result<Arc<OwnedQueue>, CallError> {
        OwnedQueue::declare_by(cluster, Request::DeclareEphemeral { queue, options }).await
    }

    async fn declare_by(
        cluster: &Arc<Cluster>,
        request: Request,
    ) -> Result<Arc<OwnedQueue>, CallError> {
        let cluster = Arc::clone(cluster);
        // Spawned so that it completes even if the caller is cancelled: deleting the queue requires
        // the name from the response.
        let declaring = tokio::spawn(async move {
            let found = cluster.call(request, Target::Anywhere).await?;
            let (name, ephemeral) = match found.response {
                Response::Exclusive { queue } => (queue, None),
                Response::Declared { created: true, queue, .. } => (queue.name, Some(queue.id)),
                // A second handle would delete the queue under the first.
                Response::Declared { created: false, queue, .. } => {
                    let text = format!(
                        "this client already has an ephemeral queue {}; clone its handle",
                        queue.name
                    );
                    return Err(CallError::Refused(ErrorBody::not_done(
                        ErrorCode::NotAllowed,
                        text,
                    )));
                }
                other => return Err(unexpected(&other)),
            };
            Ok(Arc::new(OwnedQueue { name, ephemeral, link: found.link }))
        });
        declaring.await.unwrap_or_else(|ended| Err(CallError::Unknown(ended.to_string())))
    }

    /// The request that deletes this queue and no other.
    pub(crate) fn delete_request(&self) -> Request {
        match self.ephemeral {
            Some(queue) => Request::DeleteEphemeral { queue },
            None => {
                Request::DeleteQueue { queue: self.name.clone(), if_unused: false, if_empty: false }
            }
        }
    }

    pub(crate) fn name(&self) -> &QueueName {
        &self.name
    }

    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// The broker that holds the queue.
    pub(crate) fn target(&self) -> Target {
        Target::Broker(self.link.broker_address())
    }

    /// The error to report if the queue was lost with its connection.
    pub(crate) fn lost_error(&self) -> Option<ErrorBody> {
        let text = || format!("queue {} is gone: {}", self.name, self.link.close_reason());
        let is_lost = self.link.is_closed();
        is_lost.then(|| ErrorBody::not_done(ErrorCode::NoSuchQueue, text()))
    }
}

impl Drop for OwnedQueue {
    fn drop(&mut self) {
        self.link.send_and_forget(self.delete_request());
    }
}
