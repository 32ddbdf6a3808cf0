//! Feature levels: what the cluster's live brokers support.

use std::sync::atomic::Ordering;

use bellwether_coordinator::records::{
    BrokerRecord, FEATURE_LEVEL, FEATURE_LEVEL_CLUSTER_TIME, FEATURE_LEVEL_POLICIES,
    FEATURE_LEVEL_RETRY_FLOORS,
};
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
        self.guarantees(FEATURE_LEVEL)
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

    /// Whether messages with different routing keys may share a forward and a log record: no broker
    /// of release 0.1.0 is a member or can become one. Each broker learns this separately, so
    /// another broker, or a shard of this one, may not know it yet.
    #[must_use]
    pub fn allows_keyed_records(&self) -> bool {
        self.shared.keyed_records.load(Ordering::Acquire)
    }

    /// Allocates the id of a reply queue on this broker. The queue must be created on its
    /// shard before its name is disclosed.
    ///
    /// # Errors
    /// A live broker is too old to route to reply queues.
    pub fn new_reply_queue_id(&self, host: &VirtualHost) -> Result<QueueId, ErrorBody> {
        self.check_live_feature_level(FEATURE_LEVEL_POLICIES, "reply queues")?;
        Ok(reply::id(self.me(), host, rand::random()))
    }

    /// The brokers of which a majority decides the cluster time, once the metadata is loaded: all
    /// known ones, except those that are retired and gone, or live and too old to report a time.
    pub fn clock_voters(&self) -> Option<Vec<BrokerId>> {
        let tree = self.is_complete().then(|| self.shared.tree())?;
        let mut known = tree.joined.clone();
        known.extend(tree.replica_holders().chain(tree.brokers.keys().map(|live| live.broker)));
        let votes = |broker: &BrokerId| match tree.broker_by_id(*broker) {
            Some(live) => live.feature_level >= FEATURE_LEVEL_CLUSTER_TIME,
            None => !tree.retired.contains(broker),
        };
        Some(known.into_iter().filter(votes).collect())
    }

    /// The other brokers that may publish, live or not. `None` unless every present and future
    /// member reports retry floors and reads `ForgetProducers` records.
    #[must_use]
    pub fn retry_floor_peers(&self) -> Option<Vec<BrokerId>> {
        let mut peers = self.clock_voters()?;
        peers.retain(|broker| *broker != self.me());
        let tree = self.shared.tree();
        let live = Vec::from_iter(tree.brokers.values().map(|record| BrokerRecord::clone(record)));
        tree.format.guarantees(FEATURE_LEVEL_RETRY_FLOORS, &live).then_some(peers)
    }

    /// Checks that every live broker supports the feature level that `what` needs.
    pub fn check_live_feature_level(
        &self,
        feature_level: u32,
        what: &str,
    ) -> Result<(), ErrorBody> {
        let tree = self.shared.tree();
        let before = tree.brokers.values().find(|record| record.feature_level < feature_level);
        let Some(before) = before else { return Ok(()) };
        let text = format!(
            "broker {} runs version {}, which does not support {what}; upgrade all brokers first",
            before.incarnation.broker, before.version
        );
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }
}
