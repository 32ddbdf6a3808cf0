//! Stopping a replica, and resignation. A replica that cannot keep a guarantee stops participating,
//! reports why (guarantee G12), and removes itself as leader from the queue state.

use std::time::Instant;

use bellwether_coordinator::election::resigned;

use crate::rebuild::LogHealth;
use crate::unclean_election::ForceError;
use crate::{CasOutcome, Effect, Event, Guard, Replica, Role, VersionedState};

impl Replica {
    /// Stops after a store failure or an invariant violation. The other replicas may be fine, so
    /// this one resigns to let them lead.
    pub(crate) fn stop_and_resign(&mut self, now: Instant, why: String, effects: &mut Vec<Effect>) {
        self.leave_role(now, effects);
        self.stop(why.clone(), effects);
        self.resign_reason = Some(why);
        self.resign(now, effects);
    }

    /// Handles an event while stopped. The replica must still resign, because no member may
    /// campaign while the state names it as leader.
    pub(crate) fn step_stopped(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Incarnation(incarnation) => self.incarnation = incarnation,
            Event::Connected(connected) => self.connected = connected,
            Event::State { state, version, .. } => {
                let newer = self
                    .metadata
                    .as_ref()
                    .is_none_or(|seen| version > seen.version && state.epoch >= seen.state.epoch);
                if newer {
                    self.metadata = Some(VersionedState { state, version });
                    self.reread_after = None;
                }
            }
            Event::Cas { outcome, .. } => {
                if !matches!(outcome, CasOutcome::NotSent) {
                    effects.push(Effect::ReadState);
                }
                return;
            }
            // Keep tracking disk health, in case the replica is rebuilt.
            Event::DiskStalled(stalls) => self.disk.set_stalled(stalls),
            Event::DiskRecovering => self.disk.set_recovering(),
            Event::JournalFull(none) => self.disk.set_full(now, none),
            // This is worse than a corrupt log, so cancel the rebuild.
            Event::StoreFailed { .. } | Event::InvariantViolated { .. } => {
                self.log_health = LogHealth::Valid
            }
            Event::ForceLeader(_) => {
                let why = self.stop_reason().unwrap_or_default().to_owned();
                self.reject_force(ForceError::Unusable { why }, effects);
            }
            Event::Subscribe { from, subscription } => {
                let (epoch, seen) = (subscription.epoch, self.highest_epoch());
                effects.push(Effect::SendNotLeading { to: from, epoch, seen });
            }
            _ => self.guards.held(Guard::StoppedReplicaIgnoresEvents),
        }
        self.resign(now, effects);
        self.maybe_start_rebuild(now, effects);
    }

    /// Proposes a state with no leader, and retries until this broker is no longer named. The
    /// successor of a resigned leader delivers immediately, so this waits for `deliver_from`
    /// (guarantee G3).
    pub(crate) fn resign(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let waits = |until: Option<Instant>| until.is_some_and(|at| now < at);
        if waits(self.deliver_from) && self.is_resignation_pending() {
            self.guards.held(Guard::ResignationWaitsForLeaseExpiry);
        }
        if !self.is_resignation_pending()
            || !self.connected
            || waits(self.deliver_from)
            || waits(self.reread_after)
        {
            return;
        }
        if let (Some(seen), Some(why)) = (&self.metadata, &self.resign_reason) {
            self.reread_after = Some(now + self.timing.retry * 8);
            effects.push(Effect::Cas { version: seen.version, state: resigned(&seen.state, why) });
        }
    }

    pub(crate) fn is_resignation_pending(&self) -> bool {
        let named = self.metadata.as_ref().and_then(|seen| seen.state.leader);
        self.resign_reason.is_some() && named.is_some() && named == self.incarnation
    }

    pub(crate) fn stop(&mut self, why: String, effects: &mut Vec<Effect>) {
        match &self.role {
            Role::Leader(leading) => effects.push(Effect::StopLeading { epoch: leading.epoch }),
            Role::Follower(following) => {
                effects
                    .push(Effect::Unsubscribe { leader: following.leader, epoch: following.epoch });
            }
            Role::Idle | Role::Candidate(_) | Role::Removing(_) | Role::Stopped { .. } => {}
        }
        self.candidacy = None;
        self.comparison = None;
        if self.pending_force.take().is_some() {
            self.reject_force(ForceError::Unusable { why: why.clone() }, effects);
        }
        self.role = Role::Stopped { why: why.clone() };
        effects.push(Effect::Stopped { why });
    }
}
