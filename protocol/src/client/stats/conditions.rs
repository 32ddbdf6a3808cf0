//! Broker conditions: each broker's rack and degradation (G18), and the racks that queues depend on.

use crate::client::AffectedQueues;
use crate::ids::BrokerId;
use crate::names::{ExchangeName, VirtualHost};

record! {
    /// The conditions of the live brokers. They come from the brokers' registrations, so they
    /// include a broker that does not answer.
    #[derive(Default)]
    BrokerConditions {
        /// The live brokers, sorted by id.
        brokers: Vec<(BrokerId, BrokerCondition)>,
        /// The racks whose loss would leave queues with fewer than `min_isr` replicas, sorted by
        /// name, each with those queues.
        critical_racks: Vec<(String, AffectedQueues)>,
    }
    added {
        /// The ports that other machines can use without a login. Empty in an answer about one
        /// queue, which needs no monitoring tag.
        open_ports: Vec<OpenPort>,
        /// The queues whose `min_isr` is below the requested one, until enough replicas are in
        /// sync. Empty in an answer about one queue.
        lowered_min_isr: AffectedQueues,
        /// The first built-in exchanges that are stored with another type. Empty
        /// in an answer about one queue.
        retyped_exchanges: Vec<(VirtualHost, ExchangeName)>,
        /// What brokers could not import from their definitions files when they started. Empty in
        /// an answer about one queue.
        import_problems: Vec<(String, Vec<BrokerId>)>,
        /// The queues whose deliveries are paused. An answer about one queue has only that queue.
        paused: AffectedQueues,
        /// The rack floor, and the queues that depend on one rack.
        racks: Box<RackConditions>,
        /// The brokers that run, but have lost the coordinator and send their clients away. Empty in
        /// an answer about one queue.
        left_behind: Vec<BrokerId>,
        /// The live brokers that are too old to run beside the answering one, with their versions.
        too_old: Vec<(BrokerId, String)>,
        /// Every live broker is upgraded, but the new features wait for `FinalizeUpgrade`.
        awaits_finalizing: bool,
    }
}

record! {
    /// The rack floor, and the queues that depend on one rack.
    #[derive(Default)]
    RackConditions {
        /// The racks that a confirm needs.
        min_racks: u8,
        /// The queues that confirm nothing, because their live in-sync replicas are in fewer racks.
        below_min_racks: AffectedQueues,
        /// The queues that would have fewer than `min_isr` live in-sync replicas if one rack were
        /// lost now. Empty if no broker has a rack.
        exposed_to_rack_loss: AffectedQueues,
    }
    added {
        /// The links from the answering broker to the other racks with live brokers.
        links: Vec<RackLink>,
        /// Each configured ZooKeeper address and whether it serves, or `None` if it does not say.
        /// Empty in an answer about one queue, or with a limit of 0.
        coordinator_servers: Vec<(String, Option<bool>)>,
        /// The number of servers in ZooKeeper's own configuration, or 0 if that lists none.
        coordinator_members: u32,
    }
}

record! {
    /// The network between two racks, as one broker sees it.
    RackLink {
        /// That broker's rack.
        from: String,
        /// The other rack.
        to: String,
    }
    with_defaults {
        /// Whether it is connected to any broker there.
        is_reachable: bool,
        /// The shortest round trip of the last five to ten minutes.
        round_trip_us: Option<u32>,
        /// The shortest round trip since the brokers started.
        best_round_trip_us: Option<u32>,
    }
}

record! {
    /// A port that other machines can use without a login.
    OpenPort {
        /// The broker that reports it.
        broker: BrokerId,
        /// The setting that names it: `listen`, `peer-listen`, `admin-listen` or `zookeeper`.
        setting: String,
        /// The address in that setting.
        address: String,
    }
    with_defaults {}
}

record! {
    /// What a live broker has registered about itself.
    #[derive(Default)]
    BrokerCondition {
        /// Its rack, if it has one.
        rack: Option<String>,
        /// The evidence, while it is judged slow or is on probation.
        slow: Option<String>,
        /// How far its clock is ahead of (positive) or behind the cluster's time, in milliseconds,
        /// while that exceeds the tolerance.
        clock_skew_ms: Option<i64>,
        /// It finds no majority of the brokers that agrees on the time.
        clock_disputed: bool,
        /// Its disk is so full that it refuses publishes.
        disk_full: bool,
        /// Its disk is stalled, or is recovering from a stall.
        disk_stalled: bool,
    }
}

impl BrokerConditions {
    /// The condition of `broker`, if it is live.
    #[must_use]
    pub fn of(&self, broker: BrokerId) -> Option<&BrokerCondition> {
        self.brokers.iter().find(|(id, _)| *id == broker).map(|(_, condition)| condition)
    }
}
