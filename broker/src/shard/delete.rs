//! A leader that stops for the deletion of its queue, and goes on when nothing came of it.

use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use tokio::sync::oneshot;

use super::guard::Guard;
use super::input::Deletable;
use super::queue::{LocalQueue, answer};
use super::tools::Tools;

/// How long a delete waits for what is in its way. Less than a client waits for its answer, so that it hears of it.
const WAITS_FOR: Duration = Duration::from_secs(5);

/// A delete that is asked for.
pub(crate) struct AskedDelete {
    pub if_unused: bool,
    pub if_empty: bool,
    /// It goes because nobody uses it.
    pub by_itself: bool,
    pub reply: oneshot::Sender<Result<Deletable, ErrorBody>>,
}

/// One that waits; nothing has stopped for it yet.
pub(crate) struct HeldDelete {
    pub asked: AskedDelete,
    until: Instant,
}

/// What a delete waits for.
enum InTheWay {
    /// A change of the queue's state that the coordinator has not decided on. What the delete names is the version of the state: it would be refused.
    Undecided,
    /// Messages that were moved to other queues, which do not have them yet. Whoever moved them was told that they are safe (promise G1).
    Moved,
}

impl LocalQueue {
    /// Stops the leader, if the queue may be deleted; what is in the way of that may be over in a moment, and is waited for.
    pub fn prepare_delete(&mut self, tools: &mut Tools, asked: AskedDelete) {
        if self.is_to_be_deleted() {
            // One at a time: when the first is refused the leader goes on, and what it then confirms must not be deleted by the second.
            let words = format!("queue {} is being deleted already", self.definition.name);
            return answer(asked.reply, Err(ErrorBody::not_done(ErrorCode::InUse, words)));
        }
        if let Some(in_the_way) = self.in_the_way_of_delete()
            && let Some(leader) = &mut self.leader
        {
            if let InTheWay::Moved = in_the_way {
                tools.guards.held(Guard::MovedNotDeleted);
            }
            leader.held_delete = Some(HeldDelete { asked, until: tools.now + WAITS_FOR });
            return;
        }
        let checked = self.may_be_deleted(tools, asked.if_unused, asked.if_empty);
        let checked = checked.and_then(|deletable| match asked.by_itself {
            true => self.is_still_unused(tools.now).map(|()| deletable),
            false => Ok(Deletable { declared: None, ..deletable }),
        });
        if checked.is_ok()
            && let Some(leader) = &mut self.leader
        {
            // A leader that went on confirming could confirm into the deleted queue.
            leader.deleting = true;
            tools.environment.leases.lapse(&leader.lease);
        }
        answer(asked.reply, checked);
    }

    fn in_the_way_of_delete(&self) -> Option<InTheWay> {
        self.replica.leads()?;
        match (self.replica.changes_state(), self.machine.is_moving()) {
            (true, _) => Some(InTheWay::Undecided),
            (false, true) => Some(InTheWay::Moved),
            (false, false) => None,
        }
    }

    fn may_be_deleted(
        &self,
        tools: &Tools,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<Deletable, ErrorBody> {
        let name = &self.definition.name;
        match (&self.leader, self.state_version(), self.replica.leads()) {
            (Some(leader), Some(version), Some(epoch)) if leader.serves => {
                let counts = self.machine.counts();
                let unsettled = counts.ready + counts.delivered + counts.dead_letters_waiting;
                if if_unused && !leader.consumers.is_empty() {
                    let words = format!(
                        "queue {name} has consumers ({}) and is not deleted; close them, or delete it without if_unused",
                        leader.consumers.len()
                    );
                    Err(ErrorBody::not_done(ErrorCode::InUse, words))
                } else if if_empty && unsettled > 0 {
                    let words = format!(
                        "queue {name} holds messages ({unsettled}) and is not deleted; consume them, or delete it without if_empty"
                    );
                    Err(ErrorBody::not_done(ErrorCode::InUse, words))
                } else {
                    Ok(Deletable { version, epoch, declared: Some(self.declared) })
                }
            }
            _ => Err(self.not_leader(tools)),
        }
    }

    /// Whether it has stopped for a delete, or is about to.
    pub(super) fn is_to_be_deleted(&self) -> bool {
        let leader = self.leader.as_ref();
        leader.is_some_and(|leader| leader.deleting || leader.held_delete.is_some())
    }

    /// Whether a delete waits for something.
    pub(super) fn waits_to_delete(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.held_delete.is_some())
    }

    /// What a delete waited for may be over.
    pub(super) fn take_held_delete(&mut self, tools: &mut Tools) {
        if !self.waits_to_delete() {
            return;
        }
        let in_the_way = self.in_the_way_of_delete();
        let Some(leader) = &mut self.leader else { return };
        let waits = |held: &mut HeldDelete| in_the_way.is_some() && tools.now < held.until;
        let Some(held) = leader.held_delete.take_if(|held| !waits(held)) else { return };
        match in_the_way {
            None => self.prepare_delete(tools, held.asked),
            Some(in_the_way) => answer(held.asked.reply, Err(in_the_way.explain(self))),
        }
    }

    pub fn delete_decided(&mut self, tools: &mut Tools, epoch: Epoch, deleted: bool) {
        // A later leadership may have stopped for another delete.
        if let Some(leader) = &mut self.leader
            && leader.epoch == epoch
            && !deleted
        {
            leader.deleting = false;
            self.renew_lease(tools);
            self.take_held(tools);
        }
        // When it was deleted the tombstone is read next, and ends the replica.
        tools.reread(self.id);
        tools.touch(self.id);
    }
}

impl InTheWay {
    /// Why nothing was deleted.
    fn explain(&self, queue: &LocalQueue) -> ErrorBody {
        let name = &queue.definition.name;
        match self {
            InTheWay::Undecided => {
                let words = format!(
                    "the coordinator has not decided on a change of queue {name}'s state yet, which has to be known before it is deleted; nothing was deleted: try again"
                );
                ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, words)
            }
            InTheWay::Moved => {
                let words = format!(
                    "messages that were moved from queue {name} are on their way to other queues, which do not take them yet; nothing was deleted: make room there, or delete those queues, which brings the messages back, then try again"
                );
                ErrorBody::not_done(ErrorCode::InUse, words)
            }
        }
    }
}
