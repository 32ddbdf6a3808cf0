//! Leader isolation (network partition): the leader reaches neither the coordinator nor the
//! followers that could replace it. Another broker may lead by now and nothing can commit here, so
//! clients are redirected. The leader does not resign: if the coordinator is down for everyone,
//! nobody else can be elected, and returning followers resume where they were.

use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::{ReplicatedLog, UnknownSettle};
use crate::shard::context::ShardContext;

/// The reason given for unknown outcomes.
const LEADER_ISOLATED: &str = "its leader was isolated from the other replicas";

impl ReplicatedLog {
    /// Whether this leader has lost both the coordinator and the followers that could replace it.
    pub fn is_isolated(&self, ctx: &ShardContext) -> bool {
        !ctx.coordinator_reachable && self.replica.is_cut_off(ctx.now)
    }

    /// The `NotLeader` error for a request that an isolated leader rejects before appending.
    pub fn isolated_error(&self, ctx: &ShardContext) -> ErrorBody {
        let name = &self.definition.name;
        let text = format!(
            "this broker led queue {name} but reaches neither the coordinator nor the other in-sync \
             replicas; another broker may lead it by now, try there"
        );
        // A member that still follows would send the client back.
        let leader =
            self.replica.lost_members(ctx.now).find_map(|lost| ctx.address_of(lost.broker));
        ErrorBody { leader, ..ErrorBody::not_done(ErrorCode::NotLeader, text) }
    }

    /// Whether any request is held or waits for its commit.
    pub fn has_waiting_requests(&self) -> bool {
        let term = self.term.as_ref();
        term.is_some_and(|term| !term.held_publishes.is_empty() || term.waits.has_clients())
    }

    /// Refuses the held publishes with `error`. Appended records stay in the log and may still
    /// commit, so their outcome is unknown (guarantee G11). Returns the settles among them.
    #[must_use]
    pub fn fail_waiting_requests(
        &mut self,
        ctx: &mut ShardContext,
        error: &ErrorBody,
    ) -> Vec<UnknownSettle> {
        let Some(term) = &mut self.term else { return Vec::new() };
        term.held_publishes.refuse(ctx, error);
        term.waits.fail(ctx, &self.definition.name, LEADER_ISOLATED)
    }
}
