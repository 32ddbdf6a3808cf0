//! Listings of the cluster's connections, channels and consumers, and closing a connection. The
//! brokers filter their own rows, and nothing is cached.

use std::collections::HashSet;

use bellwether_protocol::client::stats::{
    ChannelStats, ClientKind, ClientQuery, ClientReport, ClientSort, ConnectionStats,
    ConsumerStats, Page, ReportRequest, StatsRequest, StatsResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::UserName;
use futures::future::join_all;

use super::Statistics;
use super::filter::{Key, Matcher, compare};
use super::size::{Size, window};
use crate::auth::Rights;

/// The reports read from one broker for a listing, which is 64 MiB of rows or 131,072 connections.
/// A broker that has more counts as unanswered.
const REPORTS_MAX: usize = 32;

/// A reason must fit AMQP's reply text of 255 bytes, after the name of the reply code.
const REASON_BYTES_MAX: usize = 200;

/// Above the longest name that a connection can have.
const CONNECTION_NAME_BYTES_MAX: usize = 255;

/// A row of a client listing.
pub(super) trait ClientRow: Size + Sized {
    const KIND: ClientKind;

    /// The rows of all brokers' reports.
    fn collect(reports: Vec<ClientReport>) -> Vec<Self>;

    /// The connection, the channel number and the consumer tag.
    fn name(&self) -> (&str, u16, &str);

    fn key(&self, column: ClientSort) -> Option<Key<'_>>;
}

impl Statistics {
    pub(super) async fn list<T: ClientRow>(
        &self,
        rights: &Rights,
        mut query: ClientQuery,
    ) -> Result<Page<T>, ErrorBody> {
        // Each broker would refuse an invalid filter, which would look as if none had answered.
        Matcher::new(&query.name)?;
        let mut page = Page::default();
        let is_foreign =
            query.user.as_ref().is_some_and(|user| !rights.sees_connections_of(Some(user)));
        let name_bytes = query.connection.as_ref().map_or(0, String::len);
        if is_foreign || name_bytes > CONNECTION_NAME_BYTES_MAX {
            return Ok(page);
        }
        if !rights.sees_cluster() {
            query.user = rights.user_name().cloned();
        }
        let brokers: Vec<BrokerId> = self.sources.catalog.members().into_keys().collect();
        let answers = join_all(brokers.iter().map(|id| self.reports(*id, T::KIND, &query))).await;
        let mut reports = Vec::new();
        for (id, answer) in brokers.into_iter().zip(answers) {
            match answer {
                Some(answer) => reports.extend(answer),
                None => page.unanswered.push(id),
            }
        }
        page.total = reports.iter().map(|report| report.total).sum();
        let omitted: u64 = reports.iter().map(|report| report.omitted).sum();
        let mut rows = T::collect(reports);
        page.filtered = rows.len() as u64 + omitted;
        sort(&mut rows, &query);
        page.items = window(rows, (query.offset, query.limit), |row| row);
        Ok(page)
    }

    pub(super) async fn consumers(
        &self,
        rights: &Rights,
        query: ClientQuery,
    ) -> Result<Page<ConsumerStats>, ErrorBody> {
        let mut page: Page<ConsumerStats> = self.list(rights, query).await?;
        for row in page.items.iter_mut().filter(|row| row.active) {
            let queue = self.sources.catalog.find_queue(&row.virtual_host, &row.queue);
            row.is_single_active |= queue.is_some_and(|queue| queue.single_active_consumer);
        }
        Ok(page)
    }

    /// Returns whether the connection existed. One that the user may not see does not.
    pub(super) async fn close_connection(
        &self,
        rights: &Rights,
        name: String,
        reason: String,
    ) -> Result<bool, ErrorBody> {
        if reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
            let text = format!(
                "the reason may have at most {REASON_BYTES_MAX} bytes and no control characters"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let mut query = ClientQuery::default();
        query.connection = Some(name.clone());
        let found: Page<ConnectionStats> = self.list(rights, query).await?;
        let Some(connection) = found.items.first() else {
            let silent = found.unanswered.iter().find(|id| self.peers.reporting(**id).is_some());
            return silent.map_or(Ok(false), |id| {
                let text = format!("the connection may be on broker {id}, which does not answer");
                Err(ErrorBody::not_done(ErrorCode::TimedOut, text))
            });
        };
        rights.may_close_connection_of(connection.user.as_ref())?;
        match self.ask(connection.broker, StatsRequest::CloseConnection { name, reason }).await {
            Some(StatsResponse::Closed(_)) => Ok(true),
            _ => {
                let text = format!("broker {} did not confirm the close", connection.broker);
                Err(ErrorBody::unknown(ErrorCode::TimedOut, text))
            }
        }
    }

    /// All reports of one broker, or `None` if any is missing.
    async fn reports(
        &self,
        broker: BrokerId,
        kind: ClientKind,
        query: &ClientQuery,
    ) -> Option<Vec<ClientReport>> {
        let is_by_name = query.sort == ClientSort::Name && !query.descending;
        let first_rows =
            query.limit.filter(|_| is_by_name).map(|limit| limit.saturating_add(query.offset));
        let (mut reports, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next.filter(|_| reports.len() < REPORTS_MAX) {
            // The others do not sort, and an older one may not know the column.
            let mut query = query.clone();
            query.sort = ClientSort::default();
            let request = match first_rows {
                Some(rows) => ReportRequest::FirstClients { kind, query, from, rows },
                None => ReportRequest::Clients { kind, query, from },
            };
            let answer = self.ask(broker, StatsRequest::Report(request)).await?;
            let StatsResponse::ClientReport(report) = answer else { return None };
            next = report.next;
            reports.push(*report);
        }
        next.is_none().then_some(reports)
    }
}

fn sort<T: ClientRow>(rows: &mut [T], query: &ClientQuery) {
    rows.sort_unstable_by(|one, other| match query.sort {
        ClientSort::Name if query.descending => other.name().cmp(&one.name()),
        column => compare(one.key(column), other.key(column), query.descending)
            .then_with(|| one.name().cmp(&other.name())),
    });
}

/// The columns that all rows have.
fn common_key<'a>(
    column: ClientSort,
    (user, host, broker): (&'a Option<UserName>, &'a impl AsRef<str>, BrokerId),
) -> Option<Key<'a>> {
    match column {
        ClientSort::User => user.as_ref().map(|user| Key::Text(user.as_str())),
        ClientSort::VirtualHost => Some(Key::Text(host.as_ref())),
        ClientSort::Broker => Some(Key::Number(broker.0.into())),
        _ => None,
    }
}

impl ClientRow for ConnectionStats {
    const KIND: ClientKind = ClientKind::Connections;

    fn collect(reports: Vec<ClientReport>) -> Vec<Self> {
        reports.into_iter().flat_map(|report| report.connections).collect()
    }

    fn name(&self) -> (&str, u16, &str) {
        (&self.name, 0, "")
    }

    fn key(&self, column: ClientSort) -> Option<Key<'_>> {
        match column {
            ClientSort::ConnectedAt => Some(Key::Number(self.connected_at_ms)),
            ClientSort::Channels => Some(Key::Number(self.channels.into())),
            ClientSort::PublishRate => self.published.map(|meter| Key::Rate(meter.rate)),
            ClientSort::DeliverRate => self.delivered.map(|meter| Key::Rate(meter.rate)),
            ClientSort::Consumers => Some(Key::Number(self.consumers.into())),
            _ => common_key(column, (&self.user, &self.virtual_host, self.broker)),
        }
    }
}

impl ClientRow for ChannelStats {
    const KIND: ClientKind = ClientKind::Channels;

    fn collect(reports: Vec<ClientReport>) -> Vec<Self> {
        reports.into_iter().flat_map(|report| report.channels).collect()
    }

    fn name(&self) -> (&str, u16, &str) {
        (&self.connection, self.number, "")
    }

    fn key(&self, column: ClientSort) -> Option<Key<'_>> {
        match column {
            ClientSort::Consumers => Some(Key::Number(self.consumers.into())),
            ClientSort::Unacked => Some(Key::Number(self.unacked)),
            ClientSort::PublishRate => self.published.map(|meter| Key::Rate(meter.rate)),
            ClientSort::DeliverRate => self.delivered.map(|meter| Key::Rate(meter.rate)),
            _ => common_key(column, (&self.user, &self.virtual_host, self.broker)),
        }
    }
}

impl ClientRow for ConsumerStats {
    const KIND: ClientKind = ClientKind::Consumers;

    /// An AMQP consumer is reported by the broker of its connection, but only its queue's leader
    /// knows whether it waits behind a single active consumer.
    fn collect(mut reports: Vec<ClientReport>) -> Vec<Self> {
        let waiting: HashSet<_> =
            reports.iter_mut().flat_map(|one| one.waiting.drain(..)).collect();
        let mut rows: Vec<Self> = reports.into_iter().flat_map(|report| report.consumers).collect();
        for row in rows.iter_mut().filter(|row| row.channel.is_some()) {
            let queue = (row.virtual_host.clone(), row.queue.clone());
            row.active = row.handle.is_some_and(|one| !waiting.contains(&(queue, row.broker, one)));
        }
        rows
    }

    fn name(&self) -> (&str, u16, &str) {
        (&self.connection, self.channel.unwrap_or(0), &self.tag)
    }

    fn key(&self, column: ClientSort) -> Option<Key<'_>> {
        match column {
            ClientSort::Unacked => self.unacked.map(Key::Number),
            ClientSort::Queue => Some(Key::Text(self.queue.as_str())),
            _ => common_key(column, (&self.user, &self.virtual_host, self.broker)),
        }
    }
}
