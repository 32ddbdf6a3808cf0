//! The planner's input: the brokers and the queues, with their sizes and traffic.

use bellwether_protocol::ids::{BrokerId, QueueId};

use crate::coordinator::Version;
use crate::records::QueueState;

/// A snapshot of the cluster to plan from.
#[derive(Debug)]
pub struct ClusterView<'a> {
    pub brokers: Vec<BrokerView>,
    pub queues: Vec<QueueView<'a>>,
    pub scope: Scope,
}

/// What the operator lets the planner do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    All,
    /// No moves for disk space, load or counts.
    Repairs,
}

/// A broker that is live or is assigned a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerView {
    pub broker: BrokerId,
    pub rack: Option<String>,
    pub availability: BrokerAvailability,
    /// Its disk is so full that it refuses publishes.
    pub is_full: bool,
    /// `None` if it has not reported. It then receives replicas only for repairs, as a last resort.
    pub figures: Option<BrokerFigures>,
}

impl BrokerView {
    /// A broker without a rack or figures.
    #[must_use]
    pub fn new(broker: BrokerId, availability: BrokerAvailability) -> BrokerView {
        BrokerView { broker, rack: None, availability, is_full: false, figures: None }
    }
}

/// What a broker may be assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerAvailability {
    /// May hold replicas and lead.
    Active,
    /// Not live but may return. Its replicas stay assigned.
    Offline,
    /// Keeps its replicas but must not lead.
    FollowerOnly,
    /// Must hold nothing: it is being drained, or has been offline for too long.
    Leaving,
}

/// What is known of a broker beyond the figures of its queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerFigures {
    /// What its replicas can store in all before it refuses publishes.
    pub capacity_bytes: u64,
    /// The size of its logs that are in neither the replica set nor the ISR of a planned queue.
    pub other_bytes: u64,
    /// The bytes per second that no move can take from it, such as those of exclusive queues.
    pub other_load: u64,
}

/// A queue's current state and replication settings.
#[derive(Clone, Copy, Debug)]
pub struct QueueView<'a> {
    pub queue: QueueId,
    /// The requested number of replicas.
    pub wanted: u8,
    /// The requested `min_isr`. The state's value may be lower while replicas are missing.
    pub min_isr: u8,
    /// Whether a higher `min_isr` in the state must be lowered to it.
    pub lowers_min_isr: bool,
    /// A confirm needs replicas in two racks.
    pub needs_two_racks: bool,
    /// The brokers that an operator has pinned it to, leader first. Empty if it is not pinned.
    pub pinned: &'a [BrokerId],
    pub state: &'a QueueState,
    pub version: Version,
    /// Its leader is live, so a new replica can catch up.
    pub is_led: bool,
    pub figures: QueueFigures,
}

impl<'a> QueueView<'a> {
    /// An empty, idle queue with a live leader, which has the replicas that it wants.
    #[must_use]
    pub fn new(queue: QueueId, state: &'a QueueState) -> QueueView<'a> {
        QueueView {
            queue,
            wanted: u8::try_from(state.replicas.len()).unwrap_or(u8::MAX),
            min_isr: state.min_isr,
            lowers_min_isr: false,
            needs_two_racks: false,
            pinned: &[],
            state,
            version: Version(0),
            is_led: true,
            figures: QueueFigures::default(),
        }
    }
}

/// A queue's size and smoothed traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueFigures {
    /// The size of one replica.
    pub bytes: u64,
    /// The bytes per second that each replica writes.
    pub written: u64,
    /// The bytes per second that the leader delivers.
    pub delivered: u64,
}

impl QueueFigures {
    /// The bytes per second that the leader sends to its followers and consumers.
    #[must_use]
    pub fn sent(&self, replicas: usize) -> u64 {
        self.written * replicas.saturating_sub(1) as u64 + self.delivered
    }
}
