//! Load balancing: the brokers' loads, the controller's moves, and an operator's placement of one
//! queue.

use super::MoveKind;
use super::stats::record;
use crate::ids::{BrokerId, QueueId};
use crate::names::{QueueName, VirtualHost};

record! {
    /// How the load is spread over the brokers, and what the controller does about it.
    #[derive(Default)]
    BalanceReport {
        /// The live brokers that reported their load, sorted by id.
        brokers: Vec<BrokerUsage>,
        /// The first 200 replica moves under way.
        running: Vec<MoveDetail>,
        /// The next 200 moves, if a preview was requested.
        planned: Vec<MoveDetail>,
        /// Whether more moves follow the planned ones.
        more: bool,
        /// One sentence for each repair or relief that a lack of disk space prevents.
        obstacles: Vec<String>,
        /// Whether the `balance` setting limits the controller to repairs.
        repairs_only: bool,
    }
}

record! {
    /// One broker's disk use, traffic and connections.
    BrokerUsage {
        /// The broker's id.
        broker: BrokerId,
    }
    with_defaults {
        /// The size of its replicas' messages.
        stored_bytes: u64,
        /// What its replicas can store in all before it refuses publishes.
        capacity_bytes: u64,
        /// The free space of its file system.
        free_bytes: u64,
        /// The message bytes that its replicas write per second, smoothed.
        written_per_second: u64,
        /// The message bytes that it sends to followers and consumers per second, smoothed.
        sent_per_second: u64,
        /// Its client connections.
        connections: u64,
    }
}

record! {
    /// A move of a replica or a leadership.
    MoveDetail {
        /// The queue's virtual host.
        virtual_host: VirtualHost,
        /// The queue's name.
        queue: QueueName,
        /// Whether a replica or the leadership moves.
        what: MoveKind,
        /// The source broker, or `None` if a missing replica is created.
        from: Option<BrokerId>,
        /// The destination broker.
        to: BrokerId,
    }
    with_defaults {
        /// A few words, such as `repair`, `disk space`, `load` or `counts`.
        reason: String,
        /// The bytes to transfer: the replica's size, or 0 for a leadership.
        bytes: u64,
        /// How many of them the destination has.
        transferred_bytes: u64,
    }
}

record! {
    /// What an operator changes about a queue's placement. The default changes nothing.
    #[derive(Default)]
    PlacementChange {
        /// The preferred leader. It must be one of the queue's brokers.
        leader: Option<BrokerId>,
        /// The brokers that hold the replicas. Their number becomes the number of replicas.
        brokers: Option<Vec<BrokerId>>,
        /// The number of replicas.
        replicas: Option<u8>,
        /// Whether the balancer must leave the queue's brokers and leader alone.
        pin: Option<bool>,
        /// Checks the change and returns its result, but does not make it.
        dry_run: bool,
    }
}

impl PlacementChange {
    /// Whether the request only reads the placement.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == PlacementChange { dry_run: self.dry_run, ..PlacementChange::default() }
    }
}

record! {
    /// Where a queue is meant to be. Its replicas and its leader may still be on their way.
    #[derive(Default)]
    Placement {
        /// The replica set, with the preferred leader first.
        brokers: Vec<BrokerId>,
        /// The number of replicas. The controller adds those that `brokers` lacks.
        replicas: u8,
        /// The minimum ISR size for that number.
        min_isr: u8,
        /// Whether the balancer leaves the queue alone.
        pinned: bool,
    }
}

record! {
    /// One broker's load, as it reports it to the controller.
    #[derive(Default)]
    LoadReport {
        /// See [`BrokerUsage::capacity_bytes`].
        capacity_bytes: u64,
        /// The free space of its file system.
        free_bytes: u64,
        /// Its client connections.
        connections: u64,
        /// Its replicas, except those whose figures are all 0.
        replicas: Vec<ReplicaLoad>,
    }
}

record! {
    /// One replica's size and traffic counters.
    #[derive(Copy)]
    ReplicaLoad {
        /// The queue's id.
        queue: QueueId,
    }
    with_defaults {
        /// The size of its messages, with those of an incomplete snapshot.
        bytes: u64,
        /// The message bytes that it has accepted as leader since the broker started.
        published_bytes: u64,
        /// The message bytes that it has delivered since the broker started.
        delivered_bytes: u64,
        /// Whether it leads the queue.
        is_leader: bool,
    }
}
