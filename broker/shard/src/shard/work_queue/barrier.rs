//! Commit barriers for relayed reads. Only committed messages are delivered or counted (guarantee
//! G4), but an AMQP client expects `basic.get` and a queue's counts to reflect what it did just
//! before. These reads therefore wait, in arrival order, for the records that precede them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_protocol::client::RelayCounts;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;

use super::consumers::Consumers;
use super::dead_letter::DeadLetters;
use super::length_limit::has_length_limit;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::request::{Reply, send_reply};

/// Maximum waiting requests for counts. Further ones get a retryable error. Pulls need no limit,
/// because at most one waits per consumer.
const COUNTS_MAX: usize = 16_384;

/// How long a read waits for the queue's dead letters to reach their target queues, so that the
/// client finds them there next. The limit keeps steady dead-lettering from blocking reads.
const DEAD_LETTER_WAIT_MAX: Duration = Duration::from_millis(100);

/// The reads that wait at a leader, oldest first.
#[derive(Default)]
pub(super) struct Barriers(VecDeque<Barrier>);

struct Barrier {
    read: Read,
    since: Instant,
    /// The offset to apply first. It is set at the end of the turn in which the read arrived, once
    /// that turn's settles are appended.
    end: Option<Offset>,
}

enum Read {
    Pull { consumer: ConsumerKey, messages: u32 },
    Counts { committed: bool, reply: Reply<RelayCounts> },
}

impl Read {
    fn waits(&self, pull_waits: bool) -> bool {
        match self {
            Read::Pull { .. } => pull_waits,
            Read::Counts { committed, .. } => *committed,
        }
    }
}

impl Barriers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a read of this turn will wait for a commit, which must include the earlier settles.
    pub fn awaits_settles(&self, log: &ReplicatedLog) -> bool {
        let mut arrived = self.0.iter().rev().take_while(|one| one.end.is_none());
        arrived.any(|one| one.read.waits(may_head_change(log)))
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

    /// Adds a request for the queue's counts.
    pub fn push_counts(
        &mut self,
        log: &ReplicatedLog,
        now: Instant,
        committed: bool,
        reply: Reply<RelayCounts>,
    ) {
        if self.0.len() >= COUNTS_MAX {
            let name = log.name();
            let text = format!("{COUNTS_MAX} requests wait for queue {name} to commit; try again");
            return send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, text)));
        }
        self.0.push_back(Barrier {
            read: Read::Counts { committed, reply },
            since: now,
            end: None,
        });
    }

    /// Performs the reads that need not wait any longer. Runs last in a turn, so that they see
    /// neither expired messages nor those over the length limit.
    pub fn pass(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        consumers: &mut Consumers,
        dead_letters: &DeadLetters,
    ) -> Result<(), Fault> {
        if self.is_empty() {
            return Ok(());
        }
        self.place(log, ctx);
        while let Some(read) = self.next_read(log, ctx.now, dead_letters) {
            match read {
                Read::Pull { consumer, messages } => {
                    consumers.start_pull(log, ctx, consumer, messages, false);
                    consumers.deliver(log, ctx)?;
                    consumers.answer_pulls(log);
                }
                Read::Counts { reply, .. } => {
                    let ready = log.machine().waiting();
                    let consumers = consumers.count();
                    let has_demand = log.machine().has_demand();
                    send_reply(
                        reply,
                        Ok(RelayCounts { ready, consumers, has_demand, stream_end: 0 }),
                    );
                }
            }
        }
        Ok(())
    }

    /// Sets the offset that each read of this turn waits for.
    fn place(&mut self, log: &ReplicatedLog, ctx: &ShardContext) {
        let pulls = self.0.iter().filter(|one| matches!(one.read, Read::Pull { .. }));
        let pull_waits = may_head_change(log) || may_unblock_group(log, || pulls.count() as u64);
        let log_end = ctx.logs.end(log.id());
        for barrier in self.0.iter_mut().rev().take_while(|one| one.end.is_none()) {
            barrier.end = Some(if barrier.read.waits(pull_waits) { log_end } else { Offset(0) });
        }
    }

    /// Takes the oldest read if its records are applied.
    fn next_read(
        &mut self,
        log: &ReplicatedLog,
        now: Instant,
        dead_letters: &DeadLetters,
    ) -> Option<Read> {
        if !log.knows_consumers() || log.is_deleting() {
            return None;
        }
        let transfers = dead_letters.is_advancing(log);
        let Barrier { since, end, .. } = self.0.front()?;
        if (*end)? > log.machine().applied() || transfers && now < *since + DEAD_LETTER_WAIT_MAX {
            return None;
        }
        self.0.pop_front().map(|barrier| barrier.read)
    }
}

/// Whether an uncommitted record may change which message is delivered next.
fn may_head_change(log: &ReplicatedLog) -> bool {
    let reorders = log.definition().limits.max_priority.is_some()
        || log.definition().behavior.is_quorum
        || has_length_limit(log.definition());
    log.machine().has_uncommitted_requeues()
        || log.machine().has_uncommitted_messages() && (reorders || log.machine().ready() == 0)
}

/// Whether one of the waiting `pulls` would find no message, although the commit of a settle or a
/// removal may make the next one of a group ready (guarantee G14).
fn may_unblock_group(log: &ReplicatedLog, pulls: impl FnOnce() -> u64) -> bool {
    log.definition().behavior.group_by.is_some() && log.machine().ready() < pulls()
}
