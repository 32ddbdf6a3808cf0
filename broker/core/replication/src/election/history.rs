//! Election history: why an election began and how long it took, for `queue explain`. It is stored
//! with the queue's state.

use std::time::Instant;

use bellwether_coordinator::election::{ElectionContext, with_election_recorded};
use bellwether_coordinator::records::{QueueState, Trigger};

use crate::Replica;

impl Replica {
    pub(super) fn with_election_history(
        &self,
        now: Instant,
        before: &QueueState,
        proposal: QueueState,
    ) -> QueueState {
        let noticed = self.candidacy.as_ref().map_or(now, |candidacy| candidacy.noticed);
        let context = self.election_context(now, self.trigger(before), noticed);
        with_election_recorded(before, proposal, context)
    }

    fn trigger(&self, state: &QueueState) -> Trigger {
        match state.leader {
            None if self.last_forced_epoch() > state.epoch => Trigger::Forced,
            None => Trigger::Resigned,
            Some(leader) if self.suspected_dead.contains(&leader) => Trigger::ProcessGone,
            Some(leader) if self.is_leader_outvoted() && !self.has_departed(leader) => {
                Trigger::Unreachable
            }
            // Includes an earlier incarnation of this broker, whose session must have ended.
            Some(_) => Trigger::SessionExpired,
        }
    }

    /// The details to store in the election history. Built once per proposal, because a resent CAS
    /// must be identical.
    pub(crate) fn election_context(
        &self,
        now: Instant,
        trigger: Trigger,
        noticed: Instant,
    ) -> ElectionContext {
        let took = now.saturating_duration_since(noticed).as_millis();
        ElectionContext {
            trigger,
            at_ms: self.wall_ms,
            took_ms: u64::try_from(took).unwrap_or(u64::MAX),
        }
    }
}
