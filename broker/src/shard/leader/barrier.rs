//! Commit barriers for relayed reads. Only committed messages are delivered or counted (guarantee
//! G4), but an AMQP client expects `basic.get` and a queue's counts to reflect what it did just
//! before. These reads therefore wait, in arrival order, for the records that precede them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_protocol::client::RelayCounts;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use tokio::sync::oneshot;

use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};

/// Maximum waiting requests for counts. Further ones get a retryable error. Pulls need no limit,
/// because at most one waits per consumer.
const COUNTS_MAX: usize = 16_384;

/// How long a read waits for the queue's dead letters to reach their target queues, so that the
/// client finds them there next. The limit keeps steady dead-lettering from blocking reads.
const DEAD_LETTER_WAIT_MAX: Duration = Duration::from_millis(100);

type CountsReply = oneshot::Sender<Result<RelayCounts, ErrorBody>>;

/// The reads that wait at a leader, oldest first.
#[derive(Default)]
pub(crate) struct Barriers(VecDeque<Barrier>);

struct Barrier {
    read: Read,
    since: Instant,
    /// The offset to apply first. It is set at the end of the turn in which the read arrived, once
    /// that turn's settles are appended.
    end: Option<Offset>,
}

enum Read {
    Pull { consumer: ConsumerKey, messages: u32 },
    Counts { committed: bool, reply: CountsReply },
}

impl Barriers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a relayed pull that does not wait for new messages.
    pub fn push_pull(&mut self, now: Instant, consumer: ConsumerKey, messages: u32) {
        self.0.push_back(Barrier {
            read: Read::Pull { consumer, messages },
            since: now,
            end: None,
        });
    }

    /// Removes a consumer's waiting pull, and returns whether it had one.
    pub fn remove_pull(&mut self, key: ConsumerKey) -> bool {
        let is_its = |read: &Read| matches!(read, Read::Pull { consumer, .. } if *consumer == key);
        let at = self.0.iter().position(|barrier| is_its(&barrier.read));
        at.and_then(|at| self.0.remove(at)).is_some()
    }

    /// Fails every read. The caller closes the consumers, which ends their pulls.
    pub fn fail(&mut self, error: &ErrorBody) {
        for barrier in self.0.drain(..) {
            match barrier.read {
                Read::Counts { reply, .. } => send_reply(reply, Err(error.clone())),
                Read::Pull { .. } => {}
            }
        }
    }
}

impl LocalQueue {
    /// Accepts a request for the queue's counts. [`LocalQueue::pass_barriers`] answers it.
    pub(crate) fn request_counts(
        &mut self,
        ctx: &ShardContext,
        touch: bool,
        committed: bool,
        reply: CountsReply,
    ) {
        if self.is_isolated(ctx) {
            return send_reply(reply, Err(self.isolated_error(ctx)));
        }
        let leads = self.replica.leader_epoch().is_some();
        // A new ephemeral queue serves after one local sync, which is sooner than any retry.
        let serves_soon = QueueKind::of(self.id).is_ephemeral();
        let Some(leader) = self
            .leader
            .as_mut()
            .filter(|one| leads && (one.serving || serves_soon) && !one.deleting)
        else {
            return send_reply(reply, Err(self.not_leader(ctx)));
        };
        if touch {
            leader.usage.restart(ctx.now);
        }
        if leader.barriers.0.len() >= COUNTS_MAX {
            let name = &self.definition.name;
            let text = format!("{COUNTS_MAX} requests wait for queue {name} to commit; try again");
            return send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, text)));
        }
        let read = Read::Counts { committed, reply };
        leader.barriers.0.push_back(Barrier { read, since: ctx.now, end: None });
    }

    /// Performs the reads that need not wait any longer. Runs last in a turn, so that they see
    /// neither expired messages nor those over the length limit.
    pub(crate) fn pass_barriers(&mut self, ctx: &mut ShardContext) {
        if !self.has_barriers() {
            return;
        }
        self.place_barriers(ctx);
        while let Some(read) = self.next_read(ctx.now) {
            match read {
                Read::Pull { consumer, messages } => {
                    self.start_pull(ctx, consumer, messages, false);
                    self.deliver(ctx);
                    self.answer_pulls();
                }
                Read::Counts { reply, .. } => {
                    let counts =
                        RelayCounts { ready: self.machine.waiting(), consumers: self.consumers() };
                    send_reply(reply, Ok(counts));
                }
            }
        }
    }

    pub(crate) fn has_barriers(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| !leader.barriers.is_empty())
    }

    /// Sets the offset that each read of this turn waits for.
    fn place_barriers(&mut self, ctx: &ShardContext) {
        let (log_end, pull_waits) = (ctx.logs.end(self.id), self.may_head_change());
        let Some(leader) = &mut self.leader else { return };
        for barrier in leader.barriers.0.iter_mut().rev().take_while(|one| one.end.is_none()) {
            let waits = match barrier.read {
                Read::Pull { .. } => pull_waits,
                Read::Counts { committed, .. } => committed,
            };
            barrier.end = Some(if waits { log_end } else { Offset(0) });
        }
    }

    /// Whether an uncommitted record may change which message is delivered next.
    fn may_head_change(&self) -> bool {
        let reorders = self.definition.limits.max_priority.is_some()
            || self.definition.behavior.is_quorum
            || self.has_length_limit();
        self.machine.has_uncommitted_requeues()
            || self.machine.has_uncommitted_messages() && (reorders || self.machine.ready() == 0)
    }

    /// Takes the oldest read if its records are applied.
    fn next_read(&mut self, now: Instant) -> Option<Read> {
        // A scheduled retry means that the dead letters are stuck, and waiting would not help.
        let transfers = self.has_pending_dead_letters() && self.next_transfer_at().is_none();
        let leader =
            self.leader.as_mut().filter(|leader| leader.knows_consumers() && !leader.deleting)?;
        let Barrier { since, end, .. } = leader.barriers.0.front()?;
        if (*end)? > self.machine.applied() || transfers && now < *since + DEAD_LETTER_WAIT_MAX {
            return None;
        }
        leader.barriers.0.pop_front().map(|barrier| barrier.read)
    }
}
