//! Cluster-wide statistics: queues, brokers, connections, channels and consumers. Any broker
//! answers for the whole cluster.
//!
//! A figure that a broker did not supply is `None`, never 0.

/// Defines a struct that later versions may extend, with its encoding. The fields of an optional
/// second block start with their defaults, and `new` takes those of the first. Older versions do not
/// send the fields of a third block.
macro_rules! record {
    (
        $(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* }
        $(added { $($(#[$added_doc:meta])* $added:ident: $added_type:ty,)+ })?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
            $($($(#[$added_doc])* pub $added: $added_type,)+)?
        }

        $crate::wire::wire_struct!($name { $($field),* $(; $($added),+)? });
    };
    (
        $(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* }
        with_defaults { $($(#[$other_doc:meta])* $other:ident: $other_type:ty,)* }
        $(added { $($(#[$added_doc:meta])* $added:ident: $added_type:ty,)+ })?
    ) => {
        record! {
            $(#[$meta])* $name {
                $($(#[$doc])* $field: $type,)*
                $($(#[$other_doc])* $other: $other_type,)*
            }
            $(added { $($(#[$added_doc])* $added: $added_type,)+ })?
        }

        impl $name {
            /// Creates a value whose other fields have their defaults.
            #[must_use]
            pub fn new($($field: $type),*) -> $name {
                $name {
                    $($field,)*
                    $($other: Default::default(),)*
                    $($($added: Default::default(),)+)?
                }
            }
        }
    };
}

pub(super) use record;

mod clients;
mod conditions;
mod limits;
mod links;
mod overview;
mod query;
mod queues;
mod reports;
mod shedding;
mod traffic;
mod transfers;

pub use clients::{
    ChannelStats, ClientProtocol, ConnectionStats, ConsumerStats, SessionLinkStats,
    StreamPublisherStats, StreamSubscriptionStats,
};
pub use conditions::{BrokerCondition, BrokerConditions, OpenPort, RackConditions, RackLink};
pub use limits::LimitUse;
pub use links::{LinkActivity, LinkEnd, LinkKind, LinkState, LinkStats};
pub use overview::{
    BrokerFacts, BrokerStats, Churn, CoordinatorSession, ExchangeStats, Meter, Overview, Totals,
    VirtualHostStats,
};
pub use query::{ClientQuery, ClientSort, NameFilter, Page, QueueQuery, QueueSort};
pub use queues::{
    DeduplicationStats, EarlierLengths, IgnoredOption, KeptStats, QueueActivity, QueueDetail,
    QueueState, QueueStats, ReplicaLag,
};
pub use reports::{
    BrokerReport, ClientCount, ClientKind, ClientReport, HostReport, QueueReport, ReportRequest,
};
pub use shedding::{PortLoad, SHED_COUNT_MAX, ShedOutcome, ShedRequest};
pub use traffic::{HistoryPoint, Rate, Rates, Traffic};
pub use transfers::BlockedTransfer;

use super::LoginData;
use super::rules::Permission::{Administrator, Open, SeeQueue};
use super::rules::Source::Statistics;
use super::rules::{Rules, VIEW_CLUSTER, needs};
use crate::ids::QueueId;
use crate::names::{QueueName, VirtualHost};
use crate::wire::wire_table;

/// The interval between two points of a history, in milliseconds.
pub const HISTORY_STEP_MS: u64 = 5_000;

/// The maximum number of points in a history: ten minutes.
pub const HISTORY_POINTS_MAX: usize = 120;

wire_table! {
    /// A request for statistics.
    pub enum StatsRequest("request") -> Rules {
        /// Lists queues.
        Queues(query: QueueQuery) = 112 => needs(Open).lookup(Statistics);
        /// Reads one queue of the connection's virtual host from its leader.
        Queue {
            /// The queue's name.
            queue: QueueName,
        } = 113 => needs(SeeQueue(queue)).lookup(Statistics);
        /// Reads the totals and the brokers.
        Overview {
            /// Restricts the totals and the history to one virtual host.
            virtual_host: Option<VirtualHost>,
        } = 114 => needs(Open).lookup(Statistics);
        /// Reads a day of the totals' history.
        DayHistory {
            /// Restricts the history to one virtual host.
            virtual_host: Option<VirtualHost>,
        } = 188 => needs(Open).lookup(Statistics);
        /// Reads a day of the history of one queue of the connection's virtual host.
        QueueDayHistory {
            /// The queue's name.
            queue: QueueName,
        } = 189 => needs(SeeQueue(queue)).lookup(Statistics);
        /// Lists client connections.
        Connections(query: ClientQuery) = 115 => needs(Open).lookup(Statistics);
        /// Lists AMQP channels.
        Channels(query: ClientQuery) = 116 => needs(Open).lookup(Statistics);
        /// Lists consumers.
        Consumers(query: ClientQuery) = 117 => needs(Open).lookup(Statistics);
        /// Lists shovels and federation links.
        Links {
            /// Restricts the listing to one virtual host.
            virtual_host: Option<VirtualHost>,
            /// The rows to skip.
            offset: u32,
        } = 75 => needs(Open).lookup(Statistics);
        /// Closes a client connection on any broker.
        CloseConnection {
            /// The connection's name.
            name: String,
            /// The text for the client, at most 200 bytes.
            reason: String,
        } = 118 => needs(Open);
        /// Counts the connections on each broker's AMQP, MQTT, STOMP and WebSocket ports.
        PortLoads = 130 => needs(VIEW_CLUSTER).lookup(Statistics);
        /// Closes some connections of one broker.
        Shed(request: ShedRequest) = 131 => match request.dry_run {
            true => needs(VIEW_CLUSTER).lookup(Statistics),
            false => needs(Administrator("rebalance connections")),
        };
        /// Reads the limits of virtual hosts and users with their use.
        Limits {
            /// Restricts the limits of virtual hosts to this one.
            virtual_host: Option<VirtualHost>,
        } = 230 => needs(Open).lookup(Statistics);
    }
    nested {
        /// Asks one broker for its own part. Accepted only on a relay connection.
        Report(request: ReportRequest) => needs(Open).lookup(Statistics);
    }
}

wire_table! {
    /// The response to a [`StatsRequest`].
    pub enum StatsResponse("response") {
        /// A page of queues.
        Queues(page: Page<QueueStats>) = 112;
        /// One queue.
        Queue(detail: Box<QueueDetail>) = 113;
        /// The totals and the brokers.
        Overview(overview: Box<Overview>) = 114;
        /// Oldest first: a point every 15 minutes, and every minute for the last hour.
        DayHistory(points: Vec<HistoryPoint>) = 188;
        /// Histories by virtual host, without `clients`.
        HistoryReport(hosts: Vec<HostReport>) = 190;
        /// Histories by queue.
        QueueHistories(queues: Vec<(QueueId, Vec<HistoryPoint>)>) = 219;
        /// A page of connections.
        Connections(page: Page<ConnectionStats>) = 115;
        /// A page of channels.
        Channels(page: Page<ChannelStats>) = 116;
        /// A page of consumers.
        Consumers(page: Page<ConsumerStats>) = 117;
        /// Whether the connection existed.
        Closed(existed: bool) = 118;
        /// All ports, in one page.
        PortLoads(page: Page<PortLoad>) = 130;
        /// What a broker has closed.
        Shed(outcome: ShedOutcome) = 131;
        /// One broker's facts and the queues that it leads.
        BrokerReport(report: Box<BrokerReport>) = 119;
        /// One queue, or `None` if the broker does not lead it.
        QueueReport(report: Option<Box<QueueReport>>) = 120;
        /// Some of one broker's connections, channels or consumers.
        ClientReport(report: Box<ClientReport>) = 121;
        /// A page of links.
        Links(page: Page<LinkStats>) = 75;
        /// The requested links that run on this broker.
        LinkReport(links: Vec<LinkStats>) = 76;
        /// One broker's counts, in the order of the request.
        CountReport(counts: Vec<ClientCount>) = 212;
        /// What a broker knows of a session of the web UI.
        UiSession(data: LoginData) = 218;
        /// The limits that the user may see.
        Limits(limits: Vec<LimitUse>) = 230;
        /// The bytes in the queues that one broker leads, in the order of the request.
        StoredBytes(bytes: Vec<u64>) = 231;
    }
}
