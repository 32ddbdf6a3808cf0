//! Requests to a queue's leader: counts, browse, purge and delete. Each is repeated until the
//! current leader answers.

use std::pin::pin;
use std::time::Duration;

use bellwether_protocol::client::{Browsed, RelayCounts, RelayRequest, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{BrokerIncarnation, OffsetRange, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::publishing_ids::PublisherName;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::Leadership;
use tokio::time::timeout;

use super::Relay;
use super::retry::{self, Backoff, REQUEST_TIMEOUT};

/// How long an answer may still take after the catalog shows the queue as deleted. The answer to a
/// delete races with that change.
const ANSWER_AFTER_DELETION_MAX: Duration = Duration::from_secs(2);

/// How long the local catalog may take to show a deletion that the leader has confirmed.
const CATALOG_LAG_MAX: Duration = Duration::from_secs(10);

/// The failed attempts of one request.
#[derive(Default)]
struct Failures {
    last: Option<ErrorBody>,
    /// One of the attempts may have taken effect.
    any_unknown: bool,
}

impl Relay {
    /// Counts a queue's ready messages and its consumers, once everything that its leader accepted
    /// earlier is committed. `touch` restarts the queue's expiry.
    ///
    /// # Errors
    /// The queue was deleted (`NoSuchQueue`), has stopped, or had no working leader for 60 s.
    pub async fn counts(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        touch: bool,
    ) -> Result<RelayCounts, ErrorBody> {
        self.request_counts(host, queue, touch, true).await
    }

    /// Reads the first messages in a range of offsets, up to about 1 MiB.
    ///
    /// # Errors
    /// As for [`Relay::counts`].
    pub async fn browse(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        range: OffsetRange,
    ) -> Result<Browsed, ErrorBody> {
        match self.ask_leader(host, queue, RelayRequest::Browse { queue, range }).await? {
            Response::Browsed(browsed) => Ok(browsed),
            other => Err(retry::unexpected_response(&other)),
        }
    }

    /// The last id that a stream has committed for a publisher, if it knows the publisher.
    ///
    /// # Errors
    /// As for [`Relay::counts`].
    pub async fn last_publishing_id(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        name: PublisherName,
    ) -> Result<Option<u64>, ErrorBody> {
        match self.ask_leader(host, queue, RelayRequest::LastPublishingId { queue, name }).await? {
            Response::LastPublishingId(id) => Ok(id),
            other => Err(retry::unexpected_response(&other)),
        }
    }

    /// Removes a queue's ready messages and returns their number. If the leader fails before it
    /// answers, the number leaves out what that leader removed.
    ///
    /// # Errors
    /// As for [`Relay::counts`].
    pub async fn purge(&self, host: &VirtualHost, queue: QueueId) -> Result<u64, ErrorBody> {
        match self.ask_leader(host, queue, RelayRequest::Purge { queue }).await? {
            Response::Purged { messages } => Ok(messages),
            other => Err(retry::unexpected_response(&other)),
        }
    }

    /// Deletes a queue and returns the number of its ready messages, or 0 if the leader's answer
    /// was lost. Afterwards the local catalog no longer has the queue.
    ///
    /// # Errors
    /// A condition was not met (`InUse`), or as for [`Relay::counts`].
    pub async fn delete(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, ErrorBody> {
        let request = RelayRequest::Delete { queue, if_unused, if_empty };
        let messages = match self.ask_leader(host, queue, request).await {
            Ok(Response::Purged { messages }) => messages,
            Ok(other) => return Err(retry::unexpected_response(&other)),
            Err(ErrorBody { code: ErrorCode::NoSuchQueue, outcome: Outcome::Unknown, .. }) => 0,
            Err(error) => return Err(error),
        };
        let gone = self.inner.leaders.until(queue, |leadership| leadership == Leadership::Deleted);
        if !QueueKind::of(queue).is_reply() && timeout(CATALOG_LAG_MAX, gone).await.is_err() {
            let text = "the queue was deleted, but this broker's metadata is out of date; \
                        connect to another broker";
            return Err(ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text));
        }
        Ok(messages)
    }

    pub async fn request_counts(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        touch: bool,
        committed: bool,
    ) -> Result<RelayCounts, ErrorBody> {
        let request = RelayRequest::Counts { queue, touch, committed };
        match self.ask_leader(host, queue, request).await? {
            Response::RelayCounts(counts) => Ok(counts),
            other => Err(retry::unexpected_response(&other)),
        }
    }

    pub(super) async fn ask_leader(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        request: RelayRequest,
    ) -> Result<Response, ErrorBody> {
        self.call_leader(host, queue, Box::new(Request::Relay(request))).await
    }

    /// Sends `request` to the queue's leader. An error's outcome is unknown if that of any attempt
    /// was (G11).
    pub(super) async fn call_leader(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        request: Box<Request>,
    ) -> Result<Response, ErrorBody> {
        let mut failures = Failures::default();
        // Boxed, to keep the futures of idle client connections small.
        let attempts = Box::pin(self.repeat(host, queue, &request, &mut failures));
        let answer = self.inner.shutdown.run_until_cancelled(timeout(REQUEST_TIMEOUT, attempts));
        match answer.await {
            Some(Ok(Err(error))) if failures.any_unknown => {
                Err(ErrorBody { outcome: Outcome::Unknown, ..error })
            }
            Some(Ok(answer)) => answer,
            Some(Err(_elapsed)) => Err(retry::timed_out(failures.last.as_ref())),
            None => Err(retry::shutting_down()),
        }
    }

    async fn repeat(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        request: &Request,
        failures: &mut Failures,
    ) -> Result<Response, ErrorBody> {
        let (leaders, mut backoff) = (&self.inner.leaders, Backoff::new());
        loop {
            let leadership = leaders.of(queue);
            let answer = match leadership {
                Leadership::Led(term) => self.attempt(term.incarnation, host, queue, request).await,
                Leadership::Vacant => Err(retry::no_leader()),
                Leadership::Stopped => self.attempt_stopped(host, queue, request).await,
                Leadership::Deleted => return Err(retry::queue_deleted()),
            };
            match answer {
                Err(mut error) if retry::is_transient(&error, queue) => {
                    if let Some(awaited) = leaders.cluster.awaited_brokers(queue) {
                        error.message = awaited;
                    }
                    failures.any_unknown |= error.outcome == Outcome::Unknown;
                    failures.last = Some(error);
                }
                answer => return answer,
            }
            backoff.wait(leaders, queue, leadership).await;
        }
    }

    /// A stopped queue can only be deleted, which this broker does itself.
    async fn attempt_stopped(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        request: &Request,
    ) -> Result<Response, ErrorBody> {
        let cluster = &self.inner.leaders.cluster;
        if !matches!(request, Request::Relay(RelayRequest::Delete { .. })) {
            return Err(cluster.stopped_error(queue));
        }
        let me = cluster.own_incarnation().ok_or_else(retry::no_leader)?;
        self.inner.connections.to(me, host).call(request.clone()).await
    }

    /// Asks one leader. Gives up when the catalog names another, because a frozen broker's socket
    /// stays open.
    async fn attempt(
        &self,
        leader: BrokerIncarnation,
        host: &VirtualHost,
        queue: QueueId,
        request: &Request,
    ) -> Result<Response, ErrorBody> {
        let connection = self.inner.connections.to(leader, host);
        let mut answer = pin!(connection.call(request.clone()));
        tokio::select! {
            biased;
            answer = &mut answer => return answer,
            () = self.inner.leaders.replaced(queue, leader) => {}
        }
        if self.inner.leaders.of(queue) == Leadership::Deleted
            && let Ok(answer) = timeout(ANSWER_AFTER_DELETION_MAX, answer).await
        {
            return answer;
        }
        Err(retry::leader_changed())
    }
}
