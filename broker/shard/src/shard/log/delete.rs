//! Queue deletion on the leader: stops serving before the delete, and resumes if the delete fails.

use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use bellwether_protocol::names::QueueName;
use bellwether_replication::{Effect, Event};
use tokio::sync::oneshot;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::DeletePermit;
use crate::shard::request::send_reply;

/// How long a blocked delete waits. Shorter than the client's request timeout, so that the client
/// receives the error.
const DELETE_WAIT_MAX: Duration = Duration::from_secs(5);

/// A request to prepare the queue for deletion.
pub(crate) struct DeleteRequest {
    pub if_unused: bool,
    pub if_empty: bool,
    /// An auto-delete of an unused queue.
    pub automatic: bool,
    /// An AMQP client asks, and not the native protocol, the CLI or the HTTP API.
    pub is_amqp: bool,
    pub reply: oneshot::Sender<Result<DeletePermit, ErrorBody>>,
}

/// The progress of a delete within one leader term.
#[derive(Default)]
pub(super) struct Deletion {
    /// The queue is being deleted: nothing is accepted, confirmed or delivered.
    stopped: bool,
    /// A blocked delete and its deadline. The leader keeps serving while it waits.
    held: Option<(DeleteRequest, Instant)>,
}

impl Deletion {
    /// Fails the blocked delete, if there is one.
    pub fn refuse(&mut self, error: &ErrorBody) {
        if let Some((request, _)) = self.held.take() {
            send_reply(request.reply, Err(error.clone()));
        }
    }
}

/// What blocks a delete.
enum DeleteBlocker {
    /// A state change is pending in the coordinator. The delete is conditional on the state's
    /// version and would be rejected.
    PendingStateChange,
    /// Moved messages have not reached their target queues, though the move was already confirmed
    /// (guarantee G1).
    PendingMoves,
    /// The same for the messages of steps (guarantee G31). New steps wait meanwhile.
    StepMessages,
}

impl ReplicatedLog {
    /// Stops the leader if the queue may be deleted. `check` tests the request's conditions. A
    /// blocked delete waits for up to `DELETE_WAIT_MAX`.
    pub fn prepare_delete(
        &mut self,
        ctx: &mut ShardContext,
        request: DeleteRequest,
        check: impl FnOnce(&ReplicatedLog, &DeleteRequest) -> Result<(), ErrorBody>,
    ) {
        if self.is_delete_pending() {
            // One delete at a time. If the first fails, the leader resumes, and a second must not
            // delete what it confirms then.
            let text = format!("queue {} is already being deleted", self.definition.name);
            return send_reply(request.reply, Err(ErrorBody::not_done(ErrorCode::InUse, text)));
        }
        if let Some(blocker) = self.delete_blocker(ctx)
            && let Some(term) = &mut self.term
        {
            if let DeleteBlocker::PendingMoves | DeleteBlocker::StepMessages = blocker {
                ctx.guards.held(Guard::DeletionWaitsForMessageTransfer);
            }
            term.deletion.held = Some((request, ctx.now + DELETE_WAIT_MAX));
            return;
        }
        let permit = self.delete_permit(ctx, &request);
        let checked = permit.and_then(|permit| check(self, &request).map(|()| permit));
        if checked.is_ok()
            && let Some(term) = &mut self.term
        {
            // Stop confirming, or a message could be confirmed into the deleted queue.
            term.deletion.stopped = true;
            ctx.environment.leases.suspend(term.lease());
        }
        send_reply(request.reply, checked);
    }

    fn delete_blocker(&self, ctx: &ShardContext) -> Option<DeleteBlocker> {
        self.replica.leader_epoch()?;
        // Full queues of a closed virtual host could otherwise wait for each other for ever.
        let awaits_steps = self.machine.has_step_messages()
            && !ctx.environment.dead_letters.is_deleting_host(&self.definition.virtual_host);
        match (self.replica.has_pending_cas(), self.machine.is_moving()) {
            (true, _) => Some(DeleteBlocker::PendingStateChange),
            (false, true) => Some(DeleteBlocker::PendingMoves),
            (false, false) => awaits_steps.then_some(DeleteBlocker::StepMessages),
        }
    }

    fn delete_permit(
        &self,
        ctx: &ShardContext,
        request: &DeleteRequest,
    ) -> Result<DeletePermit, ErrorBody> {
        if request.if_unused || request.if_empty {
            self.check_takeover_is_over()?;
        }
        match (self.replica.state(), self.replica.leader_epoch()) {
            (Some((_, version)), Some(epoch)) if self.is_serving() => {
                let declared = request.automatic.then_some(self.declared);
                Ok(DeletePermit { version, epoch, declared })
            }
            _ => Err(self.not_leader(ctx)),
        }
    }

    /// Whether the leader has stopped for a delete.
    pub fn is_deleting(&self) -> bool {
        self.term.as_ref().is_some_and(|term| term.deletion.stopped)
    }

    /// Whether the leader has stopped for a delete or holds a blocked one.
    pub fn is_delete_pending(&self) -> bool {
        self.is_deleting() || self.has_held_delete()
    }

    pub fn has_held_delete(&self) -> bool {
        self.term.as_ref().is_some_and(|term| term.deletion.held.is_some())
    }

    /// Returns a held delete once it is unblocked, or fails it at its deadline.
    pub fn take_unblocked_delete(&mut self, ctx: &ShardContext) -> Option<DeleteRequest> {
        if !self.has_held_delete() {
            return None;
        }
        let blocker = self.delete_blocker(ctx);
        let held = &mut self.term.as_mut()?.deletion.held;
        let (request, _) = held.take_if(|(_, until)| blocker.is_none() || ctx.now >= *until)?;
        let Some(blocker) = blocker else { return Some(request) };
        send_reply(request.reply, Err(blocker.to_error(&self.definition.name)));
        None
    }

    /// Resumes after the coordinator rejected the delete that was permitted in `epoch`. Returns
    /// whether it did: a later leader term may have stopped for another delete.
    pub fn cancel_delete(&mut self, ctx: &ShardContext, epoch: Epoch) -> bool {
        let Some(term) = self.term.as_mut().filter(|term| term.epoch() == epoch) else {
            return false;
        };
        term.deletion.stopped = false;
        self.renew_lease(ctx);
        true
    }

    /// Stops the replica of a deleted queue. Returns the effects that tell its peers, without those
    /// that would report a fault or write to the coordinator, where the queue no longer exists.
    #[must_use]
    pub fn stop_deleted(&mut self, ctx: &ShardContext) -> Vec<Effect> {
        if self.replica.stop_reason().is_some() {
            ctx.environment.metrics.queues_stopped.subtract(1);
        }
        let mut effects =
            self.step(ctx, Event::InvariantViolated { why: "it was deleted".to_owned() });
        effects.retain(|effect| !matches!(effect, Effect::Stopped { .. } | Effect::Cas { .. }));
        effects
    }
}

impl DeleteBlocker {
    /// The error for a delete that stayed blocked.
    fn to_error(&self, name: &QueueName) -> ErrorBody {
        match self {
            DeleteBlocker::PendingStateChange => {
                let text = format!(
                    "the coordinator has not decided a pending state change of queue {name}; \
                     nothing was deleted: try again"
                );
                ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
            }
            DeleteBlocker::PendingMoves => {
                let text = format!(
                    "messages moved from queue {name} have not been accepted by their target \
                     queues yet; nothing was deleted: free capacity in those queues, or delete \
                     them to bring the messages back, then try again"
                );
                ErrorBody::not_done(ErrorCode::InUse, text)
            }
            DeleteBlocker::StepMessages => {
                let text = format!(
                    "messages that the steps of queue {name} have published have not been accepted \
                     by their target queues yet; nothing was deleted: free capacity in those \
                     queues, or delete them to give the messages up, then try again"
                );
                ErrorBody::not_done(ErrorCode::InUse, text)
            }
        }
    }
}
