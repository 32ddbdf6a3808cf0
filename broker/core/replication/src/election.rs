//! Leader election. When the leader's session expires, its process dies, it resigns or a majority
//! cannot reach it, the ISR members campaign in turn, longest log first.
//!
//! An election starts in `maybe_start_election`, which asks the other members for their log
//! positions. `become_candidate` then fences the old epoch and sends a compare-and-set (CAS) to the
//! coordinator, which decides the winner.
//!
//! A member is *verified* if its log is known to hold all that it has acknowledged, and *complete*
//! if it holds all that was confirmed before an orderly shutdown. Its [`Clearance`] says why it may
//! lead: `verification.rs` grants it at once to a verified member, and to a restarted one after a
//! comparison of logs. A *sole survivor* has had nobody to compare with for `replace-after`. Its
//! disk may have lost data unnoticed, so its election is recorded as such.
//!
//! An ended session counts as evidence only if the member, on one session and after a sync, first
//! reads the state that names the leader and then finds the leader's znode gone.
//!
//! While the outcome of the CAS is unknown, the candidate resends it; at most one attempt can
//! apply. Reading the old version decides nothing, even after a sync, because the request may still
//! be in flight. The fence is lifted only when the version has changed or the session has ended,
//! and the state still shows the old epoch.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::election::{
    ElectionContext, elected, is_electable, with_complete_member, with_election_recorded,
};
use bellwether_coordinator::records::{QueueState, Trigger};
use bellwether_coordinator::recovery::{Clearance, Loss, ReportedLog};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch};
use bellwether_protocol::peer::Position;

use crate::evidence::rank_at;
use crate::{CasOutcome, Effect, Guard, Replica, Role};

/// Election stagger: the extra wait per rank for each queue that lost the same leader. The
/// coordinator handles a few thousand elections per second, and campaigning out of turn wastes that
/// capacity.
const STAGGER_PER_QUEUE: Duration = Duration::from_micros(600);
/// Maximum stagger, because higher-ranked members may be unable to campaign at all.
const STAGGER_MAX: Duration = Duration::from_secs(3);

/// Maximum part of the stagger spent waiting for a member that has not replied. It may be dead too,
/// undetected so far.
const STAGGER_REPLY_WAIT_MAX: Duration = Duration::from_secs(1);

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

/// A triggered election that is collecting the other members' log positions.
#[derive(Debug)]
pub(crate) struct Candidacy {
    /// The version of the state that triggered the election.
    version: Version,
    since: Instant,
    /// When the need for a new leader was first noticed.
    noticed: Instant,
    /// Brokers that were asked and have not replied.
    awaiting_reply: Vec<BrokerId>,
    /// The log positions reported so far.
    positions: Vec<Position>,
}

impl Replica {
    /// Whether the queue needs a leader and this member may campaign, ignoring disk health.
    pub(crate) fn can_campaign(&self) -> bool {
        let (Some(seen), Some(incarnation)) = (&self.metadata, self.incarnation) else {
            return false;
        };
        let is_eligible = is_electable(&seen.state, self.identity.member)
            || self.may_campaign_as_complete(&seen.state);
        if !self.connected
            || !self.metadata_synced
            || !is_eligible
            || self.is_shutting_down
            || !matches!(self.role, Role::Idle | Role::Follower(_))
        {
            return false;
        }
        match seen.state.leader {
            None => true,
            // An earlier incarnation of this broker is gone, or the current one could not have
            // begun.
            Some(leader) if leader.broker == incarnation.broker => leader != incarnation,
            Some(leader) => self.has_departed(leader) || self.is_leader_outvoted(),
        }
    }

    /// The guard to count when the queue needs a leader and this member does not campaign. It
    /// decides nothing. A shutdown and a pending snapshot count as a stalled disk.
    fn campaign_blocker(&self) -> Option<Guard> {
        let (Some(seen), Some(incarnation)) = (&self.metadata, self.incarnation) else {
            return None;
        };
        let me = self.identity.member;
        let needs_leader = seen.state.leader.is_none_or(|leader| {
            leader != incarnation
                && (leader.broker == incarnation.broker || self.has_departed(leader))
        });
        if !needs_leader || !matches!(self.role, Role::Idle | Role::Follower(_)) {
            return None;
        }
        if !is_electable(&seen.state, me) {
            let is_mine = seen.state.isr.iter().any(|member| member.broker == me.broker);
            return Some(if is_mine {
                Guard::ReplacedDiskCannotCampaign
            } else {
                Guard::CampaignRequiresIsr
            });
        }
        if !self.connected {
            return Some(Guard::CampaignRequiresSession);
        }
        Some(if self.metadata_synced {
            Guard::StalledMemberCampaignsLast
        } else {
            Guard::CampaignRequiresSyncedRead
        })
    }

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
        let Some(seen) = &self.metadata else { return };
        let version = seen.version;
        if self.candidacy.as_ref().is_none_or(|candidacy| candidacy.version != version) {
            let others = self.other_members(&seen.state);
            if !others.is_empty() {
                effects.push(Effect::RequestPositions { brokers: others.clone() });
            }
            let noticed = self.candidacy.as_ref().map_or(now, |candidacy| candidacy.noticed);
            let (awaiting_reply, positions) = (others, Vec::new());
            self.candidacy =
                Some(Candidacy { version, since: now, noticed, awaiting_reply, positions });
        }
        self.campaign_when_due(now, clearance, effects);
    }

    /// The other members of the ISR that may be alive. After this broker's restart, the former
    /// leader may have restarted too, and any replica may show that this log is short (G21).
    fn other_members(&self, state: &QueueState) -> Vec<BrokerId> {
        if !self.is_verified {
            return self.other_replicas(state);
        }
        let leader = state.leader.map(|incarnation| incarnation.broker);
        state
            .isr
            .iter()
            .map(|member| member.broker)
            .filter(|broker| *broker != self.identity.member.broker && Some(*broker) != leader)
            .collect()
    }

    pub(crate) fn handle_position(
        &mut self,
        now: Instant,
        from: BrokerLife,
        position: Position,
        effects: &mut Vec<Effect>,
    ) {
        let known = self.highest_epoch();
        if position.seen > known {
            self.refresh_metadata(now, effects);
        }
        self.force_handle_position(now, from, &position, effects);
        self.record_reply(now, position.member, Some(&position));
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.awaiting_reply.retain(|broker| *broker != position.member.broker);
            candidacy.positions.retain(|heard| heard.member != position.member);
            candidacy.positions.push(position);
        }
        if self.candidacy.is_some() || self.comparison.is_some() {
            self.maybe_start_election(now, effects);
        }
    }

    /// Sets the election stagger: `queues` queues, including this one, lost `leader` at once. It
    /// delays only members that rank behind others.
    pub fn set_election_stagger(&mut self, leader: BrokerLife, queues: usize) {
        let queues = u32::try_from(queues).unwrap_or(u32::MAX);
        self.election_stagger =
            Some((leader, STAGGER_PER_QUEUE.saturating_mul(queues).min(STAGGER_MAX)));
    }

    /// Campaigns in rank order: after a wait for replies, the longest log goes at once and each
    /// later rank one step after the previous.
    fn campaign_when_due(
        &mut self,
        now: Instant,
        clearance: (Clearance, Loss),
        effects: &mut Vec<Effect>,
    ) {
        let (Some(candidacy), Some(seen)) = (&self.candidacy, &self.metadata) else { return };
        let step = self.timing.election_step;
        let stagger =
            self.election_stagger.filter(|(leader, _)| seen.state.leader == Some(*leader));
        let stagger = stagger.map_or(Duration::ZERO, |(_, longer)| longer);
        // The longest wait for members that have not replied.
        let reply_wait = if candidacy.awaiting_reply.is_empty() {
            Duration::ZERO
        } else if self.awaits_preferred_member(candidacy, &seen.state) {
            2 * step + stagger.min(STAGGER_REPLY_WAIT_MAX)
        } else {
            step
        };
        let rank = u32::try_from(self.rank(candidacy, &seen.state)).unwrap_or(u32::MAX);
        let due = candidacy.since + reply_wait + (step + stagger) * rank;
        if now >= due {
            self.become_candidate(now, clearance, effects);
        } else if now < candidacy.since + reply_wait {
            self.guards.held(Guard::CampaignWaitsForPositions);
        } else {
            self.guards.held(Guard::CampaignInRankOrder);
        }
    }

    /// Whether a member that has not replied would rank first with an equally long log. When
    /// thousands of queues ask at once, replies take longer than a step, and every member would
    /// consider itself first.
    fn awaits_preferred_member(&self, candidacy: &Candidacy, state: &QueueState) -> bool {
        let mine = preference_rank(state, self.identity.member.broker);
        let is_dead = |broker: BrokerId| {
            let mut dead = self.departed.iter().chain(&self.suspected_dead);
            dead.any(|incarnation| incarnation.broker == broker)
        };
        candidacy
            .awaiting_reply
            .iter()
            .any(|one| preference_rank(state, *one) < mine && !is_dead(*one))
    }

    /// The number of members that replied and rank before this one: by longer log, then by replica
    /// set order.
    fn rank(&self, candidacy: &Candidacy, state: &QueueState) -> usize {
        let me = self.identity.member;
        let mine = self.log_rank();
        candidacy
            .positions
            .iter()
            .filter(|other| state.isr.contains(&other.member) && other.member != me)
            .filter(|other| {
                let theirs = rank_at(ReportedLog::from(*other).rank);
                let earlier =
                    preference_rank(state, other.member.broker) < preference_rank(state, me.broker);
                theirs > mine || (theirs == mine && earlier)
            })
            .count()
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
        // The Unix time in seconds exceeds the epochs that the lost state held.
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

    fn unreachable_old_leader(&self, state: &QueueState) -> Option<BrokerId> {
        let leader = self.old_leader(state)?;
        (self.is_leader_outvoted() || self.awaits_reply_of(leader)).then_some(leader)
    }

    fn with_election_history(
        &self,
        now: Instant,
        before: &QueueState,
        proposal: QueueState,
    ) -> QueueState {
        let noticed = self.candidacy.as_ref().map_or(now, |candidacy| candidacy.noticed);
        let context = self.election_context(now, self.trigger(before), noticed);
        with_election_recorded(before, proposal, context)
    }

    /// Stops renewing the old leader's lease, and bars this member from following `epoch` again.
    /// The caller then leaves the follower role, which ends its acknowledgements. Both must precede
    /// the CAS: the old leader could otherwise use this member's acknowledgement to confirm records
    /// that the new leader's log will lack (G1). Returns since when this member has followed that
    /// epoch.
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

/// The broker's index in the replica set. Brokers outside it, which may still be in the ISR, rank
/// last.
fn preference_rank(state: &QueueState, broker: BrokerId) -> usize {
    state.replicas.iter().position(|one| *one == broker).unwrap_or(usize::MAX)
}
