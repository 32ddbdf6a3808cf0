//! Totals of the cluster and its virtual hosts, and facts about each broker.

use std::ops::AddAssign;

use super::{BrokerCondition, HistoryPoint, Rate, Rates, Traffic};
use crate::client::Drain;
use crate::ids::{BrokerId, ClusterId};
use crate::names::{ExchangeName, VirtualHost};

record! {
    /// The cluster, as far as the user may see it.
    Overview {
        /// The cluster's id.
        cluster: ClusterId,
        /// The broker that answered.
        broker: BrokerId,
    }
    with_defaults {
        /// That broker's software version.
        version: String,
        /// That broker's listeners, as in [`BrokerFacts::listeners`].
        listeners: Vec<(String, String)>,
        /// When the figures were gathered, in Unix milliseconds.
        at_ms: u64,
        /// The sum of `virtual_hosts`.
        totals: Totals,
        /// Up to ten minutes of the same virtual hosts, oldest first.
        history: Vec<HistoryPoint>,
        /// The virtual hosts that hold or held something, sorted by name.
        virtual_hosts: Vec<VirtualHostStats>,
        /// The sum over the brokers. Like `brokers`, it needs the monitoring or administrator tag.
        churn: Churn,
        /// The live and the expected brokers, sorted by id.
        brokers: Vec<BrokerStats>,
        /// Brokers whose part is missing because they are dead or silent.
        unanswered: Vec<BrokerId>,
    }
    added {
        /// The exchanges that have been published to, sorted by name. Only an overview of one
        /// virtual host has them.
        exchanges: Vec<ExchangeStats>,
        /// Up to ten exchanges that are dropping unroutable messages, the highest rate first.
        dropping: Vec<ExchangeStats>,
    }
}

record! {
    /// The messages that clients have published to one exchange.
    ExchangeStats {
        /// The exchange's virtual host.
        virtual_host: VirtualHost,
        /// The exchange.
        name: ExchangeName,
    }
    with_defaults {
        /// Messages published to it.
        published: Meter,
        /// Those messages, counted once for each queue that they were routed to.
        routed: Meter,
    }
    added {
        /// Unroutable messages that were confirmed and dropped.
        dropped: Meter,
        /// Unroutable messages whose publisher was told so.
        returned: Meter,
    }
}

record! {
    /// The totals of one virtual host.
    VirtualHostStats {
        /// The virtual host.
        name: VirtualHost,
    }
    with_defaults {
        /// Its totals.
        totals: Totals,
    }
}

record! {
    /// Sums over queues and connections.
    #[derive(Copy, Default)]
    Totals {
        /// Queues.
        queues: u64,
        /// Queues whose figures are unknown, and so are missing from the sums.
        queues_unknown: u64,
        /// Exchanges, including the default exchange.
        exchanges: u64,
        /// Client connections.
        connections: u64,
        /// AMQP channels.
        channels: u64,
        /// Consumers.
        consumers: u64,
        /// Messages that a consumer could take now.
        ready: u64,
        /// Messages held by consumers.
        unacked: u64,
        /// The size of the ready and unacked messages.
        bytes: u64,
        /// Messages counted by the queues' current leaders.
        traffic: Traffic,
        /// The current rates.
        rates: Rates,
    }
    added {
        /// Messages that are scheduled or wait for a retry. They are not in `ready`.
        delayed: u64,
        /// Messages that streams retain. They are not in `ready`.
        retained: u64,
        /// The sum of [`ExchangeStats::dropped`].
        unroutable_dropped: Meter,
        /// The sum of [`ExchangeStats::returned`].
        unroutable_returned: Meter,
    }
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        self.queues += other.queues;
        self.queues_unknown += other.queues_unknown;
        self.exchanges += other.exchanges;
        self.connections += other.connections;
        self.channels += other.channels;
        self.consumers += other.consumers;
        self.ready += other.ready;
        self.delayed += other.delayed;
        self.retained += other.retained;
        self.unroutable_dropped += other.unroutable_dropped;
        self.unroutable_returned += other.unroutable_returned;
        self.unacked += other.unacked;
        self.bytes += other.bytes;
        self.traffic += other.traffic;
        self.rates += other.rates;
    }
}

record! {
    /// A counter with its current rate.
    #[derive(Copy, Default)]
    Meter {
        /// The count.
        total: u64,
        /// Its rate over the last few seconds.
        rate: Rate,
    }
}

impl AddAssign for Meter {
    fn add_assign(&mut self, other: Meter) {
        self.total += other.total;
        self.rate += other.rate;
    }
}

record! {
    /// How many objects were opened and closed.
    #[derive(Copy, Default)]
    Churn {
        /// Client connections opened.
        connections_opened: Meter,
        /// Client connections closed.
        connections_closed: Meter,
        /// AMQP channels opened.
        channels_opened: Meter,
        /// AMQP channels closed.
        channels_closed: Meter,
        /// Queues created.
        queues_created: Meter,
        /// Queues deleted.
        queues_deleted: Meter,
    }
}

impl AddAssign for Churn {
    fn add_assign(&mut self, other: Churn) {
        self.connections_opened += other.connections_opened;
        self.connections_closed += other.connections_closed;
        self.channels_opened += other.channels_opened;
        self.channels_closed += other.channels_closed;
        self.queues_created += other.queues_created;
        self.queues_deleted += other.queues_deleted;
    }
}

record! {
    /// One broker.
    BrokerStats {
        /// The broker's id.
        id: BrokerId,
    }
    with_defaults {
        /// Whether it is registered with the coordinator. If not, the three texts are empty.
        live: bool,
        /// Its host name.
        host: String,
        /// Its address for native clients.
        address: String,
        /// Its software version.
        version: String,
        /// Queues that it leads.
        leaderships: u64,
        /// Queues that assign it a replica.
        replicas: u64,
        /// Its drain mode, if any.
        drain: Option<Drain>,
        /// What the broker itself reports; `None` if it did not answer.
        facts: Option<BrokerFacts>,
    }
    added {
        /// Its rack and degradation, which are known even if it did not answer.
        condition: BrokerCondition,
        /// If it is not live, the last address that the answering broker saw it register.
        last_address: Option<String>,
    }
}

record! {
    /// What a broker reports about itself. Sizes are in bytes.
    #[derive(Default)]
    BrokerFacts {
        /// Milliseconds since it started.
        uptime_ms: u64,
        /// Its process id.
        pid: u32,
        /// The CPUs that it may use.
        processors: u32,
        /// Resident memory, if the system reports it.
        memory_used: Option<u64>,
        /// The memory limit.
        memory_limit: u64,
        /// Publishers are blocked because memory is short.
        memory_alarm: bool,
        /// Free space in the data directory.
        disk_free: u64,
        /// The free space below which publishes are refused.
        disk_free_limit: u64,
        /// Free space is below that limit.
        disk_alarm: bool,
        /// Open file descriptors, if the system reports them.
        fds_used: Option<u64>,
        /// The limit on file descriptors, if the system reports it.
        fds_limit: Option<u64>,
        /// Client connections.
        connections: u64,
        /// AMQP channels.
        channels: u64,
        /// Pairs of a protocol and a socket address. The protocols are `native`, `native/tls`,
        /// `amqp`, `amqp/tls`, `peer` and `metrics`.
        listeners: Vec<(String, String)>,
        /// Its health issues, as sentences.
        issues: Vec<String>,
        /// Objects opened and closed on this broker.
        churn: Churn,
    }
    added {
        /// Its part of [`Overview::exchanges`], in all virtual hosts. Only brokers receive it.
        exchanges: Vec<ExchangeStats>,
        /// Its ZooKeeper session. `None` if it uses no ZooKeeper.
        zookeeper: Option<CoordinatorSession>,
        /// Its asynchronous tasks.
        tasks: Option<u64>,
        /// The tasks that are ready to run and that no worker thread has taken.
        queued_tasks: Option<u64>,
    }
}

record! {
    /// A broker's session with the coordinator.
    #[derive(Default)]
    CoordinatorSession {
        /// The servers and the chroot, as configured.
        ensemble: String,
        /// Whether the session is connected now.
        connected: bool,
        /// The session timeout that was granted, in milliseconds.
        timeout_ms: u64,
        /// How often the connection was lost since the broker started.
        disconnects: u64,
    }
}
