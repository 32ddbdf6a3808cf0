//! The wait for a joining follower. A follower may join the ISR only once it holds everything that
//! is committed (G1). On a busy queue, one that is farther away than the members never does,
//! because the high watermark moves on during every round trip. So commits wait for a follower that
//! keeps pace, as if it were a member already.
//!
//! The wait only delays commits, so it cannot break G1. It usually takes one round trip. After a
//! lag limit it ends, and counts toward the follower's rejoin back-off (G18).

use std::time::Instant;

use bellwether_protocol::ids::{Member, Offset};

use crate::isr::MemberHealth;
use crate::leader::LeaderState;
use crate::{Effect, Guard, Replica, Role};

/// The follower that commits wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinWait {
    member: Member,
    until: Instant,
}

impl LeaderState {
    /// The durable offset of the joining follower, which the high watermark must not pass.
    pub fn joiner_durable(&self) -> Option<Offset> {
        let follower = self.progress(self.join_wait?.member)?;
        follower.durable.filter(|_| follower.subscribed)
    }
}

impl Replica {
    /// Starts the wait for a follower that keeps pace, and that only its distance to the high
    /// watermark keeps out of the ISR.
    pub(crate) fn start_join_wait(&mut self, now: Instant, mut health: Vec<MemberHealth>) {
        let Role::Leader(leading) = &self.role else { return };
        if leading.join_wait.is_some() || !leading.serves() {
            return;
        }
        let mut candidates = Vec::new();
        for (one, follower) in health.iter_mut().zip(&leading.followers) {
            if !one.in_sync
                && follower.keeps_pace(now, &self.timing)
                && self.isr_join_blocker(leading, follower)
                    == Some(Guard::JoinRequiresHighWatermark)
            {
                one.eligible = true;
                candidates.push(one.member);
            }
        }
        if candidates.is_empty() {
            return;
        }
        let Some(isr) = self.choose_isr(now, &health) else { return };
        let joiner = candidates.into_iter().find(|member| isr.contains(member));
        let until = now + self.timing.lag_limit;
        if let Role::Leader(leading) = &mut self.role {
            leading.join_wait = joiner.map(|member| JoinWait { member, until });
        }
    }

    /// Ends the wait if the follower has joined, has gone or has taken too long.
    pub(crate) fn end_join_wait(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(JoinWait { member, until }) = leading.join_wait else { return };
        let has_joined = leading.maximal_isr().any(|counted| counted == member);
        if !has_joined {
            if now < until && leading.joiner_durable().is_some() {
                return;
            }
            leading.rejoins.record_departure(now, member.broker);
        }
        leading.join_wait = None;
        self.advance_high_watermark(effects);
    }
}
