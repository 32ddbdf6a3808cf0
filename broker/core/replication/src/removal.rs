//! Replica removal: a replica outside the replica set deletes its log, but only once no leader can
//! come to rely on it again (guarantee G1).
//!
//! The replica set is part of the queue state, so a CAS that adds a member to the ISR names a
//! version in which that member's broker is in the replica set. However, the broker could be added
//! back while this replica's last durability report is still in flight, and the leader would then
//! consider it eligible. The replica therefore first adds itself to `given_up`. The leader never
//! readmits a listed member, and the next replica on this broker has a new store id. The list is
//! cleared in the next epoch, in which this replica's reports no longer count.

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::BrokerId;

use crate::{CasOutcome, Effect, Guard, Replica, Role};

/// Maximum length of `given_up` in one epoch. Further removals wait for the next epoch; brokers are
/// added and removed rarely.
const GIVEN_UP_MAX: usize = 16;

/// A replica that has stopped following and has sent its removal CAS.
#[derive(Debug)]
pub(crate) struct RemovalState {
    /// The version the CAS names.
    pub version: Version,
    proposal: QueueState,
    /// When to resend the CAS while it is undecided.
    resend_at: Option<Instant>,
}

impl RemovalState {
    pub fn cas(&self) -> Effect {
        Effect::Cas { version: self.version, state: self.proposal.clone() }
    }

    /// Whether this exact CAS is the pending one.
    pub fn awaits(&self, version: Version, state: &QueueState) -> bool {
        self.version == version && self.proposal == *state
    }
}

impl Replica {
    /// Starts removal if the last state read shows that nothing depends on this replica. If the
    /// read was stale, the CAS fails.
    pub(crate) fn maybe_start_removal(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (Some(seen), Some(_)) = (&self.metadata, self.incarnation) else { return };
        let (state, me) = (&seen.state, self.identity.member);
        if state.given_up.contains(&me) {
            // This replica's own CAS was applied.
            return self.finish_removal(now, effects);
        }
        let leads = state.leader.is_some_and(|leader| leader.broker == me.broker);
        let in_sync = |broker: &BrokerId| state.isr.iter().any(|member| member.broker == *broker);
        // Compare by broker, to include the member from before a rebuild: without a log, the broker
        // would restart as that member, but empty.
        let counts = state.replicas.contains(&me.broker) || in_sync(&me.broker) || leads;
        // Until the replica set is in sync, this replica may be needed for recovery.
        let fully_replicated = state.replicas.iter().all(in_sync);
        let follows = matches!(self.role, Role::Follower(_));
        if !counts && !fully_replicated && follows {
            self.guards.held(Guard::RemovalWaitsForFullIsr);
        }
        if counts
            || !fully_replicated
            || !follows
            || !self.connected
            || state.given_up.len() >= GIVEN_UP_MAX
        {
            return;
        }
        // Following the leader sets aside what it lacks (guarantee G23).
        if self.may_hold_last_copy()
            && let Role::Follower(following) = &mut self.role
        {
            following.defers_removal = true;
            return;
        }
        let mut proposal = state.clone();
        proposal.given_up.push(me);
        let removal = RemovalState { version: seen.version, proposal, resend_at: None };
        self.leave_role(now, effects);
        effects.push(removal.cas());
        self.guards.held(Guard::RemovalRecordedBeforeLogDeletion);
        self.role = Role::Removing(Box::new(removal));
    }

    pub(crate) fn handle_removal_cas_outcome(
        &mut self,
        now: Instant,
        outcome: CasOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Removing(removal) = &mut self.role else { return };
        match outcome {
            CasOutcome::Done { version } => {
                let state = removal.proposal.clone();
                self.apply_metadata(now, state, version, true, effects);
            }
            // The version changed. Read the state to decide what to do.
            CasOutcome::Refused => {
                removal.resend_at = None;
                self.guards.held(Guard::RereadAfterRefusedCas);
                self.refresh_metadata(now, effects);
            }
            CasOutcome::Undecided | CasOutcome::NotSent => {
                removal.resend_at = Some(now + self.timing.retry * 8);
            }
        }
    }

    pub(crate) fn removal_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let connected = self.connected;
        let Role::Removing(removal) = &mut self.role else { return };
        if connected && removal.resend_at.is_some_and(|at| now >= at) {
            removal.resend_at = None;
            let again = removal.cas();
            self.guards.held(Guard::ResendUndecidedCas);
            effects.push(again);
        }
    }

    fn finish_removal(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.leave_role(now, effects);
        self.role = Role::Stopped { why: "the replica was removed".to_owned() };
        effects.push(Effect::Removed);
    }
}
