//! Held publishes: those that reach a leader which cannot decide about them yet, because its epoch
//! is not committed, its takeover runs (G13), or it is handing the queue over. They wait in order,
//! and nothing of them is stored meanwhile.

use bellwether_protocol::error::ErrorBody;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::QueuePublish;

/// Maximum publishes held until a new leader serves, which takes one round trip to its followers.
/// Further ones get a retryable error.
const HELD_PUBLISHES_MAX: usize = 4096;

/// The publishes that wait until the leadership is decided.
#[derive(Default)]
pub(super) struct HeldPublishes(Vec<QueuePublish>);

impl HeldPublishes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn refuse(&mut self, ctx: &mut ShardContext, error: &ErrorBody) {
        for publish in std::mem::take(&mut self.0) {
            ctx.outcome(&publish.origin, publish.token, Err(error.clone()));
        }
    }
}

impl ReplicatedLog {
    /// Handles the held publishes in order. If the leadership has moved, they fail with `NotLeader`.
    pub fn process_held_publishes(&mut self, ctx: &mut ShardContext) {
        let Some(term) = &mut self.term else { return };
        let mut publishes = std::mem::take(&mut term.held_publishes.0).into_iter().peekable();
        while let Some(publish) = publishes.next() {
            self.publish(ctx, publish, &mut publishes);
        }
    }

    /// Whether a new publish must wait: the leader does not serve yet, or the publish would overtake
    /// one that waits for the takeover.
    pub(super) fn must_hold_publishes(&self) -> bool {
        let has_held = self.term.as_ref().is_some_and(|term| !term.held_publishes.is_empty());
        !self.is_serving() || (has_held && self.is_taking_over())
    }

    /// Holds a publish until the leadership is decided, or rejects it if it cannot be held.
    pub(super) fn hold_or_reject_publish(&mut self, ctx: &mut ShardContext, publish: QueuePublish) {
        ctx.guards.held(Guard::PublishHeld);
        match self.term.as_mut().map(|term| &mut term.held_publishes.0) {
            Some(held) if held.len() < HELD_PUBLISHES_MAX => held.push(publish),
            Some(_) | None => {
                let error = self.not_leader(ctx);
                ctx.outcome(&publish.origin, publish.token, Err(error));
            }
        }
    }
}
