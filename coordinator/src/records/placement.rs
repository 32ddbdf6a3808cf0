//! Where a queue's replicas belong: the cluster's settings, an operator's overrides of the
//! declaration, and how a state's replica set relates to its ISR.

use bellwether_protocol::ids::BrokerId;

use super::{QueueDefinition, QueueState, UnknownFields};

/// Maximum replication factor. Further replicas cost more than they add in safety.
pub const REPLICAS_MAX: u8 = 7;

/// The number of replicas that a client declares unless its application names one.
pub const REPLICAS_DEFAULT: u8 = 3;

/// The cluster's settings for the replication of all queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationSettings {
    /// Replaces [`REPLICAS_DEFAULT`]. A declaration cannot say whether its application named that
    /// number, so this is never lower.
    pub default_replicas: u8,
    /// The racks that a confirm needs: 1 or 2.
    pub min_racks: u8,
}

impl Default for ReplicationSettings {
    fn default() -> ReplicationSettings {
        ReplicationSettings { default_replicas: REPLICAS_DEFAULT, min_racks: 1 }
    }
}

/// What an operator has set for one queue. The declared options stay as they were, so that
/// applications can declare the queue again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorPlacement {
    /// Replaces the declared number of replicas.
    pub replicas: Option<u8>,
    /// The brokers that the queue is pinned to, leader first.
    pub pinned: Vec<BrokerId>,
    pub unknown: UnknownFields,
}

impl QueueDefinition {
    /// The number of replicas and the `min_isr` in effect.
    #[must_use]
    pub fn replication(&self) -> (u8, u8) {
        match self.placement.as_ref().and_then(|placement| placement.replicas) {
            Some(count) => self.replication_with(count),
            None => self.replication_without_placement(),
        }
    }

    /// The same if an operator sets `count` replicas. A declared majority stays a majority, except
    /// at the cluster's default number.
    #[must_use]
    pub fn replication_with(&self, count: u8) -> (u8, u8) {
        let majority = |replicas: u8| replicas / 2 + 1;
        if self.min_isr != majority(self.replicas_wanted) {
            (count, self.min_isr.min(count))
        } else if count == self.behavior.replication.default_replicas {
            (count, count.div_ceil(2))
        } else {
            (count, majority(count))
        }
    }

    /// The same without an operator's override. Half of the cluster's default is enough for a
    /// confirm, so that either of two sites can go on alone.
    #[must_use]
    pub fn replication_without_placement(&self) -> (u8, u8) {
        let with_half = |replicas: u8| (replicas, replicas.div_ceil(2));
        let declared = (self.replicas_wanted, self.min_isr);
        if declared == with_half(REPLICAS_DEFAULT) {
            with_half(self.behavior.replication.default_replicas)
        } else {
            declared
        }
    }

    /// The `min_isr` for `placed` replicas, if that is below the requested one. RabbitMQ's group
    /// size is an upper bound, so a majority of it could leave no replica to spare.
    #[must_use]
    pub fn min_isr_of_fewer(&self, placed: usize) -> Option<u8> {
        let (wanted, requested) = self.replication();
        let is_fewer = |placed: &u8| self.has_upper_bound() && *placed < wanted;
        let placed = u8::try_from(placed).ok().filter(is_fewer)?;
        Some(self.replication_with(placed).1.max(2)).filter(|min_isr| *min_isr < requested)
    }

    /// The in-sync replicas with which a queue that has `placed` replicas is healthy. A group size
    /// above the default is met by as many as the cluster can place.
    #[must_use]
    pub fn healthy_replicas(&self, placed: usize) -> u8 {
        let (wanted, _) = self.replication();
        let placed = u8::try_from(placed).unwrap_or(u8::MAX);
        if self.has_upper_bound() { wanted.min(placed.max(REPLICAS_DEFAULT)) } else { wanted }
    }

    /// Whether the number of replicas is an AMQP client's group size.
    fn has_upper_bound(&self) -> bool {
        let is_set_by_operator = self.placement.iter().any(|it| it.replicas.is_some());
        self.amqp.is_some() && self.replicas_wanted == self.replication().0 && !is_set_by_operator
    }

    /// Whether a confirm needs in-sync replicas in two racks (G27). A queue that is meant to have
    /// one replica could never confirm, so it is exempt.
    #[must_use]
    pub fn needs_two_racks(&self) -> bool {
        self.behavior.replication.min_racks > 1 && self.replication().0 > 1
    }

    /// The brokers that the queue is pinned to, leader first. Empty if it is not pinned.
    #[must_use]
    pub fn pinned(&self) -> &[BrokerId] {
        self.placement.as_ref().map_or(&[], |placement| &placement.pinned)
    }
}

impl QueueState {
    /// Whether the ISR has a member on `broker`.
    #[must_use]
    pub fn is_in_sync(&self, broker: BrokerId) -> bool {
        self.isr.iter().any(|member| member.broker == broker)
    }

    /// Whether the leader is on the first broker of the replica set.
    #[must_use]
    pub fn is_led_by_preferred(&self) -> bool {
        self.leader.is_some_and(|leader| self.replicas.first() == Some(&leader.broker))
    }

    /// The brokers that have left the replica set and are still in the ISR.
    pub fn departing(&self) -> impl Iterator<Item = BrokerId> {
        self.isr.iter().map(|member| member.broker).filter(|broker| !self.replicas.contains(broker))
    }
}
