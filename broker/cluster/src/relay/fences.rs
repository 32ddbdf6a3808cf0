//! Fences of named publishers (guarantee G26). A client that asks for a name's last id goes on with
//! the next one, so no message that was under way before may be stored afterwards.
//!
//! The query announces a new fence to every broker, and then sets it at the leader. A publisher
//! passes the fence that it found when it was declared, and those that were announced while it was
//! connected. The leader refuses all others, so a broker that misses the announcement is safe too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{RelayRequest, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::publishing_ids::{Fence, PublisherName};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Relay, retry};

/// How long a publisher may take to finish its messages before it is fenced.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Each lost race means that another query of the same name was answered.
const RACES_MAX: usize = 64;

/// This broker's named publishers, by stream, name and address.
#[derive(Default)]
pub(super) struct NamedPublishers(Mutex<BTreeMap<Key, Arc<Mailbox>>>);

type Key = (QueueId, PublisherName, usize);

struct Mailbox {
    notices: Mutex<Vec<FenceNotice>>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

/// An announced fence. Drop it once the publisher has no message under way that cannot pass it.
pub struct FenceNotice {
    pub fence: Fence,
    done: oneshot::Sender<()>,
}

/// A publisher that is told of new fences until this is dropped.
pub struct NamedPublisher {
    relay: Relay,
    key: Key,
    mailbox: Arc<Mailbox>,
}

impl FenceNotice {
    /// Whether the query has gone on without this publisher.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.done.is_closed()
    }
}

impl NamedPublisher {
    #[must_use]
    pub fn take_notices(&self) -> Vec<FenceNotice> {
        std::mem::take(&mut self.mailbox.notices.lock())
    }
}

impl Drop for NamedPublisher {
    fn drop(&mut self) {
        self.relay.inner.publishers.0.lock().remove(&self.key);
    }
}

impl Relay {
    /// Call it before [`Relay::fence_of`], so that no fence falls between the two.
    #[must_use]
    pub fn register_publisher(
        &self,
        stream: QueueId,
        name: PublisherName,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> NamedPublisher {
        let mailbox = Arc::new(Mailbox { notices: Mutex::default(), wake });
        let key = (stream, name, Arc::as_ptr(&mailbox).addr());
        self.inner.publishers.0.lock().insert(key, Arc::clone(&mailbox));
        NamedPublisher { relay: self.clone(), key, mailbox }
    }

    /// The committed fence of a name, or 0 if it has none.
    ///
    /// # Errors
    /// As for [`Relay::counts`].
    pub async fn fence_of(
        &self,
        host: &VirtualHost,
        stream: QueueId,
        name: PublisherName,
    ) -> Result<u64, ErrorBody> {
        Ok(self.last_publishing_id(host, stream, name.of_fence()).await?.unwrap_or(0))
    }

    /// A name's last id, after which only its connected and later publishers can store messages.
    ///
    /// # Errors
    /// As for [`Relay::counts`], or the stream has no room for the fence (`LimitReached`).
    pub async fn fence_and_last_id(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        name: PublisherName,
    ) -> Result<Option<u64>, ErrorBody> {
        let mut races = 0;
        loop {
            let previous = self.fence_of(host, queue, name).await?;
            let fence = self.announce_everywhere(queue, name, previous).await;
            let error =
                match self.ask_leader(host, queue, RelayRequest::SetFence { queue, fence }).await {
                    Ok(Response::LastPublishingId(id)) => return Ok(id),
                    Ok(other) => return Err(retry::unexpected_response(&other)),
                    Err(error) => error,
                };
            if error.code != ErrorCode::InUse || races >= RACES_MAX {
                return Err(error);
            }
            races += 1;
        }
    }

    /// A new fence that only the brokers that have answered know. One that was silent may still
    /// hand out passes later, so the others get another fence.
    async fn announce_everywhere(
        &self,
        queue: QueueId,
        name: PublisherName,
        previous: u64,
    ) -> Fence {
        let mut others = self.inner.leaders.cluster.other_brokers();
        loop {
            let fence = Fence { name, previous, number: rand::random_range(1..=u64::MAX) };
            let announcement = RelayRequest::AnnounceFence { queue, fence };
            let asked = self.ask_each(&others, &announcement, ANNOUNCEMENT_TIMEOUT);
            // A publisher of this broker that is not ready in time is fenced.
            let (_own, answered) = tokio::join!(self.announce_fence(queue, fence), asked);
            if answered == others {
                return fence;
            }
            others = answered;
        }
    }

    /// Tells this broker's publishers of a fence, and waits until each has ended or can pass it.
    ///
    /// # Errors
    /// One of them still has earlier messages under way.
    pub async fn announce_fence(&self, stream: QueueId, fence: Fence) -> Result<(), ErrorBody> {
        let namesakes = (stream, fence.name, 0)..=(stream, fence.name, usize::MAX);
        let mailboxes: Vec<Arc<Mailbox>> = self
            .inner
            .publishers
            .0
            .lock()
            .range(namesakes)
            .map(|(_, one)| Arc::clone(one))
            .collect();
        let mut answers = Vec::new();
        for mailbox in mailboxes {
            let (done, answer) = oneshot::channel();
            let mut notices = mailbox.notices.lock();
            notices.retain(|notice| !notice.is_overdue());
            notices.push(FenceNotice { fence, done });
            drop(notices);
            (mailbox.wake)();
            answers.push(answer);
        }
        timeout(ANNOUNCEMENT_TIMEOUT, join_all(answers)).await.map(drop).map_err(|_elapsed| {
            ErrorBody::not_done(ErrorCode::TimedOut, "a publisher has messages under way")
        })
    }
}
