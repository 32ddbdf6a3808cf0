//! Answers operators' requests for sessions and retained messages from this broker's hubs. The
//! caller has checked the permissions.

mod export;
mod import;
mod moved;
mod pages;
mod replay;
mod transfers;

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{
    RetainedMessage, SessionsRequest, SessionsResponse, SnapshotPart, TopicPage, TopicQuery,
    TopicTotals,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::names::VirtualHost;
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::metrics::limits::Stored;
use bellwether_telemetry::metrics::topics::TopicSample;
use bellwether_topics::Machine;
use bytes::Bytes;
use export::Export;
use import::Import;
pub use pages::response_size;
use tokio::time::{sleep, timeout};
use transfers::{Transfers, stale};

use super::{TopicLog, Topics, contents, offline, unavailable};

/// The size of a page or of a snapshot's part, unless frames are smaller.
const PART_BYTES_MAX: usize = 512 * 1024;

/// How long a listing waits for the log. The connection's other lookups wait behind it.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long any other request waits for the log.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// No MQTT string is longer, so no session has a longer client id.
const CLIENT_ID_BYTES_MAX: usize = u16::MAX as usize;

pub struct TopicOperator {
    topics: Topics,
    exports: Transfers<Export>,
    imports: Transfers<Import>,
}

impl TopicOperator {
    pub fn new(topics: Topics) -> Arc<TopicOperator> {
        Arc::new(TopicOperator { topics, exports: Transfers::new(), imports: Transfers::new() })
    }

    /// Keeps the gauges current.
    pub async fn keep_sampling(self: Arc<Self>, metrics: Arc<Metrics>) {
        loop {
            metrics.topics.store(Arc::new(self.samples()));
            let stored = self.topics.totals().into_iter().map(|(host, totals)| {
                (host, Stored { messages: totals.messages, bytes: totals.disk_bytes })
            });
            metrics.limits.topic_logs.store(Arc::new(stored.collect()));
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    pub async fn answer(
        &self,
        host: &VirtualHost,
        request: SessionsRequest,
        frame_bytes_max: usize,
    ) -> Result<SessionsResponse, ErrorBody> {
        let bytes_max = PART_BYTES_MAX.min(frame_bytes_max / 2);
        let work = self.execute(host, request, bytes_max);
        timeout(REQUEST_TIMEOUT, work).await.unwrap_or_else(|_| Err(unavailable()))
    }

    async fn execute(
        &self,
        host: &VirtualHost,
        request: SessionsRequest,
        bytes_max: usize,
    ) -> Result<SessionsResponse, ErrorBody> {
        match request {
            SessionsRequest::Totals => Ok(SessionsResponse::Totals(self.totals())),
            SessionsRequest::Sessions(query) => {
                let expiry_max_ms = offline::expiry_max_ms(&self.topics.0.service);
                let page = self.read(host, |machine| {
                    pages::sessions(machine, &query, bytes_max, expiry_max_ms)
                });
                page.await.map(SessionsResponse::Sessions)
            }
            SessionsRequest::Retained(query) => {
                pages::check_filter(&query.filter)?;
                self.retained(host, &query, bytes_max).await.map(SessionsResponse::Retained)
            }
            SessionsRequest::DeleteSession(client_id) => match self.working_log(host).await? {
                Some(log) if client_id.len() <= CLIENT_ID_BYTES_MAX => {
                    let existed = log.remove_session(&client_id).await?;
                    Ok(SessionsResponse::Changed(u64::from(existed)))
                }
                _ => Ok(SessionsResponse::Changed(0)),
            },
            SessionsRequest::DeleteOffline { filter, offline_ms, dry_run } => {
                let count = match self.working_log(host).await? {
                    Some(log) => offline::remove(&log.hub, filter, offline_ms, dry_run).await?,
                    None => 0,
                };
                Ok(SessionsResponse::Changed(count))
            }
            SessionsRequest::DeleteRetained(filter) => {
                pages::check_filter(&filter)?;
                match self.working_log(host).await? {
                    Some(log) => log.remove_retained(&filter).await.map(SessionsResponse::Changed),
                    None => Ok(SessionsResponse::Changed(0)),
                }
            }
            SessionsRequest::Export { id, offset } => {
                let part = self.export(host, id, offset, bytes_max).await;
                part.map(SessionsResponse::Exported).map_err(not_done)
            }
            SessionsRequest::Append(message) => {
                moved::append(self.working_log(host).await?, message).await?;
                Ok(SessionsResponse::Changed(1))
            }
            SessionsRequest::Import(part) => self.import(host, part, bytes_max).await,
        }
    }

    fn totals(&self) -> Vec<TopicTotals> {
        self.samples().into_iter().map(|sample| sample.totals).collect()
    }

    fn samples(&self) -> Vec<TopicSample> {
        let mut hosts = self.topics.totals();
        hosts.sort_by(|(one, _), (other, _)| one.cmp(other));
        // The hub of a deleted log may still run beside its successor's.
        hosts.dedup_by(|(one, _), (other, _)| one == other);
        let samples = hosts.into_iter().map(|(host, totals)| TopicSample {
            dropped: totals.dropped,
            totals: pages::totals((host, totals)),
        });
        samples.collect()
    }

    /// Reads the current state. The result for a virtual host without a log is the default.
    async fn read<T: Default>(
        &self,
        host: &VirtualHost,
        read: impl FnOnce(&Machine) -> T,
    ) -> Result<T, ErrorBody> {
        let reading = async {
            match self.topics.existing(host).await? {
                Some(log) => log.read(read).await,
                None => Ok(T::default()),
            }
        };
        let text = "the topic log does not commit; see `bellwether cluster status`";
        match timeout(LIST_TIMEOUT, reading).await {
            Ok(result) => result.map_err(not_done),
            Err(_elapsed) => Err(ErrorBody::not_done(ErrorCode::TimedOut, text)),
        }
    }

    async fn retained(
        &self,
        host: &VirtualHost,
        query: &TopicQuery,
        bytes_max: usize,
    ) -> Result<TopicPage<RetainedMessage>, ErrorBody> {
        let (mut page, messages) =
            self.read(host, |it| pages::retained(it, query, bytes_max)).await?;
        let Some(log) = self.topics.existing(host).await.map_err(not_done)? else {
            return Ok(page);
        };
        let contents = contents::read_current(&log.hub, messages).await.map_err(not_done)?;
        for (row, (_, content)) in page.items.iter_mut().zip(contents) {
            pages::add_body(row, &content.map(|it| it.body).unwrap_or_default());
        }
        Ok(page)
    }

    /// The log, if it commits. A deletion that waited in a stalled log could take effect much later.
    async fn working_log(&self, host: &VirtualHost) -> Result<Option<TopicLog>, ErrorBody> {
        self.read(host, |_| ()).await?;
        self.topics.existing(host).await.map_err(not_done)
    }

    async fn export(
        &self,
        host: &VirtualHost,
        id: u64,
        offset: u64,
        bytes_max: usize,
    ) -> Result<SnapshotPart, ErrorBody> {
        let mut export = match self.exports.take(host, id) {
            Some(export) => export,
            None if offset > 0 => return Err(stale()),
            None => match self.working_log(host).await {
                Ok(Some(log)) => Export::pinned(log.hub).await?,
                Ok(None) => return Ok(SnapshotPart { id, total: 0, offset, bytes: Bytes::new() }),
                Err(_stalled) => Export::of(replay::idle_hub(&self.topics.0, host).await?).await?,
            },
        };
        let part = export.part(id, offset, bytes_max).await?;
        if !part.is_last() {
            self.exports.hold(host, id, export);
        }
        Ok(part)
    }

    async fn import(
        &self,
        host: &VirtualHost,
        part: SnapshotPart,
        bytes_max: usize,
    ) -> Result<SessionsResponse, ErrorBody> {
        let mut import = match self.imports.take(host, part.id) {
            Some(import) => import,
            None if part.offset > 0 => return Err(stale()),
            None => {
                let log = self.topics.open(host).await.map_err(not_done)?;
                Import::begin(log).await
            }
        };
        import.append(&part).await.map_err(not_done)?;
        if part.is_last() {
            return import.finish().await.map(SessionsResponse::Changed);
        }
        self.imports.hold(host, part.id, import);
        Ok(SessionsResponse::Received(bytes_max as u32))
    }
}

/// For a failure before anything was changed.
fn not_done(error: ErrorBody) -> ErrorBody {
    ErrorBody { outcome: Outcome::NotDone, ..error }
}
