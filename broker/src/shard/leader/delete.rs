//! Queue deletion on the leader: stops serving before the delete, and resumes if the delete fails.

use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use tokio::sync::oneshot;

use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::DeletePermit;
use crate::shard::queue::{LocalQueue, send_reply};

/// How long a blocked delete waits. Shorter than the client's request timeout, so that the client
/// receives the error.
const DELETE_WAIT_MAX: Duration = Duration::from_secs(5);

/// A request to prepare the queue for deletion.
pub(crate) struct DeleteRequest {
    pub if_unused: bool,
    pub if_empty: bool,
    /// An auto-delete of an unused queue.
    pub automatic: bool,
    pub reply: oneshot::Sender<Result<DeletePermit, ErrorBody>>,
}

/// A blocked delete. The leader keeps serving while it waits.
pub(crate) struct HeldDelete {
    pub request: DeleteRequest,
    until: Instant,
}

/// What blocks a delete.
enum DeleteBlocker {
    /// A state change is pending in the coordinator. The delete is conditional on the state's
    /// version and would be rejected.
    PendingStateChange,
    /// Moved messages have not reached their target queues, though the move was already confirmed
    /// (guarantee G1).
    PendingMoves,
}

impl LocalQueue {
    /// Stops the leader if the queue may be deleted. A blocked delete waits for up to
    /// `DELETE_WAIT_MAX`.
    pub fn prepare_delete(&mut self, ctx: &mut ShardContext, request: DeleteRequest) {
        self.append_settles(ctx);
        if self.is_delete_pending() {
            // One delete at a time. If the first fails, the leader resumes, and a second must not
            // delete what it confirms then.
            let text = format!("queue {} is already being deleted", self.definition.name);
            return send_reply(request.reply, Err(ErrorBody::not_done(ErrorCode::InUse, text)));
        }
        if let Some(blocker) = self.delete_blocker()
            && let Some(leader) = &mut self.leader
        {
            if let DeleteBlocker::PendingMoves = blocker {
                ctx.guards.held(Guard::MovedNotDeleted);
            }
            leader.held_delete = Some(HeldDelete { request, until: ctx.now + DELETE_WAIT_MAX });
            return;
        }
        let checked = self.check_deletable(ctx, request.if_unused, request.if_empty);
        let checked = checked.and_then(|deletable| match request.automatic {
            true => self.check_still_unused(ctx.now).map(|()| deletable),
            false => Ok(DeletePermit { declared: None, ..deletable }),
        });
        if checked.is_ok()
            && let Some(leader) = &mut self.leader
        {
            // Stop confirming, or a message could be confirmed into the deleted queue.
            leader.deleting = true;
            ctx.environment.leases.suspend(&leader.lease);
        }
        send_reply(request.reply, checked);
    }

    fn delete_blocker(&self) -> Option<DeleteBlocker> {
        self.replica.leader_epoch()?;
        match (self.replica.has_pending_cas(), self.machine.is_moving()) {
            (true, _) => Some(DeleteBlocker::PendingStateChange),
            (false, true) => Some(DeleteBlocker::PendingMoves),
            (false, false) => None,
        }
    }

    fn check_deletable(
        &self,
        ctx: &ShardContext,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<DeletePermit, ErrorBody> {
        let name = &self.definition.name;
        if if_unused || if_empty {
            self.check_takeover_is_over()?;
        }
        match (&self.leader, self.state_version(), self.replica.leader_epoch()) {
            (Some(leader), Some(version), Some(epoch)) if leader.serving => {
                let counts = self.machine.counts();
                let unsettled = match self.definition.amqp {
                    Some(_) => self.machine.waiting(),
                    None => counts.ready + counts.delivered + counts.dead_letters_waiting,
                };
                if if_unused && leader.active.count() > 0 {
                    let text = format!(
                        "queue {name} has consumers ({}) and is not deleted; close them, or delete it without if_unused",
                        leader.active.count()
                    );
                    Err(ErrorBody::not_done(ErrorCode::InUse, text))
                } else if if_unused && self.may_still_be_used(ctx.now) {
                    let text = format!(
                        "queue {name} is not deleted yet: its consumers may be reconnecting, or its dead letters are waiting; it deletes itself once it is unused"
                    );
                    Err(ErrorBody::not_done(ErrorCode::InUse, text))
                } else if if_empty && unsettled > 0 {
                    let text = format!(
                        "queue {name} holds messages ({unsettled}) and is not deleted; consume them, or delete it without if_empty"
                    );
                    Err(ErrorBody::not_done(ErrorCode::InUse, text))
                } else {
                    Ok(DeletePermit { version, epoch, declared: Some(self.declared) })
                }
            }
            _ => Err(self.not_leader(ctx)),
        }
    }

    /// Whether an auto-delete queue without consumers must be kept for now. An AMQP connection asks
    /// for the delete when its consumer leaves, which may be right after a failover (G1).
    fn may_still_be_used(&self, now: Instant) -> bool {
        let Some(leader) = self.leader.as_ref().filter(|_| self.definition.lifetime.auto_delete)
        else {
            return false;
        };
        let has_had_consumer = self.definition.used && leader.usage.expects_consumers(now);
        has_had_consumer || !leader.held_attaches.is_empty() || self.has_pending_dead_letters()
    }

    /// Whether the leader has stopped for a delete or holds a blocked one.
    pub(crate) fn is_delete_pending(&self) -> bool {
        let leader = self.leader.as_ref();
        leader.is_some_and(|leader| leader.deleting || leader.held_delete.is_some())
    }

    pub(crate) fn has_held_delete(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.held_delete.is_some())
    }

    /// Continues a held delete once it is unblocked, or fails it at its deadline.
    pub(crate) fn process_held_delete(&mut self, ctx: &mut ShardContext) {
        if !self.has_held_delete() {
            return;
        }
        let blocker = self.delete_blocker();
        let Some(leader) = &mut self.leader else { return };
        let waits = |held: &mut HeldDelete| blocker.is_some() && ctx.now < held.until;
        let Some(held) = leader.held_delete.take_if(|held| !waits(held)) else { return };
        match blocker {
            None => self.prepare_delete(ctx, held.request),
            Some(blocker) => send_reply(held.request.reply, Err(blocker.to_error(self))),
        }
    }

    pub fn delete_decided(&mut self, ctx: &mut ShardContext, epoch: Epoch, deleted: bool) {
        // Check the epoch: a later leader term may have stopped for another delete.
        if let Some(leader) = &mut self.leader
            && leader.epoch == epoch
            && !deleted
        {
            leader.deleting = false;
            self.renew_lease(ctx);
            self.process_held_requests(ctx);
        }
        // If the delete succeeded, the refresh finds the tombstone, which removes the replica.
        ctx.refresh_metadata(self.id);
        ctx.touch(self.id);
    }
}

impl DeleteBlocker {
    /// The error for a delete that stayed blocked.
    fn to_error(&self, queue: &LocalQueue) -> ErrorBody {
        let name = &queue.definition.name;
        match self {
            DeleteBlocker::PendingStateChange => {
                let text = format!(
                    "the coordinator has not decided a pending state change of queue {name}; nothing was deleted: try again"
                );
                ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
            }
            DeleteBlocker::PendingMoves => {
                let text = format!(
                    "messages moved from queue {name} have not been accepted by their target queues yet; nothing was deleted: free capacity in those queues, or delete them to bring the messages back, then try again"
                );
                ErrorBody::not_done(ErrorCode::InUse, text)
            }
        }
    }
}
