//! The publish path: from a client's frame to the leader of every queue it is routed to, and back
//! to the publisher confirm.
//!
//! [`Publisher`] is the per-connection state machine. It handles credit, fan-out, ordering per
//! producer and queue across failovers, and confirms. A frame's messages stay together as one unit
//! for each queue.

mod confirms;
mod credit;
mod dispatcher;
mod lane;
mod lanes;
mod ports;
mod producer;
mod publisher;
mod route_cache;
mod sequence_gap;

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

pub use dispatcher::{Dispatcher, Stalled};
pub use lane::Dispatch;
pub use ports::{LeaderLookup, LeaderTerm, Leadership, PeerPort};
pub use publisher::{CreditPolicy, PublishCounters, Publisher, TracedPublish};
pub use route_cache::{CachedRoute, RouteCache, RunLimit};

pub use crate::shard::mailbox::ShardPort;

/// How long a publish is retried while no leader accepts it. This equals the client's own deadline,
/// after which nobody waits for the answer.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Initial backoff before retrying a rejected publish, unless a new leader is announced first. A
/// new leader starts serving a few milliseconds after the coordinator names it.
pub const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(5);

/// Maximum backoff before retrying a rejected publish.
pub const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(200);

/// How long to wait for a former leader's outcomes for an unnamed producer. An immediate retry
/// would duplicate the messages that the former leader committed.
pub const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// How long a publish waits for a leader that this broker cannot reach. A dead leader is usually
/// replaced sooner, and the client may be able to reach a live one directly.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Producer and queue pairs tracked per connection before idle ones are evicted.
pub const LANES_MAX: usize = 1_024;

/// Limits on one connection's producers.
#[derive(Clone, Copy, Debug)]
pub struct PublishLimits {
    /// Maximum attached producers.
    pub producers_max: usize,
    /// Maximum unanswered messages per producer.
    pub credit_messages: u64,
    /// Maximum unanswered bytes per producer. One frame may exceed it.
    pub credit_bytes: u64,
}

/// `at` minus `ms`, or `at` on underflow.
pub fn instant_before(at: Instant, ms: u64) -> Instant {
    at.checked_sub(Duration::from_millis(ms)).unwrap_or(at)
}
