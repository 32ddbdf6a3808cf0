//! The task that keeps a subscription attached to its queue's current leader, and detaches it at
//! the end. `replica_choice` diverts a stream's reader to followers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_shard::publish::Leadership;
use bellwether_shard::shard::input::Closing;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, warn};

use super::replica_choice::ReplicaChoice;
use super::shared::Shared;
use crate::relay::retry::{self, Backoff};
use crate::relay::state::{Event, SubscriptionState};

/// How long closing a subscription may take.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long one leader may refuse to attach a subscription again before it ends. An exclusive
/// consumer conflicts with its own previous attachment until the leader notices the broken
/// connection, and a stopped leader is usually replaced.
const REFUSED_MAX: Duration = Duration::from_secs(30);

/// After an attachment that lasted this long, retries start afresh.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Drives the subscription until it ends or `closing` is cancelled. Drops `_finished` once it has
/// detached.
pub(super) async fn run(shared: Arc<Shared>, closing: CancellationToken, _finished: DropGuard) {
    shared.relay.inner.subscriptions.insert(&shared);
    let error = tokio::select! {
        biased;
        () = shared.relay.inner.shutdown.cancelled() => retry::shutting_down(),
        () = flush_when_closing(&shared, &closing) => {
            ErrorBody::not_done(ErrorCode::NoSuchConsumer, "the subscription was closed")
        }
        error = keep_attached(&shared) => error,
    };
    let is_shutdown = shared.relay.inner.is_closing_clients.load(Ordering::Acquire);
    let delivered = shared.read(SubscriptionState::delivered);
    shared.detach(delivered.map(|delivered| Closing { delivered, is_shutdown }));
    shared.end(error);
    shared.relay.inner.subscriptions.remove(&shared);
}

/// Detaching requeues the unsettled messages, so it waits for the settles, if necessary across a
/// failover.
async fn flush_when_closing(shared: &Shared, closing: &CancellationToken) {
    closing.cancelled().await;
    if timeout(CLOSE_TIMEOUT, shared.flush()).await.is_err() {
        warn!(
            queue.id = %shared.queue,
            "a relayed consumer closed with unconfirmed settles; its messages may be redelivered"
        );
    }
}

/// Attaches again whenever the attachment is lost. Returns the error that ends the subscription.
async fn keep_attached(shared: &Arc<Shared>) -> ErrorBody {
    let (leaders, queue) = (&shared.relay.inner.leaders, shared.queue);
    let (mut backoff, mut refused_since) = (Backoff::new(), None);
    let mut choice = shared.read(SubscriptionState::may_use_follower).then(ReplicaChoice::new);
    loop {
        let leadership = leaders.of(queue);
        let leader = match leadership {
            Leadership::Led(term) => term.incarnation,
            Leadership::Vacant => {
                leaders.changed(queue, leadership).await;
                (backoff, refused_since) = (Backoff::new(), None);
                continue;
            }
            Leadership::Stopped => return leaders.cluster.stopped_error(queue),
            Leadership::Deleted => return retry::queue_deleted(),
        };
        let started = Instant::now();
        let error = match &mut choice {
            Some(choice) => Box::pin(choice.stay_attached(shared, leader)).await,
            None => stay_attached(shared, leader).await,
        };
        debug!(queue.id = %queue, reason = %error.message, "a relayed consumer is not attached");
        if shared.read(|state| state.ended().is_some()) {
            return error;
        }
        if started.elapsed() >= STABLE_AFTER {
            (backoff, refused_since) = (Backoff::new(), None);
        }
        if !retry::is_transient(&error, queue)
            && (error.code == ErrorCode::NoSuchQueue
                || shared.read(SubscriptionState::link_id).is_some()
                || !shared.read(SubscriptionState::has_ever_attached)
                || refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSED_MAX)
        {
            return error;
        }
        if backoff.wait(leaders, queue, leadership).await {
            refused_since = None;
        }
    }
}

/// Attaches to `leader`, and returns the reason once that attachment is over. It does not wait for
/// the connection to fail, because a frozen leader's socket stays open.
async fn stay_attached(shared: &Arc<Shared>, leader: BrokerIncarnation) -> ErrorBody {
    let relay = &shared.relay.inner;
    let attachment = shared.attach(leader);
    tokio::select! {
        () = shared.lost(attachment) => {}
        () = relay.leaders.replaced(shared.queue, leader) => {
            shared.handle_event(attachment, Event::Lost(retry::leader_changed()));
        }
    }
    shared.detach(None);
    shared.read(|state| state.failure().cloned()).unwrap_or_else(retry::leader_changed)
}
