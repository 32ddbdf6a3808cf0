//! Encoding of statistics requests and responses. Most responses have their request's kind.

use bytes::BytesMut;

use super::{ReportRequest, StatsRequest, StatsResponse};
use crate::client::wire::unknown;
use crate::frame::FrameError;
use crate::wire::{Items, put_variant};

const LINKS: u8 = 75;
const LINK_REPORT: u8 = 76;
const QUEUES: u8 = 112;
const QUEUE: u8 = 113;
const OVERVIEW: u8 = 114;
const CONNECTIONS: u8 = 115;
const CHANNELS: u8 = 116;
const CONSUMERS: u8 = 117;
const CLOSE_CONNECTION: u8 = 118;
const PORT_LOADS: u8 = 130;
const SHED: u8 = 131;
const BROKER_REPORT: u8 = 119;
const QUEUE_REPORT: u8 = 120;
const CLIENT_REPORT: u8 = 121;
const DAY_HISTORY: u8 = 188;
const QUEUE_DAY_HISTORY: u8 = 189;
const HISTORY_REPORT: u8 = 190;
const QUEUE_DAY_REPORT: u8 = 191;
const COUNT_REPORT: u8 = 212;
const UI_SESSION: u8 = 218;
const QUEUE_HISTORIES: u8 = 219;
const LIMITS: u8 = 230;
const STORED_BYTES: u8 = 231;
const REACHED_CAPS: u8 = 236;

pub(crate) fn put_stats_request(out: &mut BytesMut, request: &StatsRequest) {
    match request {
        StatsRequest::Queues(query) => put_variant(out, QUEUES, &[query]),
        StatsRequest::Queue { queue } => put_variant(out, QUEUE, &[queue]),
        StatsRequest::Overview { virtual_host } => put_variant(out, OVERVIEW, &[virtual_host]),
        StatsRequest::Connections(query) => put_variant(out, CONNECTIONS, &[query]),
        StatsRequest::Channels(query) => put_variant(out, CHANNELS, &[query]),
        StatsRequest::Consumers(query) => put_variant(out, CONSUMERS, &[query]),
        StatsRequest::CloseConnection { name, reason } => {
            put_variant(out, CLOSE_CONNECTION, &[name, reason]);
        }
        StatsRequest::DayHistory { virtual_host } => put_variant(out, DAY_HISTORY, &[virtual_host]),
        StatsRequest::QueueDayHistory { queue } => put_variant(out, QUEUE_DAY_HISTORY, &[queue]),
        StatsRequest::Report(ReportRequest::LastMinute) => {
            put_variant(out, HISTORY_REPORT, &[&false])
        }
        StatsRequest::Report(ReportRequest::ClusterDay) => {
            put_variant(out, HISTORY_REPORT, &[&true])
        }
        StatsRequest::Report(ReportRequest::QueueDay(id)) => {
            put_variant(out, QUEUE_DAY_REPORT, &[id])
        }
        StatsRequest::Report(ReportRequest::Counts { hosts, users }) => {
            put_variant(out, COUNT_REPORT, &[hosts, users]);
        }
        StatsRequest::Report(ReportRequest::UiSession(data)) => {
            put_variant(out, UI_SESSION, &[data])
        }
        StatsRequest::Report(ReportRequest::QueueMinutes) => {
            put_variant(out, QUEUE_HISTORIES, &[&false])
        }
        StatsRequest::Report(ReportRequest::QueueDays { after }) => {
            put_variant(out, QUEUE_HISTORIES, &[&true, after])
        }
        StatsRequest::Limits { virtual_host } => put_variant(out, LIMITS, &[virtual_host]),
        StatsRequest::Report(ReportRequest::StoredBytes(hosts)) => {
            put_variant(out, STORED_BYTES, &[hosts]);
        }
        StatsRequest::Report(ReportRequest::ReachedCaps) => put_variant(out, REACHED_CAPS, &[]),
        StatsRequest::PortLoads => put_variant(out, PORT_LOADS, &[]),
        StatsRequest::Shed(request) => put_variant(out, SHED, &[request]),
        StatsRequest::Links { virtual_host, offset } => {
            put_variant(out, LINKS, &[virtual_host, offset]);
        }
        StatsRequest::Report(ReportRequest::Links(ids)) => put_variant(out, LINK_REPORT, &[ids]),
        StatsRequest::Report(ReportRequest::Broker) => put_variant(out, BROKER_REPORT, &[]),
        StatsRequest::Report(ReportRequest::Queues(ids)) => put_variant(out, BROKER_REPORT, &[ids]),
        StatsRequest::Report(ReportRequest::FirstClients { kind, query, from, rows }) => {
            put_variant(out, CLIENT_REPORT, &[kind, query, from, rows]);
        }
        StatsRequest::Report(ReportRequest::Queue(id)) => put_variant(out, QUEUE_REPORT, &[id]),
        StatsRequest::Report(ReportRequest::Clients { kind, query, from }) => {
            put_variant(out, CLIENT_REPORT, &[kind, query, from]);
        }
    }
}

pub(crate) fn take_stats_request(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<StatsRequest, FrameError> {
    Ok(match kind {
        QUEUES => StatsRequest::Queues(items.next("QueuePage.query")?),
        QUEUE => StatsRequest::Queue { queue: items.next("QueueDetail.queue")? },
        OVERVIEW => StatsRequest::Overview { virtual_host: items.next("Overview.virtual_host")? },
        CONNECTIONS => StatsRequest::Connections(items.next("ConnectionPage.query")?),
        CHANNELS => StatsRequest::Channels(items.next("ChannelPage.query")?),
        CONSUMERS => StatsRequest::Consumers(items.next("ConsumerPage.query")?),
        CLOSE_CONNECTION => StatsRequest::CloseConnection {
            name: items.next("CloseConnection.name")?,
            reason: items.next("CloseConnection.reason")?,
        },
        DAY_HISTORY => {
            StatsRequest::DayHistory { virtual_host: items.next("DayHistory.virtual_host")? }
        }
        QUEUE_DAY_HISTORY => {
            StatsRequest::QueueDayHistory { queue: items.next("QueueDayHistory.queue")? }
        }
        HISTORY_REPORT => StatsRequest::Report(match items.next("HistoryReport.day")? {
            true => ReportRequest::ClusterDay,
            false => ReportRequest::LastMinute,
        }),
        QUEUE_DAY_REPORT => {
            StatsRequest::Report(ReportRequest::QueueDay(items.next("QueueDayReport.id")?))
        }
        COUNT_REPORT => StatsRequest::Report(ReportRequest::Counts {
            hosts: items.next("CountReport.hosts")?,
            users: items.next("CountReport.users")?,
        }),
        UI_SESSION => StatsRequest::Report(ReportRequest::UiSession(items.next("UiSession.data")?)),
        QUEUE_HISTORIES => StatsRequest::Report(match items.next("QueueHistories.day")? {
            true => ReportRequest::QueueDays { after: items.next("QueueHistories.after")? },
            false => ReportRequest::QueueMinutes,
        }),
        LIMITS => StatsRequest::Limits { virtual_host: items.next("Limits.virtual_host")? },
        STORED_BYTES => {
            StatsRequest::Report(ReportRequest::StoredBytes(items.next("StoredBytes.hosts")?))
        }
        REACHED_CAPS => StatsRequest::Report(ReportRequest::ReachedCaps),
        PORT_LOADS => StatsRequest::PortLoads,
        SHED => StatsRequest::Shed(items.next("ShedConnections.request")?),
        LINKS => StatsRequest::Links {
            virtual_host: items.next("LinkPage.virtual_host")?,
            offset: items.next("LinkPage.offset")?,
        },
        LINK_REPORT => StatsRequest::Report(ReportRequest::Links(items.next("LinkReport.ids")?)),
        BROKER_REPORT => {
            StatsRequest::Report(match items.next_or_default("BrokerReport.queues")? {
                Some(ids) => ReportRequest::Queues(ids),
                None => ReportRequest::Broker,
            })
        }
        QUEUE_REPORT => StatsRequest::Report(ReportRequest::Queue(items.next("QueueReport.id")?)),
        CLIENT_REPORT => {
            let kind = items.next("ClientReport.kind")?;
            let query = items.next("ClientReport.query")?;
            let from = items.next("ClientReport.from")?;
            StatsRequest::Report(match items.next_or_default("ClientReport.rows")? {
                Some(rows) => ReportRequest::FirstClients { kind, query, from, rows },
                None => ReportRequest::Clients { kind, query, from },
            })
        }
        kind => return Err(unknown("request", kind)),
    })
}

pub(crate) fn put_stats_response(out: &mut BytesMut, response: &StatsResponse) {
    match response {
        StatsResponse::Queues(page) => put_variant(out, QUEUES, &[page]),
        StatsResponse::Queue(detail) => put_variant(out, QUEUE, &[detail]),
        StatsResponse::Overview(overview) => put_variant(out, OVERVIEW, &[overview]),
        StatsResponse::Connections(page) => put_variant(out, CONNECTIONS, &[page]),
        StatsResponse::Channels(page) => put_variant(out, CHANNELS, &[page]),
        StatsResponse::Consumers(page) => put_variant(out, CONSUMERS, &[page]),
        StatsResponse::Closed(existed) => put_variant(out, CLOSE_CONNECTION, &[existed]),
        StatsResponse::DayHistory(points) => put_variant(out, DAY_HISTORY, &[points]),
        StatsResponse::HistoryReport(hosts) => put_variant(out, HISTORY_REPORT, &[hosts]),
        StatsResponse::CountReport(counts) => put_variant(out, COUNT_REPORT, &[counts]),
        StatsResponse::UiSession(data) => put_variant(out, UI_SESSION, &[data]),
        StatsResponse::QueueHistories(queues) => put_variant(out, QUEUE_HISTORIES, &[queues]),
        StatsResponse::Limits(limits) => put_variant(out, LIMITS, &[limits]),
        StatsResponse::StoredBytes(bytes) => put_variant(out, STORED_BYTES, &[bytes]),
        StatsResponse::PortLoads(page) => put_variant(out, PORT_LOADS, &[page]),
        StatsResponse::Shed(outcome) => put_variant(out, SHED, &[outcome]),
        StatsResponse::Links(page) => put_variant(out, LINKS, &[page]),
        StatsResponse::LinkReport(links) => put_variant(out, LINK_REPORT, &[links]),
        StatsResponse::BrokerReport(report) => put_variant(out, BROKER_REPORT, &[report]),
        StatsResponse::QueueReport(report) => put_variant(out, QUEUE_REPORT, &[report]),
        StatsResponse::ClientReport(report) => put_variant(out, CLIENT_REPORT, &[report]),
    }
}

pub(crate) fn take_stats_response(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<StatsResponse, FrameError> {
    Ok(match kind {
        QUEUES => StatsResponse::Queues(items.next("QueuePage")?),
        QUEUE => StatsResponse::Queue(items.next("QueueDetail")?),
        OVERVIEW => StatsResponse::Overview(items.next("Overview")?),
        CONNECTIONS => StatsResponse::Connections(items.next("ConnectionPage")?),
        CHANNELS => StatsResponse::Channels(items.next("ChannelPage")?),
        CONSUMERS => StatsResponse::Consumers(items.next("ConsumerPage")?),
        CLOSE_CONNECTION => StatsResponse::Closed(items.next("ConnectionClosed")?),
        DAY_HISTORY => StatsResponse::DayHistory(items.next("DayHistory")?),
        HISTORY_REPORT => StatsResponse::HistoryReport(items.next("HistoryReport")?),
        COUNT_REPORT => StatsResponse::CountReport(items.next("CountReport")?),
        UI_SESSION => StatsResponse::UiSession(items.next("UiSession")?),
        QUEUE_HISTORIES => StatsResponse::QueueHistories(items.next("QueueHistories")?),
        LIMITS => StatsResponse::Limits(items.next("Limits")?),
        STORED_BYTES => StatsResponse::StoredBytes(items.next("StoredBytes")?),
        PORT_LOADS => StatsResponse::PortLoads(items.next("PortLoads")?),
        SHED => StatsResponse::Shed(items.next("ConnectionsShed")?),
        LINKS => StatsResponse::Links(items.next("LinkPage")?),
        LINK_REPORT => StatsResponse::LinkReport(items.next("LinkReport")?),
        BROKER_REPORT => StatsResponse::BrokerReport(items.next("BrokerReport")?),
        QUEUE_REPORT => StatsResponse::QueueReport(items.next("QueueReport")?),
        CLIENT_REPORT => StatsResponse::ClientReport(items.next("ClientReport")?),
        kind => return Err(unknown("response", kind)),
    })
}
