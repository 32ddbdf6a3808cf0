//! What the cache knows of the cluster's members: whether their upgrade is finalized, and which of
//! them vote on the time and may publish.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::reply;

use super::Catalog;

impl Catalog {
    /// Whether the upgrade is finalized: no broker of the previous release is a member or can become
    /// one. Until then, nothing may be stored or sent that such a broker cannot read.
    #[must_use]
    pub fn is_finalized(&self) -> bool {
        self.shared.tree().is_finalized()
    }

    /// Admits the feature `what`, which the previous release lacks.
    ///
    /// # Errors
    /// `NotAllowed` until the upgrade is finalized.
    pub fn require_finalized(&self, what: &str) -> Result<(), ErrorBody> {
        if self.is_finalized() {
            return Ok(());
        }
        let text = format!(
            "{what} needs a finalized upgrade: upgrade all brokers, and run `bellwether cluster \
             finalize-upgrade`"
        );
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// Allocates the id of a reply queue on this broker. The queue must be created on its
    /// shard before its name is disclosed.
    #[must_use]
    pub fn new_reply_queue_id(&self, host: &VirtualHost) -> QueueId {
        reply::id(self.me(), host, rand::random())
    }

    /// The brokers of which a majority decides the cluster time, once the metadata is loaded: all
    /// known ones, except those that are retired and gone.
    pub fn clock_voters(&self) -> Option<Vec<BrokerId>> {
        let tree = self.is_complete().then(|| self.shared.tree())?;
        let mut known = tree.joined.clone();
        known.extend(tree.replica_holders().chain(tree.brokers.keys().map(|live| live.broker)));
        let votes = |broker: &BrokerId| {
            tree.broker_by_id(*broker).is_some() || !tree.retired.contains(broker)
        };
        Some(known.into_iter().filter(votes).collect())
    }

    /// The other brokers that may publish, live or not. `None` until the metadata is loaded.
    #[must_use]
    pub fn retry_floor_peers(&self) -> Option<Vec<BrokerId>> {
        let mut peers = self.clock_voters()?;
        peers.retain(|broker| *broker != self.me());
        Some(peers)
    }
}
