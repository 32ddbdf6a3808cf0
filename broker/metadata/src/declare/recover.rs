//! Unclean leader election on an operator's order, from the initial read to the read that confirms
//! its outcome.

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::client::{QueueSummary, Recover};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_replication::{ForceError, ForceRequest};
use bellwether_shard::shard::input::{ForceLeaderRequest, ShardInput};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::election_outcome::{ElectionOutcome, ForcedElection};
use super::Declarations;
use crate::cache::lookups::no_such_queue;
use crate::cache::refresh::{REQUEST_TIMEOUT, RETRY_DELAY, unavailable};
use crate::report::explain::SyncedState;
use crate::report::listings::summary;

impl Declarations {
    /// Unclean leader election: makes the local replica lead without the in-sync replicas, at the
    /// request of an operator who was shown the data loss.
    ///
    /// # Errors
    /// The queue has changed since the preview, or does not need recovery. The outcome is unknown
    /// if the coordinator connection was lost during the operation.
    pub async fn recover(
        &self,
        host: &VirtualHost,
        asked: Recover,
    ) -> Result<QueueSummary, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let id = self.catalog.resolve_queue(host, &asked.queue)?;
        let gone = || no_such_queue(host, &asked.queue);
        let read = self.catalog.read_state(id, deadline).await?.ok_or_else(gone)?;
        let shown = Version(asked.version.cast_signed());
        if read.version != shown {
            let what =
                format!("the queue's state is now at version {}", read.version.0.cast_unsigned());
            return Err(refusal(&ForceError::Changed { what }));
        }
        let proposal = &self.send_force_order(id, &read, &asked, deadline).await?;
        let order = ForcedElection { before: &read.state, version: shown, proposal };
        loop {
            let now = self.catalog.read_state(id, deadline).await.map_err(undecided)?;
            let Some(now) = now else { return Err(gone()) };
            match order.outcome(&now.state, now.version) {
                ElectionOutcome::Pending => {}
                ElectionOutcome::NotDone => {
                    let what = "another change to the queue was applied first".to_owned();
                    return Err(refusal(&ForceError::Changed { what }));
                }
                ElectionOutcome::Unknown => return Err(outcome_undeterminable(&asked.queue)),
                ElectionOutcome::Done => {
                    tracing::warn!(
                        queue = %asked.queue, queue.id = %id,
                        "an operator recovered the queue from the replica on this broker"
                    );
                    self.catalog.refresh_paths(vec![paths::queue_state(id)], deadline).await;
                    let tree = self.catalog.tree();
                    let (definition, ..) = tree.queue(id).ok_or_else(gone)?;
                    return Ok(summary(definition, &now.state));
                }
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(undecided(unavailable()));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends the order to the local replica. Returns the state that it proposed to the coordinator.
    async fn send_force_order(
        &self,
        id: QueueId,
        read: &SyncedState,
        asked: &Recover,
        deadline: Instant,
    ) -> Result<Box<QueueState>, ErrorBody> {
        let me = self.catalog.me();
        let given_up = |incarnation: &BrokerIncarnation| {
            asked.given_up.iter().any(|m| m.broker == incarnation.broker)
        };
        let incarnations = read
            .live
            .iter()
            .filter(|incarnation| incarnation.broker != me && given_up(incarnation));
        let must_reply = incarnations.copied().collect();
        let order = ForceRequest {
            version: read.version,
            last_epoch: asked.last_epoch.unwrap_or(Epoch(0)),
            log_end: asked.log_end,
            given_up: asked.given_up.clone(),
            must_reply,
            lost: asked.lost,
            maybe_more_lost: asked.more,
        };
        let gone = read.state.leader.filter(|leader| !read.live.contains(leader));
        let (reply, answered) = oneshot::channel();
        let (state, version) = (read.state.clone(), read.version);
        let input = ForceLeaderRequest { queue: id, state, version, gone, order, reply };
        let shard = self.catalog.shards().shard_of(id);
        self.catalog.shards().send(shard, ShardInput::Force(Box::new(input))).await;
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(outcome)) => outcome.map_err(|refused| refusal(&refused)),
            Ok(Err(_)) | Err(_) => Err(undecided(unavailable())),
        }
    }
}

fn refusal(refused: &ForceError) -> ErrorBody {
    let code = match refused {
        ForceError::Changed { .. } => ErrorCode::Changed,
        ForceError::InSync(_) | ForceError::NoReply(_) | ForceError::LeaderAlive(_) => {
            ErrorCode::InSyncCopyLives
        }
        ForceError::NotNeeded { .. } => ErrorCode::NothingToRecover,
        ForceError::Unusable { .. } => ErrorCode::CopyUnusable,
    };
    ErrorBody::not_done(code, refused.to_string())
}

/// The error for an order whose outcome later state changes have obscured.
fn outcome_undeterminable(queue: &QueueName) -> ErrorBody {
    let text = format!(
        "the state of queue {queue} has changed more than once since the recovery was requested, so \
         its outcome is unknown; check `queue explain`"
    );
    ErrorBody::unknown(ErrorCode::Changed, text)
}

/// The error for an order that was sent but whose outcome could not be read.
fn undecided(error: ErrorBody) -> ErrorBody {
    ErrorBody::unknown(ErrorCode::TimedOut, error.message)
}

mod election_outcome;
