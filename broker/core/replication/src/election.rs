//! Leader election: how a replica takes over from a leader that has died, resigned or been cut off,
//! without losing a confirmed message (G1) and without two leaders in one epoch (G2).
//!
//! | Step | Where | What it ensures |
//! |---|---|---|
//! | 1. Is the leader gone, and may this replica lead? | `election/eligibility.rs` | Only a log that was given every confirmed message campaigns |
//! | 2. Does its disk still hold that log? | `seek_clearance` | The same, after a restart |
//! | 3. Wait for its turn | `election/ranking.rs` | Speed only: the longest log goes first |
//! | 4. Fence the old epoch | `fence_old_leader` | The old leader commits nothing that this log lacks |
//! | 5. Compare-and-set (CAS) the queue's state | `become_candidate` | One winner for each epoch |
//!
//! A commit needs the acknowledgement of every ISR member. So any member has every confirmed
//! message, and its fence stops the old leader's commits, even if that is alive. To go on, the old
//! leader must remove the member with a CAS of its own, and only one of the two can apply.
//!
//! Step 2 yields a [`Clearance`]. Only the first occurs in an ordinary failover:
//!
//! | Clearance | The replica | Why its log is enough |
//! |---|---|---|
//! | `Verified` | Is in the ISR, and has caught up with a leader since its start | It has all that it acknowledged |
//! | `Complete` | Has the log at which the leader shut down, in the ISR or not | That leader had stopped confirming (G25) |
//! | `Compared` | Has restarted, and another ISR member is not ahead of it | Both disks would have to have lost data |
//! | `OnlyMember`, `SoleSurvivor` | Has restarted, and has nobody to compare with | It may not be: a longer log that returns taints the queue (G22) |
//!
//! The fence stays while the outcome of the CAS is unknown. The candidate resends the CAS, and at
//! most one attempt can apply. Reading the old version decides nothing, because the request may
//! still be in flight. `metadata.rs` lifts the fence only once the CAS cannot apply, because the
//! version has changed or the session has ended, and the state still has the old epoch.
//!
//! `guards.held` decides nothing. It counts that a rule has applied, for the tests.

mod eligibility;
mod history;
mod ranking;

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::election::{elected, with_complete_member};
use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::recovery::{Clearance, Loss};
use bellwether_protocol::ids::{BrokerId, Epoch};

use crate::{CasOutcome, Effect, Guard, Replica, Role};
pub(crate) use ranking::Candidacy;

/// A candidate: the old epoch is fenced and the election CAS is in flight.
#[derive(Debug)]
pub(crate) struct CandidateState {
    pub old_epoch: Epoch,
    /// The version the CAS names.
    pub version: Version,
    pub proposal: QueueState,
    /// The previous `fenced_epoch`, restored if the CAS loses and the old epoch goes on.
    pub fenced_before: Option<Epoch>,
    /// When it began to follow the old leader, until its last lease grant is recorded.
    pub followed_since: Option<Instant>,
    /// When to resend the CAS while it is undecided.
    pub resend_at: Option<Instant>,
    /// The old leader resigned, so it no longer delivers.
    pub after_resignation: bool,
    /// The old leader, if a majority cannot reach it or it did not reply to an unverified candidate.
    pub unreachable_leader: Option<BrokerId>,
    /// Its log is complete, and counts as verified if the CAS wins.
    pub is_complete: bool,
}

impl CandidateState {
    pub fn cas(&self) -> Effect {
        Effect::Cas { version: self.version, state: self.proposal.clone() }
    }
}

impl Replica {
    /// Runs steps 1 to 3, and the others once it is this replica's turn. Call it after any event
    /// that could change their answers.
    pub(crate) fn maybe_start_election(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.defers_campaign(now) || !self.can_campaign() || self.awaits_snapshot() {
            self.candidacy = None;
            self.comparison = None;
            if let Some(guard) = self.campaign_blocker() {
                self.guards.held(guard);
            }
            return;
        }
        let Some(clearance) = self.seek_clearance(now, effects) else {
            self.candidacy = None;
            return;
        };
        self.ask_for_positions(now, effects);
        self.campaign_when_due(now, clearance, effects);
    }

    /// Fences the old epoch, and then asks the coordinator for the next one.
    fn become_candidate(
        &mut self,
        now: Instant,
        clearance: (Clearance, Loss),
        effects: &mut Vec<Effect>,
    ) {
        let Some(seen) = self.metadata.clone() else { return };
        let is_complete = matches!(clearance, (Clearance::Complete, _));
        let Some(mut proposal) = self.propose_next_epoch(&seen.state, is_complete) else { return };
        self.record_clearance(&mut proposal, clearance, effects);
        let proposal = self.with_election_history(now, &seen.state, proposal);

        let fenced_before = self.fenced_epoch;
        let followed_since = self.fence_old_leader(now, seen.state.epoch, effects);
        let candidate = CandidateState {
            old_epoch: seen.state.epoch,
            version: seen.version,
            proposal,
            fenced_before,
            followed_since,
            resend_at: None,
            after_resignation: seen.state.leader.is_none(),
            unreachable_leader: self.unreachable_old_leader(&seen.state),
            is_complete,
        };
        effects.push(candidate.cas());
        // The other half of the fence: only a follower acknowledges. The CAS is sent after this step.
        self.role = Role::Candidate(candidate);
        self.candidacy = None;
        self.comparison = None;
    }

    /// The state in which this member leads, or `None` if it is not electable.
    fn propose_next_epoch(&mut self, state: &QueueState, is_complete: bool) -> Option<QueueState> {
        let me = self.identity.member;
        let joined = is_complete.then(|| with_complete_member(state, me));
        let before = joined.as_ref().unwrap_or(state);
        let dropped = self.member_to_drop(state, is_complete);
        let mut proposal =
            elected(before, self.incarnation?, me, |member| Some(member.broker) == dropped).ok()?;
        // A reverted state would repeat an epoch, and hide the loss from readers and links (G24).
        // Unless the clock was set back, the Unix time in seconds exceeds the epochs that were lost.
        if self.membership.is_standalone && !self.is_verified && !is_complete {
            proposal.epoch = proposal.epoch.max(Epoch(self.wall_ms / 1_000));
        }
        if proposal.isr.iter().any(|member| Some(member.broker) == self.old_leader(state)) {
            self.guards.held(Guard::ElectionKeepsMinIsr);
        }
        Some(proposal)
    }

    /// The old leader, if the election may remove it from the ISR.
    fn member_to_drop(&self, state: &QueueState, is_complete: bool) -> Option<BrokerId> {
        // An unverified candidate keeps the whole ISR, because any member may hold what it lacks.
        // So does a complete one, because the members that it would keep may have stopped too.
        if !self.is_verified || is_complete {
            return None;
        }
        self.old_leader(state).filter(|leader| self.spans_racks_without(state, *leader))
    }

    /// The leader that `state` names, unless it ran on this broker.
    fn old_leader(&self, state: &QueueState) -> Option<BrokerId> {
        let leader = state.leader?.broker;
        (leader != self.identity.member.broker).then_some(leader)
    }

    /// The old leader, if it may be alive but cannot be asked for anything.
    fn unreachable_old_leader(&self, state: &QueueState) -> Option<BrokerId> {
        let leader = self.old_leader(state)?;
        (self.is_leader_outvoted() || self.awaits_reply_of(leader)).then_some(leader)
    }

    /// Stops renewing the old leader's lease, and bars this member from following `epoch` again.
    /// The caller then leaves the follower role, which ends its acknowledgements. Both must precede
    /// the CAS: the old leader could otherwise use this member's acknowledgements to confirm
    /// records after it was deposed (G2). Returns since when this member has followed that epoch.
    fn fence_old_leader(
        &mut self,
        now: Instant,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) -> Option<Instant> {
        self.fence_epoch(now, epoch);
        let Role::Follower(following) = &self.role else { return None };
        effects.push(Effect::Unsubscribe { leader: following.leader, epoch: following.epoch });
        self.guards.held(Guard::FenceBeforeElectionCas);
        (following.epoch == epoch).then_some(following.since)
    }

    /// Only success ends the candidacy here. After any other outcome the fence stays.
    pub(crate) fn handle_election_cas_outcome(
        &mut self,
        now: Instant,
        outcome: CasOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        match outcome {
            CasOutcome::Done { version } => {
                let state = candidate.proposal.clone();
                self.apply_metadata(now, state, version, true, effects);
            }
            // The version changed, possibly by an earlier attempt of this CAS. Read the state to
            // find out.
            CasOutcome::Refused => {
                candidate.resend_at = None;
                self.guards.held(Guard::RereadAfterRefusedCas);
                self.refresh_metadata(now, effects);
            }
            CasOutcome::Undecided | CasOutcome::NotSent => {
                candidate.resend_at = Some(now + self.timing.election_step);
            }
        }
    }

    /// Resends an undecided CAS.
    pub(crate) fn candidate_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let connected = self.connected;
        let Role::Candidate(candidate) = &mut self.role else { return };
        if connected && candidate.resend_at.is_some_and(|at| now >= at) {
            candidate.resend_at = None;
            let again = candidate.cas();
            self.guards.held(Guard::ResendUndecidedCas);
            effects.push(again);
        }
    }
}
