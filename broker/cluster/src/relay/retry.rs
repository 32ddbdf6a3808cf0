//! When and for how long the relay retries, and the errors with which it gives up.

use std::time::Duration;

use bellwether_protocol::client::Response;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::Leadership;
use tokio::time::Instant;

use super::leaders::Leaders;

/// How long a request follows leader changes before it fails.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The delay between attempts: a quarter of the time spent on the current leader, so that a
/// short wait stays short.
pub(super) struct Backoff {
    since: Instant,
}

impl Backoff {
    pub fn new() -> Backoff {
        Backoff { since: Instant::now() }
    }

    /// Waits before the next attempt. Returns `true` at once if the leadership is no longer `seen`.
    pub async fn wait(&mut self, leaders: &Leaders, queue: QueueId, seen: Leadership) -> bool {
        let delay = (self.since.elapsed() / 4).clamp(BACKOFF_MIN, BACKOFF_MAX);
        let changed = tokio::time::timeout(delay, leaders.changed(queue, seen)).await.is_ok();
        if changed {
            self.since = Instant::now();
        }
        changed
    }
}

/// Whether a leader's error may go away without anyone's intervention.
pub(super) fn is_transient(error: &ErrorBody, queue: QueueId) -> bool {
    match error.code {
        // Only the local catalog decides that a queue is deleted, because the leader's may lag
        // behind a declaration. In-memory queues are in no catalog.
        ErrorCode::NoSuchQueue => !QueueKind::of(queue).is_reply(),
        // The leader closed the consumer while the frame was in transit.
        ErrorCode::NoSuchConsumer | ErrorCode::Stale => true,
        // The native client would try another broker, but only the leader can serve the relay.
        ErrorCode::BrokerLimit => false,
        code => code.is_worth_retrying(),
    }
}

pub(super) fn queue_deleted() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::NoSuchQueue, "the queue was deleted")
}

pub(super) fn no_leader() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::NotLeader, "the queue has no leader")
}

pub(super) fn leader_changed() -> ErrorBody {
    ErrorBody::unknown(ErrorCode::NotLeader, "the queue's leader changed before it answered")
}

pub(super) fn shutting_down() -> ErrorBody {
    ErrorBody::unknown(ErrorCode::ShuttingDown, "this broker is stopping; connect to another")
}

/// The error after [`REQUEST_TIMEOUT`]. `last` is the most recent failure.
pub(super) fn timed_out(last: Option<&ErrorBody>) -> ErrorBody {
    let text = format!(
        "the queue was unavailable for {} s ({}); check the cluster's health and try again",
        REQUEST_TIMEOUT.as_secs(),
        last.map_or("its leader did not answer", |error| &error.message)
    );
    ErrorBody::unknown(ErrorCode::TimedOut, text)
}

pub(super) fn unexpected_response(response: &Response) -> ErrorBody {
    let text = format!("the queue's leader sent an unexpected response: {response:?}");
    ErrorBody::unknown(ErrorCode::Internal, text)
}
