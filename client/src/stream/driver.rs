//! The background task that keeps a reader attached to a replica of its stream.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{AttachReader, Request, Response};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::names::QueueName;

use super::state::Shared;
use crate::backoff::LoginRetries;
use crate::cluster::{Cluster, PrepareRequest, Target};
use crate::error::{CallError, ConsumeError, unexpected};
use crate::link::Link;

/// A broker that has just restarted may not know the stream yet, so it is asked twice.
const MISSING_STREAM_RETRY_DELAY: Duration = Duration::from_millis(300);

/// After this many requests for one attachment, the reader asks for the leader. The brokers may
/// keep naming a follower that this client cannot reach.
const ANY_REPLICA_REQUESTS_MAX: u32 = 3;

pub(super) struct Driver {
    pub cluster: Arc<Cluster>,
    pub shared: Arc<Shared>,
    pub stream: QueueName,
    pub prefetch: u32,
    pub prefetch_bytes: u64,
}

impl Driver {
    /// Reattaches whenever the attachment is lost, until the reader ends.
    pub async fn run(self) {
        tokio::select! {
            error = self.keep_attached() => self.shared.end(error),
            () = self.shared.ended() => {}
            () = self.shared.left() => self.shared.end(ConsumeError::Closed),
            () = self.cluster.closed() => self.shared.end(ConsumeError::Closed),
        }
        self.cluster.end_consumer(&*self.shared);
        // An attach that was under way when the reader ended may have succeeded.
        self.shared.detach();
    }

    /// Attaches, and returns the offset of the next message.
    pub async fn attach(&self, at: Target) -> Result<Offset, CallError> {
        match self.cluster.call_with(at, true, Attempts { driver: self, sent: 0 }).await?.response {
            Response::ReaderAttached(attached) => {
                self.shared.on_attached(attached);
                Ok(attached.progress.next)
            }
            other => {
                self.shared.detach();
                Err(unexpected(&other))
            }
        }
    }

    async fn keep_attached(&self) -> ConsumeError {
        let mut was_missing = false;
        let mut logins = LoginRetries::default();
        loop {
            let at = self.shared.lost().await.map_or(Target::Anywhere, Target::Broker);
            match self.attach(at).await {
                Ok(_) => (was_missing, logins) = (false, LoginRetries::default()),
                Err(CallError::DeadlineExceeded { last, .. } | CallError::Unknown(last)) => {
                    tracing::warn!(queue.name = %self.stream, obstacle = last, "no leader found yet");
                }
                Err(CallError::Refused(error))
                    if error.code == ErrorCode::NoSuchQueue && !was_missing =>
                {
                    was_missing = true;
                    tokio::time::sleep(MISSING_STREAM_RETRY_DELAY).await;
                }
                Err(CallError::Refused(error)) => {
                    let config = &self.cluster.config;
                    match logins.delay(&error, config, config.deadline) {
                        Some(delay) => tokio::time::sleep(delay).await,
                        None => return CallError::Refused(error).into(),
                    }
                }
                Err(CallError::Closed) => return ConsumeError::Closed,
            }
        }
    }
}

/// The requests for one attachment.
struct Attempts<'a> {
    driver: &'a Driver,
    sent: u32,
}

impl PrepareRequest for Attempts<'_> {
    fn prepare(&mut self, link: &Arc<Link>) -> Request {
        let Driver { shared, stream, prefetch, .. } = self.driver;
        let consumer = link.register_consumer(Arc::clone(shared));
        let (terms, claim) = shared.begin_attachment(link, consumer);
        self.sent += 1;
        let any_replica = terms.cursor.is_none() && self.sent <= ANY_REPLICA_REQUESTS_MAX;
        Request::AttachReader(Box::new(AttachReader {
            consumer,
            stream: stream.clone(),
            prefetch: *prefetch,
            prefetch_bytes: self.driver.prefetch_bytes,
            claim,
            terms,
            any_replica,
        }))
    }

    fn cancel(&mut self, _: &Arc<Link>, _: bool) {
        self.driver.shared.detach();
    }
}
