//! Confirms: the requests whose records are appended but not committed. Each is answered when its
//! record is committed and applied (guarantees G1 and G3), or with an unknown outcome (G11).
//!
//! A deduplicating exchange also routes a message before it confirms it. The removal of a route
//! could otherwise overtake a confirmed message (G1).

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_protocol::client::{BacklogResponse, BackupResponse};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::names::QueueName;
use bellwether_queue::RoutingPoint;
use tokio::sync::oneshot;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::{ConsumerKey, PublishOrigin};
use crate::shard::request::{Reply, send_reply};

/// A consumer and the number of one of its settles.
pub(crate) type SettleId = (ConsumerKey, u64);

/// A settle whose outcome is unknown, with the error for its consumer.
pub(crate) type UnknownSettle = (SettleId, ErrorBody);

/// A request that waits for a commit.
pub enum Waiter {
    Publish {
        origin: Arc<dyn PublishOrigin>,
        token: u64,
    },
    Settle(SettleId),
    Purge {
        reply: oneshot::Sender<Result<u64, ErrorBody>>,
    },
    /// A change of this many scheduled messages or cursors.
    Change {
        messages: u64,
        reply: Reply<BacklogResponse>,
    },
    LastPublishingId {
        id: Option<u64>,
        reply: Reply<Option<u64>>,
    },
    Backup {
        response: Box<BackupResponse>,
        reply: Reply<BackupResponse>,
    },
}

impl Waiter {
    fn is_abandoned(&self) -> bool {
        matches!(self, Waiter::Purge { reply } if reply.is_closed())
    }
}

/// The waiting requests of one term.
#[derive(Default)]
pub(super) struct CommitWaits {
    /// In log order, each with the offset up to which the log must be committed.
    waiting: VecDeque<(Offset, Waiter)>,
    /// The committed publishes to a deduplicating exchange, oldest first.
    unrouted: VecDeque<Unrouted>,
    /// The message counts of committed purges, for their waiters.
    purged: VecDeque<u64>,
}

struct Unrouted {
    point: RoutingPoint,
    /// The transfer that was in progress when routing reached `point`. It must end too.
    last_transfer: Option<Seq>,
    origin: Arc<dyn PublishOrigin>,
    token: u64,
}

impl CommitWaits {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Frees the space that a burst of requests has left, which no pool counts.
    pub fn release_spare_capacity(&mut self) {
        if self.waiting.is_empty() {
            self.waiting.shrink_to_fit();
            self.unrouted.shrink_to_fit();
        }
    }

    /// Whether any client still waits for an answer.
    pub fn has_clients(&self) -> bool {
        !self.unrouted.is_empty() || self.waiting.iter().any(|(_, waiter)| !waiter.is_abandoned())
    }

    pub fn purged(&mut self, messages: u64) {
        self.purged.push_back(messages);
    }

    /// Drops the counts of purges from earlier epochs, which have no waiters here.
    pub fn forget_earlier_purges(&mut self) {
        self.purged.clear();
    }

    /// Reports an unknown outcome to every waiter, giving `why` as the reason. Returns the settles.
    pub fn fail(
        &mut self,
        ctx: &mut ShardContext,
        name: &QueueName,
        why: &str,
    ) -> Vec<UnknownSettle> {
        let mut settles = Vec::new();
        for Unrouted { origin, token, .. } in self.unrouted.drain(..) {
            ctx.outcome(&origin, token, Err(unconfirmed(name, why)));
        }
        for (end, waiter) in std::mem::take(&mut self.waiting) {
            ctx.guards.held(Guard::UncommittedReportedAsUnknown);
            match waiter {
                Waiter::Publish { origin, token } => {
                    ctx.outcome(&origin, token, Err(unconfirmed(name, why)));
                }
                Waiter::Settle(settle) => {
                    let text =
                        format!("queue {name}: {why}; the settle may or may not have been applied");
                    settles.push((settle, ErrorBody::unknown(ErrorCode::Unsettled, text)));
                }
                Waiter::Backup { reply, .. } => {
                    let text = format!("queue {name}: {why}; send the request again");
                    send_reply(reply, Err(ErrorBody::unknown(ErrorCode::NotLeader, text)));
                }
                Waiter::LastPublishingId { reply, .. } => {
                    let text = format!("queue {name}: {why}; send the request again");
                    send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, text)));
                }
                Waiter::Change { reply, .. } => {
                    let text =
                        format!("queue {name}: {why}; the change may or may not have been applied");
                    send_reply(reply, Err(ErrorBody::unknown(ErrorCode::NotLeader, text)));
                }
                Waiter::Purge { reply } => {
                    let text =
                        format!("queue {name}: {why}; the purge may or may not have been applied");
                    send_reply(reply, Err(ErrorBody::unknown(ErrorCode::NotLeader, text)));
                    // Purge counts are matched to waiters in order, so leave a placeholder for a
                    // purge that commits later.
                    let (reply, _) = oneshot::channel();
                    self.waiting.push_back((end, Waiter::Purge { reply }));
                }
            }
        }
        settles
    }
}

impl ReplicatedLog {
    /// Answers `waiter` once the log is committed up to `end`.
    pub fn wait_for_commit(&mut self, ctx: &mut ShardContext, end: Offset, waiter: Waiter) {
        if let Some(term) = &mut self.term {
            term.waits.waiting.push_back((end, waiter));
        }
        ctx.touch(self.id);
    }

    /// Confirms the requests whose records are committed and applied. Returns the settles among
    /// them, which the service must confirm.
    #[must_use]
    pub fn confirm_committed(&mut self, ctx: &mut ShardContext) -> Vec<SettleId> {
        let committed = self.replica.log().high_watermark.min(self.machine.applied());
        if let Some(term) = &mut self.term {
            term.traced.committed(ctx, &self.definition, committed);
        }
        let mut settles = Vec::new();
        if self.is_deleting() {
            return settles;
        }
        let awaits_routing = self.rules.confirms_after_routing(self);
        let Some(term) = &mut self.term else { return settles };
        let CommitWaits { waiting, unrouted, purged } = &mut term.waits;
        while waiting.front().is_some_and(|(end, _)| *end <= committed)
            && let Some((_, waiter)) = waiting.pop_front()
        {
            match waiter {
                Waiter::Publish { origin, token } if awaits_routing => {
                    let point = self.machine.undelayed_messages();
                    unrouted.push_back(Unrouted { point, last_transfer: None, origin, token });
                }
                Waiter::Publish { origin, token } => ctx.outcome(&origin, token, Ok(())),
                Waiter::Settle(settle) => settles.push(settle),
                Waiter::Backup { response, reply } => send_reply(reply, Ok(*response)),
                Waiter::LastPublishingId { id, reply } => send_reply(reply, Ok(id)),
                Waiter::Change { messages, reply } => {
                    send_reply(reply, Ok(BacklogResponse::Changed { messages }));
                }
                Waiter::Purge { reply } => {
                    send_reply(reply, Ok(purged.pop_front().unwrap_or_default()));
                }
            }
        }
        settles
    }

    /// Confirms the publishes that a deduplicating exchange has routed.
    pub fn confirm_routed(&mut self, ctx: &mut ShardContext) {
        if self.term.as_ref().is_none_or(|term| term.waits.unrouted.is_empty())
            || self.is_deleting()
        {
            return;
        }
        let routed = self.machine.routed_messages();
        let Some(term) = &mut self.term else { return };
        let transfer = self.machine.current_transfer_start();
        let mut done = 0;
        for publish in &mut term.waits.unrouted {
            let is_routed = publish.last_transfer.is_some()
                || routed.is_some_and(|routed| routed.covers(publish.point));
            if !is_routed {
                break;
            }
            publish.last_transfer = publish.last_transfer.or(transfer);
            if transfer.is_none() || publish.last_transfer != transfer {
                done += 1;
            }
        }
        for Unrouted { origin, token, .. } in term.waits.unrouted.drain(..done) {
            ctx.outcome(&origin, token, Ok(()));
        }
    }
}

fn unconfirmed(name: &QueueName, why: &str) -> ErrorBody {
    let text = format!(
        "queue {name}: {why} after the message was appended; it may be stored. Send it again with \
         the same sequence number"
    );
    ErrorBody::unknown(ErrorCode::Unconfirmed, text)
}
