//! Keeps a stream's reader without a cursor on the best replica: the follower that the catalog
//! names, or the leader while there is none or that follower fails.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use tokio::time::{Instant, sleep, sleep_until};

use super::shared::{DetachGuard, Shared};
use crate::relay::state::{AttachmentId, Event};

/// How long a follower has to answer. One that is merely waiting for its leader refuses sooner.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);

/// The time on the leader after a follower has failed. It doubles with each further failure,
/// because an attempt interrupts the deliveries.
const FALLBACK_MIN: Duration = Duration::from_secs(1);
const FALLBACK_MAX: Duration = Duration::from_mins(1);
/// A follower that has served for this long starts again from [`FALLBACK_MIN`].
const STABLE_AFTER: Duration = Duration::from_secs(30);

pub(super) struct ReplicaChoice {
    /// No follower is tried before this time.
    fallback_until: Instant,
    next_fallback: Duration,
    /// The attachment that the reader has left for a better one. It keeps the stream in use until
    /// the next one is accepted.
    previous: Option<DetachGuard>,
}

impl ReplicaChoice {
    pub fn new() -> ReplicaChoice {
        ReplicaChoice {
            fallback_until: Instant::now(),
            next_fallback: FALLBACK_MIN,
            previous: None,
        }
    }

    /// Attaches to `leader` or a follower, and returns the reason once that attachment is over.
    /// Only the leader's refusal can end the subscription.
    pub async fn stay_attached(
        &mut self,
        shared: &Arc<Shared>,
        leader: BrokerIncarnation,
    ) -> ErrorBody {
        let leaders = &shared.relay.inner.leaders;
        let fallback_until = self.fallback_until;
        let follower = leaders
            .cluster
            .read_follower(shared.queue)
            .filter(|_| Instant::now() >= fallback_until);
        let attachment = shared.attach(follower.unwrap_or(leader));
        let attached_at = Instant::now();
        let is_silent = async {
            sleep(ATTACH_TIMEOUT).await;
            if shared.read(|state| state.attached().is_some()) {
                pending::<()>().await;
            }
        };
        let has_better_replica = async {
            accepted(shared, attachment).await;
            self.previous = None;
            sleep_until(fallback_until).await;
            leaders.read_follower_changed(shared.queue, follower).await;
        };
        let has_failed = tokio::select! {
            () = shared.lost(attachment) => true,
            () = is_silent, if follower.is_some() => true,
            // A follower that is isolated with its old leader would not notice.
            () = leaders.replaced(shared.queue, leader) => false,
            () = has_better_replica => {
                self.previous = shared.detach_later();
                false
            }
        };
        shared.handle_event(attachment, Event::Lost(replica_changed()));
        shared.detach(None);
        let error = shared.read(|state| state.failure().cloned()).unwrap_or_else(replica_changed);
        if has_failed && follower.is_some() {
            if attached_at.elapsed() >= STABLE_AFTER {
                self.next_fallback = FALLBACK_MIN;
            }
            self.fallback_until = Instant::now() + self.next_fallback;
            self.next_fallback = (self.next_fallback * 2).min(FALLBACK_MAX);
            return ErrorBody { code: ErrorCode::NotLeader, ..error };
        }
        error
    }
}

async fn accepted(shared: &Shared, attachment: AttachmentId) {
    shared.wait(|state| (state.attached() == Some(attachment)).then_some(())).await;
}

fn replica_changed() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::NotLeader, "the reader is moving to another replica")
}
