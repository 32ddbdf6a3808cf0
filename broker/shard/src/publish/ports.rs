//! The publisher's ports: leader lookup, and the connections to other brokers.

use bellwether_protocol::error::{BrokerAddress, ErrorBody};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, QueueId};
use bellwether_protocol::names::RoutingKey;
use bellwether_replication::RoundTrips;

use crate::shard::input::{LiveBrokers, QueuePublish};

/// A queue's leader and its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    pub incarnation: BrokerIncarnation,
    pub epoch: Epoch,
}

/// What this broker knows about a queue's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// The leader named by the queue's state in the coordinator.
    Led(LeaderTerm),
    /// The queue has no leader, or its state has not been read yet.
    Vacant,
    /// No member of the queue's ISR can lead, so the queue waits for an operator (G12).
    Stopped,
    /// The queue no longer exists.
    Deleted,
}

/// Looks up leaders in the cached metadata. Fast, but possibly slightly stale.
pub trait LeaderLookup: Send + Sync {
    fn leader(&self, queue: QueueId) -> Leadership;

    /// The error for the clients of a queue that is [`Leadership::Stopped`].
    fn stopped_error(&self, queue: QueueId) -> ErrorBody;

    /// If the queue has no live leader and in-sync replicas are down, tells its clients so. No
    /// other broker could serve them.
    fn awaited_brokers(&self, _queue: QueueId) -> Option<String> {
        None
    }

    /// Whether the coordinator is reachable, or was until very recently. If not, leaders may have
    /// changed unnoticed.
    fn is_current(&self) -> bool;

    /// Another broker to redirect this queue's clients to, if one is known.
    fn alternative_broker(&self, queue: QueueId) -> Option<BrokerAddress>;

    /// The key that reaches the queue through the default exchange, which is its name.
    fn default_routing_key(&self, queue: QueueId) -> Option<RoutingKey>;
}

/// The connections to other brokers.
pub trait PeerPort: Send + Sync {
    /// Forwards a publish to its leader, or returns it if the connection is down. The outcome is
    /// reported to the publish's origin.
    fn forward(
        &self,
        to: BrokerIncarnation,
        publish: QueuePublish,
    ) -> Result<(), Box<QueuePublish>>;

    /// Whether the connection to a broker is up.
    fn is_connected(&self, to: BrokerIncarnation) -> bool;

    /// Whether the process of a broker that is still registered has ended.
    fn has_died(&self, _broker: BrokerIncarnation, _session_timeout: std::time::Duration) -> bool {
        false
    }

    /// The round trips to a broker in another rack, once they are measured.
    fn round_trips(&self, _to: BrokerId) -> Option<RoundTrips> {
        None
    }

    /// Updates the set of live brokers.
    fn brokers(&self, live: &LiveBrokers);
}
