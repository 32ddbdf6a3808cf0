//! The background task that keeps a consumer attached to its queue's current leader, until the
//! consumer is closed or the queue is deleted.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{
    AttachConsumerWith, ConsumerAttached, ConsumerTerms, Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::ConsumerHandle;
use bellwether_protocol::names::QueueName;
use tokio::time::{Instant, timeout_at};

use super::inbox::{AttachOutcome, Inbox, Work};
use crate::backoff::{Backoff, LoginRetries};
use crate::cluster::{Cluster, PrepareRequest, Target};
use crate::error::{CallError, ConsumeError};
use crate::link::Link;
use crate::owned_queue::OwnedQueue;

/// Drives one consumer.
pub(super) struct Driver {
    pub(super) cluster: Arc<Cluster>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) queue: QueueName,
    pub(super) prefetch: u32,
    pub(super) prefetch_bytes: u64,
    pub(super) priority: i16,
    pub(super) terms: ConsumerTerms,
    /// Set for a reply queue or an ephemeral queue. The queue is deleted when the driver is dropped.
    pub(super) owned: Option<Arc<OwnedQueue>>,
    /// Whether a broker has reported the queue missing since the last successful attach.
    pub(super) queue_missing_once: bool,
    pub(super) logins: LoginRetries,
}

impl Driver {
    /// Attaches for the first time.
    pub(super) async fn start(&mut self) -> Result<(), CallError> {
        self.attach(self.default_target()).await.map(|_| ())
    }

    /// Where to attach when there is no leader hint.
    fn default_target(&self) -> Target {
        self.owned.as_ref().map_or(Target::Anywhere, |own| own.target())
    }

    /// Keeps the consumer attached until it is closed or has ended.
    pub(super) async fn run(mut self) {
        let (cluster, inbox) = (Arc::clone(&self.cluster), Arc::clone(&self.inbox));
        tokio::select! {
            () = self.keep_attached() => {}
            () = inbox.keep_pace() => {}
            () = inbox.check_expiry() => {}
            () = cluster.closed() => {}
        }
        cluster.end_consumer(&*inbox);
        inbox.on_driver_ended(ConsumeError::Closed);
    }

    async fn keep_attached(&mut self) {
        loop {
            match self.inbox.work() {
                Work::None => self.inbox.wait_for_work().await,
                Work::Ended => return,
                Work::Closed => return self.shut_down().await,
                Work::Reattach => self.reattach().await,
            }
        }
    }

    /// Waits for pending settles, reattaching if needed, then detaches, which requeues the
    /// messages that the application holds.
    async fn shut_down(&self) {
        let until = Instant::now() + self.cluster.config.deadline;
        if timeout_at(until, self.flush_settles()).await.is_err() {
            tracing::warn!(queue.name = %self.queue, "consumer closed with unconfirmed settles");
        }
        // The first release had to keep the messages of pending requeues, which may have come back.
        self.inbox.release_all();
        let Some((link, consumer)) = self.inbox.leave() else { return };
        // The response shows that the broker has the release, so the process may exit.
        let detached = link.call_without_slot(Request::DetachConsumer { consumer });
        if timeout_at(until, detached).await.is_err() {
            tracing::debug!(queue.name = %self.queue, "the detach was not answered");
        }
    }

    async fn flush_settles(&self) {
        while !self.inbox.settled_or_lost().await {
            if let Err(obstacle) = self.attach(Target::Anywhere).await {
                return tracing::warn!(queue.name = %self.queue, ?obstacle, "could not confirm pending settles");
            }
        }
    }

    /// Finds the leader and reattaches. The caller repeats this until it succeeds.
    async fn reattach(&mut self) {
        // End at once: while the client retried, others would still be told to publish to the lost
        // queue.
        if let Some(lost) = self.owned.as_ref().and_then(|own| own.lost_error()) {
            return self.inbox.end(CallError::Refused(lost).into());
        }
        let at = self.inbox.take_hint().map_or_else(|| self.default_target(), Target::Broker);
        let attached = tokio::select! {
            attached = self.attach(at) => attached,
            () = closed(&self.inbox) => return,
        };
        match attached {
            Ok(link) => {
                (self.queue_missing_once, self.logins) = (false, LoginRetries::default());
                tracing::debug!(queue.name = %self.queue, broker.id = %link.broker(), "consumer reattached");
            }
            Err(CallError::DeadlineExceeded { last, .. } | CallError::Unknown(last)) => {
                tracing::warn!(queue.name = %self.queue, obstacle = last, "no leader found yet");
            }
            // A broker that has just restarted may have stale metadata. Require a second "no such
            // queue" before ending the stream, to avoid stopping an application needlessly.
            Err(CallError::Refused(error))
                if error.code == ErrorCode::NoSuchQueue && !self.queue_missing_once =>
            {
                self.queue_missing_once = true;
                tracing::debug!(queue.name = %self.queue, %error.message, "queue not found, retrying once");
                self.pause(MISSING_QUEUE_RETRY_DELAY).await;
            }
            Err(CallError::Refused(error)) => {
                let config = &self.cluster.config;
                match self.logins.delay(&error, config, config.deadline) {
                    Some(delay) => self.pause(delay).await,
                    None => self.inbox.end(CallError::Refused(error).into()),
                }
            }
            Err(CallError::Closed) => self.inbox.end(ConsumeError::Closed),
        }
    }

    /// Sleeps, unless the consumer is closed meanwhile.
    async fn pause(&self, delay: Duration) {
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = closed(&self.inbox) => {}
        }
    }

    async fn attach(&self, at: Target) -> Result<Arc<Link>, CallError> {
        let mut backoff = Backoff::default();
        let mut at = at;
        loop {
            let (link, attached) = self.request_attach(at).await?;
            let attached = self.inbox.on_attached(attached);
            if attached == AttachOutcome::Done {
                self.cluster.config.monitor.note_leader(&self.queue, link.broker());
                return Ok(link);
            }
            if let Some((link, consumer)) = self.inbox.detach("attached elsewhere") {
                link.send_and_forget(Request::DetachConsumer { consumer });
            }
            if attached == AttachOutcome::AnotherQueue {
                // This is certain, so end the stream now. The first error wins over any reported
                // later.
                self.inbox.end(CallError::Refused(redeclared_error(&self.queue)).into());
                return Err(CallError::Closed);
            }
            // This leader does not know yet that it was deposed.
            tracing::debug!(queue.name = %self.queue, "attached to a deposed leader");
            tokio::time::sleep(backoff.next()).await;
            at = Target::Anywhere;
        }
    }

    async fn request_attach(&self, at: Target) -> Result<(Arc<Link>, ConsumerAttached), CallError> {
        let attach = Attach { driver: self, handle: None };
        let found = self.cluster.call_with(at, true, attach).await?;
        match found.response {
            Response::ConsumerAttached(attached) => Ok((found.link, attached)),
            other => {
                self.inbox.detach("attaching failed");
                Err(CallError::Unknown(format!(
                    "unexpected response to an attach request: {other:?}"
                )))
            }
        }
    }
}

/// The attach request for a consumer.
struct Attach<'a> {
    driver: &'a Driver,
    handle: Option<ConsumerHandle>,
}

impl PrepareRequest for Attach<'_> {
    fn prepare(&mut self, link: &Arc<Link>) -> Request {
        let consumer = link.register_consumer(Arc::clone(&self.driver.inbox));
        self.handle = Some(consumer);
        self.driver.inbox.attach(link, consumer);
        let Driver { queue, prefetch, prefetch_bytes, priority, terms, .. } = self.driver;
        let (queue, claim) = (queue.clone(), self.driver.inbox.claim());
        let (prefetch, prefetch_bytes, priority) = (*prefetch, *prefetch_bytes, *priority);
        let attach = AttachConsumerWith {
            consumer,
            queue,
            prefetch,
            prefetch_bytes,
            claim,
            priority,
            terms: *terms,
        };
        Request::AttachConsumerWithHistory(attach, self.driver.inbox.history())
    }

    fn cancel(&mut self, link: &Arc<Link>, unanswered: bool) {
        // The broker may have attached the consumer, and begun to deliver.
        if unanswered {
            self.driver.inbox.release_all();
        }
        self.driver.inbox.detach("attaching failed");
        if let Some(consumer) = self.handle.take().filter(|_| unanswered) {
            link.send_and_forget(Request::DetachConsumer { consumer });
        }
    }
}

/// The delay before retrying after "no such queue".
const MISSING_QUEUE_RETRY_DELAY: Duration = Duration::from_millis(300);

fn redeclared_error(queue: &QueueName) -> ErrorBody {
    let message = format!("queue {queue} was deleted and redeclared");
    ErrorBody::not_done(ErrorCode::NoSuchQueue, message)
}

async fn closed(inbox: &Inbox) {
    while inbox.work() != Work::Closed {
        inbox.wait_for_work().await;
    }
}
