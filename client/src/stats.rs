//! Cluster-wide statistics: queues, brokers, connections, channels and consumers.
//!
//! Any broker answers for the whole cluster. A figure from a broker that did not answer is `None`,
//! and listings name such brokers. Users without the monitoring or administrator tag see the queues
//! that they have a permission on, and only their own connections.
//!
//! ```no_run
//! # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use bellwether_client::stats::{QueueQuery, QueueSort};
//!
//! let mut longest = QueueQuery::default();
//! (longest.sort, longest.descending, longest.limit) = (QueueSort::Ready, true, Some(10));
//! for queue in client.queue_stats(&longest).await?.items {
//!     println!("{} {:?}", queue.summary.name, queue.activity.map(|activity| activity.ready));
//! }
//! # Ok(()) }
//! ```

pub use bellwether_protocol::client::stats::{
    BlockedTransfer, BrokerCondition, BrokerConditions, BrokerFacts, BrokerStats, ChannelStats,
    Churn, ClientProtocol, ClientQuery, ClientSort, ConnectionStats, ConsumerStats,
    CoordinatorSession, DeduplicationStats, EarlierLengths, ExchangeStats, HISTORY_POINTS_MAX,
    HISTORY_STEP_MS, HistoryPoint, IgnoredOption, KeptStats, LimitUse, LinkActivity, LinkEnd,
    LinkKind, LinkState, LinkStats, Meter, NameFilter, OpenPort, Overview, Page, QueueActivity,
    QueueDetail, QueueQuery, QueueSort, QueueState, QueueStats, RackConditions, RackLink, Rate,
    Rates, ReplicaLag, SessionLinkStats, StreamPublisherStats, StreamSubscriptionStats, Totals,
    Traffic, VirtualHostStats,
};
pub use bellwether_protocol::client::stats::{PortLoad, SHED_COUNT_MAX, ShedOutcome, ShedRequest};
use bellwether_protocol::client::stats::{StatsRequest, StatsResponse};
use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::names::{QueueName, VirtualHost};

use crate::client::Client;
use crate::error::{CallError, QueryError, unexpected};

/// # Administration: statistics
impl Client {
    /// Lists queues with their counts and rates, which are up to a second old. The query, not the
    /// client's virtual host, selects the virtual hosts.
    ///
    /// # Errors
    /// Returns [`QueryError`], with [`InvalidOption`](crate::ErrorCode::InvalidOption) for an invalid filter.
    pub async fn queue_stats(&self, query: &QueueQuery) -> Result<Page<QueueStats>, QueryError> {
        let request = |offset, limit| {
            let mut query = query.clone();
            (query.offset, query.limit) = (offset, limit);
            StatsRequest::Queues(query)
        };
        self.collect(query.offset, query.limit, request, |response| match response {
            StatsResponse::Queues(page) => Ok(page),
            other => Err(other),
        })
        .await
    }

    /// Reads one queue of the client's virtual host, fresh from its leader, with its history. It
    /// does not wait for an election: without a leader, the figures are `None`.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn queue_detail(&self, queue: impl AsRef<str>) -> Result<QueueDetail, QueryError> {
        match self.call_stats(StatsRequest::Queue { queue: QueueName::new(queue)? }).await? {
            StatsResponse::Queue(detail) => Ok(*detail),
            other => Err(mismatch(other)),
        }
    }

    /// Reads the totals with their history, for one virtual host or for all, and the brokers.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn overview(&self, host: Option<&VirtualHost>) -> Result<Overview, QueryError> {
        match self.call_stats(StatsRequest::Overview { virtual_host: host.cloned() }).await? {
            StatsResponse::Overview(overview) => Ok(*overview),
            other => Err(mismatch(other)),
        }
    }

    /// Reads up to a day of the totals, for one virtual host or for all. There is a point every 15
    /// minutes, and every minute for the last hour, oldest first.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn day_history(
        &self,
        host: Option<&VirtualHost>,
    ) -> Result<Vec<HistoryPoint>, QueryError> {
        match self.call_stats(StatsRequest::DayHistory { virtual_host: host.cloned() }).await? {
            StatsResponse::DayHistory(points) => Ok(points),
            other => Err(mismatch(other)),
        }
    }

    /// Like [`Client::day_history`], for one queue since its leader took over.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn queue_day_history(
        &self,
        queue: impl AsRef<str>,
    ) -> Result<Vec<HistoryPoint>, QueryError> {
        let request = StatsRequest::QueueDayHistory { queue: QueueName::new(queue)? };
        match self.call_stats(request).await? {
            StatsResponse::DayHistory(points) => Ok(points),
            other => Err(mismatch(other)),
        }
    }

    /// Lists the client connections of all protocols.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn connections(
        &self,
        query: &ClientQuery,
    ) -> Result<Page<ConnectionStats>, QueryError> {
        let request = |offset, limit| StatsRequest::Connections(window(query, offset, limit));
        self.collect(query.offset, query.limit, request, |response| match response {
            StatsResponse::Connections(page) => Ok(page),
            other => Err(other),
        })
        .await
    }

    /// Lists AMQP channels.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn channels(&self, query: &ClientQuery) -> Result<Page<ChannelStats>, QueryError> {
        let request = |offset, limit| StatsRequest::Channels(window(query, offset, limit));
        self.collect(query.offset, query.limit, request, |response| match response {
            StatsResponse::Channels(page) => Ok(page),
            other => Err(other),
        })
        .await
    }

    /// Lists the consumers of all protocols.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn consumers(&self, query: &ClientQuery) -> Result<Page<ConsumerStats>, QueryError> {
        let request = |offset, limit| StatsRequest::Consumers(window(query, offset, limit));
        self.collect(query.offset, query.limit, request, |response| match response {
            StatsResponse::Consumers(page) => Ok(page),
            other => Err(other),
        })
        .await
    }

    /// Closes the connection `name` and tells its client `reason`. Returns whether the connection
    /// existed. Closing another user's connection requires the administrator tag.
    ///
    /// # Errors
    /// Returns [`QueryError`], also if the connection may be on a broker that did not answer.
    pub async fn close_connection(&self, name: &str, reason: &str) -> Result<bool, QueryError> {
        let (name, reason) = (name.to_owned(), reason.to_owned());
        match self.call_stats(StatsRequest::CloseConnection { name, reason }).await? {
            StatsResponse::Closed(existed) => Ok(existed),
            other => Err(mismatch(other)),
        }
    }

    /// Counts the connections on each broker's AMQP, MQTT, STOMP and WebSocket ports. Requires the
    /// monitoring or administrator tag.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn port_loads(&self) -> Result<Page<PortLoad>, QueryError> {
        match self.call_stats(StatsRequest::PortLoads).await? {
            StatsResponse::PortLoads(page) => Ok(page),
            other => Err(mismatch(other)),
        }
    }

    /// The limits of the virtual hosts that the user may see, or of one, with their current use.
    /// They are followed by the user's own limits, or by those of all users for a monitoring user.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn limit_use(
        &self,
        virtual_host: Option<VirtualHost>,
    ) -> Result<Vec<LimitUse>, QueryError> {
        match self.call_stats(StatsRequest::Limits { virtual_host }).await? {
            StatsResponse::Limits(limits) => Ok(limits),
            other => Err(mismatch(other)),
        }
    }

    /// Closes some connections of one broker, so that their clients move. Requires the
    /// administrator tag, or for a dry run the monitoring tag.
    ///
    /// # Errors
    /// Returns [`QueryError`]. A request without an answer is not repeated, since that could close
    /// twice as many.
    pub async fn shed_connections(&self, request: &ShedRequest) -> Result<ShedOutcome, QueryError> {
        match self.call_once(Request::Stats(StatsRequest::Shed(request.clone()))).await? {
            Response::Stats(StatsResponse::Shed(outcome)) => Ok(outcome),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Lists the shovels and federation links of one virtual host, or of all. A monitoring user sees
    /// every link, and a policymaker those of its virtual hosts.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn links(&self, host: Option<&VirtualHost>) -> Result<Vec<LinkStats>, QueryError> {
        let request = |offset, _| StatsRequest::Links { virtual_host: host.cloned(), offset };
        let page_of = |response| match response {
            StatsResponse::Links(page) => Ok(page),
            other => Err(other),
        };
        Ok(self.collect(0, None, request, page_of).await?.items)
    }

    /// Repeats a listing request until it has `limit` rows or all of them.
    async fn collect<T>(
        &self,
        offset: u32,
        limit: Option<u32>,
        request: impl Fn(u32, Option<u32>) -> StatsRequest,
        page_of: impl Fn(StatsResponse) -> Result<Page<T>, StatsResponse>,
    ) -> Result<Page<T>, QueryError> {
        let mut all = Page::default();
        loop {
            let received = u32::try_from(all.items.len()).unwrap_or(u32::MAX);
            let (from, left) = (offset.saturating_add(received), limit.map(|max| max - received));
            let page = page_of(self.call_stats(request(from, left)).await?).map_err(mismatch)?;
            let rows = page.items.len() as u64;
            all.items.extend(page.items);
            (all.total, all.filtered) = (page.total, page.filtered);
            all.unanswered.extend(page.unanswered);
            let is_full = left.is_some_and(|left| rows >= u64::from(left));
            if rows == 0 || is_full || u64::from(from) + rows >= all.filtered {
                all.unanswered.sort_unstable();
                all.unanswered.dedup();
                return Ok(all);
            }
        }
    }

    async fn call_stats(&self, request: StatsRequest) -> Result<StatsResponse, CallError> {
        match self.call(Request::Stats(request)).await? {
            Response::Stats(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }
}

fn window(query: &ClientQuery, offset: u32, limit: Option<u32>) -> ClientQuery {
    let mut query = query.clone();
    (query.offset, query.limit) = (offset, limit);
    query
}

fn mismatch(response: StatsResponse) -> QueryError {
    unexpected(&Response::Stats(response)).into()
}
