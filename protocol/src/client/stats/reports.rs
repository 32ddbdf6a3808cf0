//! Reports: the part of the statistics that one broker gives another over a relay connection.

use super::{
    BrokerFacts, ChannelStats, ClientQuery, ConnectionStats, ConsumerStats, HistoryPoint,
    QueueActivity, ReplicaLag,
};
use crate::client::LoginData;
use crate::frame::FrameError;
use crate::ids::{BrokerId, ConsumerHandle, QueueId};
use crate::names::{QueueName, UserName, VirtualHost};
use crate::wire::Field::Plain;
use crate::wire::{Emit, Items, wire_enum, wire_struct, wire_table};

wire_table! {
    /// A request for one broker's own part. The asking broker checks permissions.
    pub enum ReportRequest("request") {
        /// Answered with [`BrokerReport`].
        Broker = 119, take: take_broker;
        /// Answered with a [`BrokerReport`] that has only these queues and their owners. An older
        /// broker reads it as [`ReportRequest::Broker`].
        Queues(ids: Vec<QueueId>) as 119;
        /// Answered with [`QueueReport`].
        Queue(id: QueueId) = 120;
        /// Asks for one point per virtual host: the last minute of the queues that the broker
        /// leads.
        LastMinute = 190, put: put_minutes, take: take_history;
        /// Asks for the broker's record of the whole cluster's last day, by virtual host.
        ClusterDay as 190, put: put_cluster_day;
        /// Asks for the last day of a queue that the broker leads.
        QueueDay(id: QueueId) = 191;
        /// Asks for one point per queue that the broker leads and that has a history: its last
        /// minute.
        QueueMinutes = 219, put: put_minutes, take: take_queue_histories;
        /// Asks for a page of the broker's record of all queues' last day, in the order of their
        /// ids.
        QueueDays {
            /// The last queue of the previous page.
            after: Option<QueueId>,
        } as 219, put: put_queue_days;
        /// Resumes or ends a session of the web UI that began on the broker. Only the brokers' HTTP
        /// services read the data.
        UiSession(data: LoginData) = 218;
        /// Asks for the links with these ids.
        Links(ids: Vec<String>) = 76;
        /// Asks for one [`ClientCount`] for each virtual host, and then for each user.
        Counts {
            /// The virtual hosts.
            hosts: Vec<VirtualHost>,
            /// The users.
            users: Vec<UserName>,
        } = 212;
        /// Asks for the bytes of each virtual host in the queues that the broker leads.
        StoredBytes(hosts: Vec<VirtualHost>) = 231;
        /// Asks for the operator policies' caps at which those queues refuse publishes.
        ReachedCaps = 236;
        /// Answered with [`ClientReport`].
        Clients {
            /// What to list.
            kind: ClientKind,
            /// The filters. Sorting and paging are left to the asking broker.
            query: ClientQuery,
            /// The previous report's `next`, or 0.
            from: u64,
        } = 121, take: take_clients;
        /// Like `Clients`, when only the first rows are needed.
        FirstClients {
            /// What to list.
            kind: ClientKind,
            /// The filters.
            query: ClientQuery,
            /// The previous report's `next`, or 0.
            from: u64,
            /// The broker may omit what follows this many rows in the order of their names.
            rows: u32,
        } as 121;
    }
}

/// What counts against the limits of a virtual host or a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientCount {
    /// The connections that were admitted.
    pub connections: u64,
    /// The connections that wait for their admission.
    pub pending: u64,
    /// The open channels.
    pub channels: u64,
}

wire_struct!(ClientCount { connections, pending, channels });

/// What a [`ClientReport`] lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientKind {
    /// Connections.
    Connections,
    /// AMQP channels.
    Channels,
    /// Consumers.
    Consumers,
}

wire_enum!(ClientKind "kind of listing" { Connections = 1, Channels = 2, Consumers = 3 });

/// A broker's facts and the queues that it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerReport {
    /// The broker itself.
    pub facts: BrokerFacts,
    /// The queues that it serves as leader.
    pub queues: Vec<(QueueId, QueueActivity)>,
    /// Its part of each virtual host.
    pub hosts: Vec<HostReport>,
    /// Its ephemeral queues, each with the name and the user of the owning connection.
    pub owners: Vec<(QueueId, String, Option<UserName>)>,
}

wire_struct!(BrokerReport { facts, queues, hosts, owners });

/// One broker's part of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostReport {
    /// The virtual host.
    pub name: VirtualHost,
    /// For each user, the number of connections and of channels.
    pub clients: Vec<(Option<UserName>, u64, u64)>,
    /// The sums over the queues that the broker led, oldest first.
    pub history: Vec<HistoryPoint>,
}

wire_struct!(HostReport { name, clients, history });

/// One queue, from its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueReport {
    /// The current figures.
    pub activity: QueueActivity,
    /// The history, oldest first.
    pub history: Vec<HistoryPoint>,
    /// The followers.
    pub followers: Vec<ReplicaLag>,
    /// The name and the user of the connection that owns an ephemeral queue.
    pub owner: Option<(String, Option<UserName>)>,
}

wire_struct!(QueueReport { activity, history, followers, owner });

/// Some of a broker's clients. Only the requested list has rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientReport {
    /// Connections.
    pub connections: Vec<ConnectionStats>,
    /// AMQP channels.
    pub channels: Vec<ChannelStats>,
    /// Consumers.
    pub consumers: Vec<ConsumerStats>,
    /// The rows in this report plus those that the name filter removed.
    pub total: u64,
    /// Relayed consumers that wait behind a single active consumer at this broker: their queue, the
    /// broker of their connection and their handle.
    pub waiting: Vec<((VirtualHost, QueueName), BrokerId, ConsumerHandle)>,
    /// Where the next report starts; `None` after the last one.
    pub next: Option<u64>,
    /// The rows that pass the filters and were not needed. `total` includes them.
    pub omitted: u64,
}

wire_struct!(ClientReport { connections, channels, consumers, total, waiting, next; omitted });

fn take_broker(items: &mut Items<'_>) -> Result<ReportRequest, FrameError> {
    let queues: Option<_> = items.next_or_default("BrokerReport.queues")?;
    Ok(queues.map_or(ReportRequest::Broker, ReportRequest::Queues))
}

/// The first field of a request for a history says whether it covers a day.
fn put_minutes(emit: Emit<'_>, [kind]: [u8; 1]) {
    emit(kind, &[Plain(&false)]);
}

fn put_cluster_day(emit: Emit<'_>, [kind]: [u8; 1]) {
    emit(kind, &[Plain(&true)]);
}

fn put_queue_days(emit: Emit<'_>, [kind]: [u8; 1], after: &Option<QueueId>) {
    emit(kind, &[Plain(&true), Plain(after)]);
}

fn take_history(items: &mut Items<'_>) -> Result<ReportRequest, FrameError> {
    Ok(match items.next("HistoryReport.day")? {
        true => ReportRequest::ClusterDay,
        false => ReportRequest::LastMinute,
    })
}

fn take_queue_histories(items: &mut Items<'_>) -> Result<ReportRequest, FrameError> {
    Ok(match items.next("QueueHistories.day")? {
        true => ReportRequest::QueueDays { after: items.next("QueueHistories.after")? },
        false => ReportRequest::QueueMinutes,
    })
}

fn take_clients(items: &mut Items<'_>) -> Result<ReportRequest, FrameError> {
    let kind = items.next("ClientReport.kind")?;
    let query = items.next("ClientReport.query")?;
    let from = items.next("ClientReport.from")?;
    Ok(match items.next_or_default("ClientReport.rows")? {
        Some(rows) => ReportRequest::FirstClients { kind, query, from, rows },
        None => ReportRequest::Clients { kind, query, from },
    })
}
