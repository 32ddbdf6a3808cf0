//! Leader isolation (network partition): the leader reaches neither the coordinator nor any in-sync
//! follower. Another broker may lead by now and nothing can commit here, so clients are redirected.
//! The leader does not resign: if the coordinator is down for everyone, nobody else can be elected,
//! and returning followers resume where they were.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::sync::oneshot;

use super::{CommitWait, HeldSettle, Leader, Waiter, handover_error};
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};

/// The reason given for unknown outcomes.
const LEADER_ISOLATED: &str = "its leader was isolated from the other replicas";

impl Leader {
    /// Whether any request is waiting or any consumer is attached.
    fn has_clients(&self) -> bool {
        let settles = |held: &HeldSettle| matches!(held, HeldSettle::Settle(_));
        let is_waited_for = |waiting: &CommitWait| !waiting.waiter.is_abandoned();
        !self.held_publishes.is_empty()
            || !self.held_attaches.is_empty()
            || !self.barriers.is_empty()
            || self.held_settles.iter().any(settles)
            || self.waiting.iter().any(is_waited_for)
            || self.consumers.values().any(|consumer| !consumer.detaching)
    }
}

impl Waiter {
    fn is_abandoned(&self) -> bool {
        matches!(self, Waiter::Purge { reply } if reply.is_closed())
    }
}

impl LocalQueue {
    /// Whether this leader has lost both the coordinator and all in-sync followers.
    pub fn is_isolated(&self, ctx: &ShardContext) -> bool {
        !ctx.coordinator_reachable && self.replica.has_no_isr_follower(ctx.now)
    }

    /// The `NotLeader` error for a request that an isolated leader rejects before appending.
    pub fn isolated_error(&self, ctx: &ShardContext) -> ErrorBody {
        let name = &self.definition.name;
        let text = format!(
            "this broker led queue {name} but reaches neither the coordinator nor the other in-sync \
             replicas; another broker may lead it by now, try there"
        );
        let others = self.replica.state().into_iter().flat_map(|(state, _)| &state.isr);
        let others = others.map(|member| member.broker);
        let me = ctx.environment.member.broker;
        let leader = others.filter(|broker| *broker != me).find_map(|id| ctx.address_of(id));
        ErrorBody { leader, ..ErrorBody::not_done(ErrorCode::NotLeader, text) }
    }

    /// Fails all waiting requests and closes all consumers if the leader is isolated. Appended
    /// records stay in the log and may still commit, so their outcome is unknown (guarantee G11).
    pub fn redirect_clients_if_isolated(&mut self, ctx: &mut ShardContext) {
        // During a delete the coordinator decides the outcome. Check for clients first: this runs
        // on every tick for thousands of queues, most of which have none left.
        let has_clients = |leader: &Leader| !leader.deleting && leader.has_clients();
        if !self.leader.as_deref().is_some_and(has_clients) || !self.is_isolated(ctx) {
            return;
        }
        let error = self.isolated_error(ctx);
        let Some(leader) = &mut self.leader else { return };
        for publish in std::mem::take(&mut leader.held_publishes) {
            ctx.outcome(&publish.origin, publish.token, Err(error.clone()));
        }
        leader.barriers.fail(&error);
        for (attach, _) in std::mem::take(&mut leader.held_attaches) {
            send_reply(attach.reply, Err(error.clone()));
        }
        for held in std::mem::take(&mut leader.held_settles) {
            match held {
                HeldSettle::Settle(settle) => {
                    if let Some(consumer) = leader.consumers.get(&settle.consumer) {
                        let error = handover_error(&self.definition.name);
                        consumer.sink.settle_failed(settle.number, error);
                    }
                }
                // Keep the detach. If the leadership stays here, the consumer's messages must still
                // be requeued.
                HeldSettle::Detach(_) => leader.held_settles.push(held),
            }
        }
        self.fail_waiters(ctx);
        self.close_consumers(ctx, &error);
    }

    fn fail_waiters(&mut self, ctx: &mut ShardContext) {
        let Some(mut leader) = self.leader.take() else { return };
        for CommitWait { end, waiter } in std::mem::take(&mut leader.waiting) {
            if let Waiter::Purge { .. } = waiter {
                // Purge counts are matched to waiters in order, so leave a placeholder for a purge
                // that commits later.
                let (reply, _) = oneshot::channel();
                leader.waiting.push_back(CommitWait { end, waiter: Waiter::Purge { reply } });
            }
            if !waiter.is_abandoned() {
                self.report_unknown_outcome(ctx, &leader.consumers, waiter, LEADER_ISOLATED);
            }
        }
        self.leader = Some(leader);
    }

    /// Closes all consumers. They claim their unsettled messages wherever they attach next.
    fn close_consumers(&mut self, ctx: &mut ShardContext, error: &ErrorBody) {
        let Some(leader) = &self.leader else { return };
        let staying = leader.consumers.iter().filter(|(_, consumer)| !consumer.detaching);
        let staying: Vec<ConsumerKey> = staying.map(|(key, _)| *key).collect();
        for key in staying {
            let consumer = self.leader.as_ref().and_then(|leader| leader.consumers.get(&key));
            if let Some(consumer) = consumer {
                consumer.sink.closed(error.clone());
            }
            self.detach(ctx, key);
            if let Some(leader) = &mut self.leader {
                leader.usage.consumers_redirected(ctx.now);
            }
        }
    }
}
