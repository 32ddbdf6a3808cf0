//! Cluster-wide statistics: queues, brokers, connections, channels and consumers. Any broker
//! answers for the whole cluster. The request and response kinds are 75, 76, 112 to 121, 130,
//! 131, 188 to 191, 212, 218, 219, 230, 231 and 236.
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
mod codec;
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
pub(super) use codec::{put_stats_request, put_stats_response};
pub(super) use codec::{take_stats_request, take_stats_response};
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
use crate::ids::QueueId;
use crate::names::{QueueName, VirtualHost};

/// The interval between two points of a history, in milliseconds.
pub const HISTORY_STEP_MS: u64 = 5_000;

/// The maximum number of points in a history: ten minutes.
pub const HISTORY_POINTS_MAX: usize = 120;

/// A request for statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatsRequest {
    /// Lists queues.
    Queues(QueueQuery),
    /// Reads one queue of the connection's virtual host from its leader.
    Queue {
        /// The queue's name.
        queue: QueueName,
    },
    /// Reads the totals and the brokers.
    Overview {
        /// Restricts the totals and the history to one virtual host.
        virtual_host: Option<VirtualHost>,
    },
    /// Reads a day of the totals' history.
    DayHistory {
        /// Restricts the history to one virtual host.
        virtual_host: Option<VirtualHost>,
    },
    /// Reads a day of the history of one queue of the connection's virtual host.
    QueueDayHistory {
        /// The queue's name.
        queue: QueueName,
    },
    /// Lists client connections.
    Connections(ClientQuery),
    /// Lists AMQP channels.
    Channels(ClientQuery),
    /// Lists consumers.
    Consumers(ClientQuery),
    /// Lists shovels and federation links.
    Links {
        /// Restricts the listing to one virtual host.
        virtual_host: Option<VirtualHost>,
        /// The rows to skip.
        offset: u32,
    },
    /// Closes a client connection on any broker.
    CloseConnection {
        /// The connection's name.
        name: String,
        /// The text for the client, at most 200 bytes.
        reason: String,
    },
    /// Counts the connections on each broker's AMQP, MQTT, STOMP and WebSocket ports.
    PortLoads,
    /// Closes some connections of one broker.
    Shed(ShedRequest),
    /// Reads the limits of virtual hosts and users with their use.
    Limits {
        /// Restricts the limits of virtual hosts to this one.
        virtual_host: Option<VirtualHost>,
    },
    /// Asks one broker for its own part. Accepted only on a relay connection.
    Report(ReportRequest),
}

/// The response to a [`StatsRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatsResponse {
    /// A page of queues.
    Queues(Page<QueueStats>),
    /// One queue.
    Queue(Box<QueueDetail>),
    /// The totals and the brokers.
    Overview(Box<Overview>),
    /// Oldest first: a point every 15 minutes, and every minute for the last hour.
    DayHistory(Vec<HistoryPoint>),
    /// Histories by virtual host, without `clients`.
    HistoryReport(Vec<HostReport>),
    /// Histories by queue.
    QueueHistories(Vec<(QueueId, Vec<HistoryPoint>)>),
    /// A page of connections.
    Connections(Page<ConnectionStats>),
    /// A page of channels.
    Channels(Page<ChannelStats>),
    /// A page of consumers.
    Consumers(Page<ConsumerStats>),
    /// Whether the connection existed.
    Closed(bool),
    /// All ports, in one page.
    PortLoads(Page<PortLoad>),
    /// What a broker has closed.
    Shed(ShedOutcome),
    /// One broker's facts and the queues that it leads.
    BrokerReport(Box<BrokerReport>),
    /// One queue, or `None` if the broker does not lead it.
    QueueReport(Option<Box<QueueReport>>),
    /// Some of one broker's connections, channels or consumers.
    ClientReport(Box<ClientReport>),
    /// A page of links.
    Links(Page<LinkStats>),
    /// The requested links that run on this broker.
    LinkReport(Vec<LinkStats>),
    /// One broker's counts, in the order of the request.
    CountReport(Vec<ClientCount>),
    /// What a broker knows of a session of the web UI.
    UiSession(LoginData),
    /// The limits that the user may see.
    Limits(Vec<LimitUse>),
    /// The bytes in the queues that one broker leads, in the order of the request.
    StoredBytes(Vec<u64>),
}
