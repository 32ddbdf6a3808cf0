//! MQTT sessions and retained messages: listing, deleting, saving and restoring them.

use std::time::Duration;

use std::ops::Range;

use bellwether_protocol::client::{
    MovedMessage, Request, Response, RetainedMessage, SessionSummary, SessionsRequest,
    SessionsResponse, SnapshotPart, TopicPage, TopicQuery, TopicTotals,
};
use bellwether_protocol::error::ErrorCode;
use bytes::Bytes;

use crate::client::Client;
use crate::cluster::Target;
use crate::error::{ManageError, unexpected};

/// How often an export or an import starts again after its broker was lost.
const RESTARTS_MAX: u32 = 3;

/// # Administration: MQTT sessions
impl Client {
    /// Counts the sessions and retained messages of every virtual host that has a topic log.
    /// Requires the monitoring tag.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn topic_totals(&self) -> Result<Vec<TopicTotals>, ManageError> {
        match self.call_sessions(SessionsRequest::Totals, &mut Target::Anywhere).await? {
            SessionsResponse::Totals(hosts) => Ok(hosts),
            other => Err(mismatch(other)),
        }
    }

    /// Lists the MQTT sessions whose client id or user contains the filter, by client id. Requires
    /// the monitoring tag.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn sessions(
        &self,
        query: TopicQuery,
    ) -> Result<TopicPage<SessionSummary>, ManageError> {
        let read = |response| match response {
            SessionsResponse::Sessions(page) => Ok(page),
            other => Err(mismatch(other)),
        };
        self.fill_page(query, SessionsRequest::Sessions, read).await
    }

    /// Lists the retained messages that match an MQTT topic filter, by topic. Requires `read` on
    /// `amq.topic`, without topic permissions.
    ///
    /// # Errors
    /// [`ManageError::Invalid`] for an invalid filter.
    pub async fn retained_messages(
        &self,
        query: TopicQuery,
    ) -> Result<TopicPage<RetainedMessage>, ManageError> {
        let read = |response| match response {
            SessionsResponse::Retained(page) => Ok(page),
            other => Err(mismatch(other)),
        };
        self.fill_page(query, SessionsRequest::Retained, read).await
    }

    /// Deletes an MQTT session with its messages, and closes its connection. Returns whether it
    /// existed. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`ManageError`]. A lost response is not retried, because a new session may have begun.
    pub async fn delete_session(&self, client_id: &str) -> Result<bool, ManageError> {
        Ok(self.delete_once(SessionsRequest::DeleteSession(client_id.to_owned())).await? > 0)
    }

    /// Deletes the MQTT sessions whose client id or user contains `filter`, and that have had no
    /// connection for at least `offline_for`. Returns their number, and with `dry_run` does nothing
    /// else. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`ManageError`]. Some sessions may have been deleted.
    pub async fn delete_offline_sessions(
        &self,
        filter: &str,
        offline_for: Duration,
        dry_run: bool,
    ) -> Result<u64, ManageError> {
        let filter = filter.to_owned();
        let offline_ms = u64::try_from(offline_for.as_millis()).unwrap_or(u64::MAX);
        self.delete_once(SessionsRequest::DeleteOffline { filter, offline_ms, dry_run }).await
    }

    /// Deletes the retained messages that match an MQTT topic filter, and returns their number.
    /// Requires `read` and `write` on `amq.topic`, without topic permissions.
    ///
    /// # Errors
    /// Returns [`ManageError`]. A lost response is not retried, because newer messages may match.
    pub async fn delete_retained(&self, filter: &str) -> Result<u64, ManageError> {
        self.delete_once(SessionsRequest::DeleteRetained(filter.to_owned())).await
    }

    /// A snapshot of the persistent sessions and the retained messages, which is empty if the
    /// virtual host has no topic log. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn export_sessions(&self) -> Result<Bytes, ManageError> {
        let mut snapshot = Vec::new();
        let collect = |offset: u64, bytes: &[u8]| {
            snapshot.truncate(offset as usize);
            snapshot.extend_from_slice(bytes);
            Ok::<(), ManageError>(())
        };
        self.export_sessions_with(collect).await?;
        Ok(snapshot.into())
    }

    /// [`Client::export_sessions`] for a snapshot that may not fit in memory. It passes each part
    /// and its offset to `write`, and returns the size. An offset of 0 starts the snapshot again.
    ///
    /// # Errors
    /// Returns [`ManageError`], or the error of `write`.
    pub async fn export_sessions_with<E: From<ManageError>>(
        &self,
        mut write: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<u64, E> {
        let mut transfer = Transfer::new(RESTARTS_MAX);
        loop {
            let request = SessionsRequest::Export { id: transfer.id, offset: transfer.offset };
            match self.call_sessions(request, &mut transfer.at).await {
                Ok(SessionsResponse::Exported(part)) => {
                    write(transfer.offset, &part.bytes)?;
                    transfer.offset += part.bytes.len() as u64;
                    if part.is_last() {
                        return Ok(transfer.offset);
                    }
                }
                Ok(other) => return Err(mismatch(other).into()),

                Err(error) => transfer = transfer.restarted(error)?,
            }
        }
    }

    /// Adds the sessions and retained messages of a snapshot that the virtual host lacks, and
    /// returns their number. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn import_sessions(&self, snapshot: &Bytes) -> Result<u64, ManageError> {
        let read = |range: Range<u64>| Ok(snapshot.slice(range.start as usize..range.end as usize));
        self.import_sessions_with(snapshot.len() as u64, read).await
    }

    /// [`Client::import_sessions`] for a snapshot of `total` bytes, whose parts come from `read`.
    ///
    /// # Errors
    /// Returns [`ManageError`], or the error of `read`.
    pub async fn import_sessions_with<E: From<ManageError>>(
        &self,
        total: u64,
        mut read: impl FnMut(Range<u64>) -> Result<Bytes, E>,
    ) -> Result<u64, E> {
        if total == 0 {
            return Ok(0);
        }
        let mut transfer = Transfer::new(RESTARTS_MAX);
        // The first part is empty, because only its answer says how large a part may be.
        let mut end = 0;
        loop {
            let Transfer { id, offset, .. } = transfer;
            let part = SnapshotPart { id, total, offset, bytes: read(offset..end)? };
            match self.call_sessions(SessionsRequest::Import(part), &mut transfer.at).await {
                Ok(SessionsResponse::Received(bytes_max)) => {
                    transfer.offset = end;
                    end = total.min(end + u64::from(bytes_max));
                }
                Ok(SessionsResponse::Changed(added)) => return Ok(added),
                Ok(other) => return Err(mismatch(other).into()),
                Err(error) => {
                    transfer = transfer.restarted(error)?;
                    end = 0;
                }
            }
        }
    }

    /// Stores a message in a session that was imported from RabbitMQ, as `bellwether migrate` does.
    /// A retry after a lost connection may store it twice. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`ManageError`], also if the session has ended or is full.
    pub async fn append_to_session(&self, message: MovedMessage) -> Result<(), ManageError> {
        self.call_sessions(SessionsRequest::Append(message), &mut Target::Anywhere).await.map(drop)
    }

    /// Joins the broker's pages, which may be short or empty.
    async fn fill_page<T>(
        &self,
        mut query: TopicQuery,
        request: impl Fn(TopicQuery) -> SessionsRequest,
        read: impl Fn(SessionsResponse) -> Result<TopicPage<T>, ManageError>,
    ) -> Result<TopicPage<T>, ManageError> {
        let (mut items, mut at) = (Vec::new(), Target::Anywhere);
        loop {
            let page = read(self.call_sessions(request(query.clone()), &mut at).await?)?;
            query.limit = query.limit.saturating_sub(page.items.len() as u32);
            items.extend(page.items);
            match page.next {
                Some(next) if query.limit > 0 => query.after = next,
                next => return Ok(TopicPage { items, next }),
            }
        }
    }

    async fn delete_once(&self, request: SessionsRequest) -> Result<u64, ManageError> {
        match result_of(self.call_once(Request::Sessions(Box::new(request))).await?)? {
            SessionsResponse::Changed(count) => Ok(count),
            other => Err(mismatch(other)),
        }
    }

    /// Sends a request to `at`, and points `at` to the broker that answered.
    async fn call_sessions(
        &self,
        request: SessionsRequest,
        at: &mut Target,
    ) -> Result<SessionsResponse, ManageError> {
        let found = self.call_at(Request::Sessions(Box::new(request)), at.clone()).await?;
        *at = Target::Broker(found.link.broker_address());
        result_of(found.response)
    }
}

/// One attempt at an export or an import.
struct Transfer {
    id: u64,
    at: Target,
    offset: u64,
    restarts_left: u32,
}

impl Transfer {
    fn new(restarts_left: u32) -> Transfer {
        Transfer { id: rand::random(), at: Target::Anywhere, offset: 0, restarts_left }
    }

    /// The next attempt, if a broker has reported that it lacks the earlier parts.
    fn restarted(self, error: ManageError) -> Result<Transfer, ManageError> {
        let is_stale = matches!(error, ManageError::Refused { code: ErrorCode::Stale, .. });
        self.restarts_left.checked_sub(1).filter(|_| is_stale).map(Transfer::new).ok_or(error)
    }
}

fn result_of(response: Response) -> Result<SessionsResponse, ManageError> {
    match response {
        Response::Sessions(response) => Ok(*response),
        other => Err(unexpected(&other).into()),
    }
}

fn mismatch(response: SessionsResponse) -> ManageError {
    unexpected(&Response::Sessions(Box::new(response))).into()
}
