//! Unclean leader election: an operator forces a leader when the ISR is permanently lost. Confirmed
//! messages that the new leader lacks are lost, and the queue state records this. It is the only
//! way to waive guarantee G1.
//!
//! Fencing works as in a normal election: the replica first stops acknowledging the old epoch, and
//! its single CAS names the version that the operator was shown. An old leader that still runs,
//! isolated together with its whole ISR, cannot be fenced (split brain), and whatever it still
//! confirms is lost too. The operator must therefore name every member to give up.
//!
//! For the loss preview, a leader with a replica out of sync records its committed offset, message
//! count, epoch and that epoch's first offset in the queue state. Confirms never wait for this
//! write, and it is skipped during a delete, whose version check it would fail. A replica from an
//! older epoch may end in unconfirmed messages, so only those below the later epoch's start count
//! as surviving. If that start is unknown, the preview reports a bound.
//!
//! The requesting broker recognizes the election by `tainted` or the election history. A forced ISR
//! shrink leaves no trace, so its outcome is unknown if the state has changed several times and the
//! ISR differs (guarantee G11).

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::election::with_election_recorded;
use bellwether_coordinator::records::{
    Committed, LeaderHistory, QueueState, Trigger, UncleanElection,
};
use bellwether_coordinator::recovery::{Clearance, Loss};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, Offset};
use bellwether_protocol::peer::{NoPosition, Position};

use crate::election::CandidateState;
use crate::leader::PendingCas;
use crate::{Effect, Guard, Replica, Role};

/// How many election steps (about two seconds) a request waits for replies from the live brokers of
/// given-up members. A running broker replies within one step, even if it has no position. After
/// the wait, the request is rejected.
const REPLY_WAIT_STEPS: u32 = 64;

/// An operator's request for an unclean election, with the preview that it was based on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForceRequest {
    /// The version of the previewed queue state.
    pub version: Version,
    /// The previewed end of the local log.
    pub last_epoch: Epoch,
    pub log_end: Offset,
    /// The ISR members that the operator gives up.
    pub given_up: Vec<Member>,
    /// The live incarnations of those members' brokers. Each must reply that its replica is gone or
    /// unusable.
    pub must_reply: Vec<BrokerIncarnation>,
    /// The number of confirmed messages known to be lost.
    pub lost: u64,
    /// Whether more messages may be lost.
    pub maybe_more_lost: bool,
}

/// Why an unclean election was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceError {
    /// Something changed since the preview.
    #[error("{what}: the preview is out of date; run it again")]
    Changed { what: String },
    /// An ISR member may hold all confirmed messages.
    #[error(
        "broker {0} has an in-sync replica that was not given up or is still usable: bring it back and nothing is lost"
    )]
    InSync(BrokerId),
    /// A live broker may have an in-sync replica and does not reply.
    #[error(
        "broker {} is live but has not reported whether its in-sync replica is usable: it is \
         starting, hung, or unreachable from this broker. Wait and try again, or stop that broker \
         permanently",
        .0.broker
    )]
    NoReply(BrokerIncarnation),
    /// The leader is alive.
    #[error("its leader, broker {}, is alive", .0.broker)]
    LeaderAlive(BrokerIncarnation),
    /// There is nothing to recover.
    #[error("{why}: there is nothing to recover")]
    NotNeeded { why: String },
    /// The local replica cannot lead.
    #[error("the replica on this broker cannot lead: {why}")]
    Unusable { why: String },
}

/// A request that is waiting for replies from the members that it gives up.
#[derive(Debug)]
pub(crate) struct PendingForce {
    request: ForceRequest,
    since: Instant,
    /// A missing reply is not consent: a live member that is frozen or still loading its metadata
    /// may hold everything (guarantee G1).
    awaiting_reply: Vec<BrokerIncarnation>,
}

impl Replica {
    /// Whether to record the committed offset in the queue state. That is useful while a replica is
    /// out of sync, because it could become the last survivor and lack messages.
    #[must_use]
    pub fn should_record_committed(&self) -> bool {
        let (Role::Leader(leading), Some(seen)) = (&self.role, &self.metadata) else {
            return false;
        };
        let in_sync = |broker: &BrokerId| seen.state.isr.iter().any(|m| m.broker == *broker);
        let noted = seen.state.history.committed.map_or(Offset(0), |committed| committed.end);
        leading.serves()
            && leading.pending.is_none()
            && self.connected
            && self.log.high_watermark > noted
            && !seen.state.replicas.iter().all(in_sync)
    }

    /// The highest high watermark received from a leader. Confirmed messages reach this offset,
    /// whether or not the local log holds them.
    #[must_use]
    pub fn known_committed(&self) -> Offset {
        self.known_committed.max(self.log.high_watermark)
    }

    /// The epoch of the last unclean election, or zero. What older epochs wrote or delivered may be
    /// missing from the queue's log.
    #[must_use]
    pub fn last_forced_epoch(&self) -> Epoch {
        self.metadata.as_ref().map_or(Epoch(0), |seen| seen.state.history.forced_epoch())
    }

    /// `committed` with the fields that only this state machine knows.
    pub(crate) fn complete_commit_record(&self, committed: Committed) -> Committed {
        let term = self.log.epochs.starts().last().copied();
        Committed { term, content: Some(self.content_below(committed.end)), ..committed }
    }

    pub(crate) fn record_committed(&mut self, committed: Committed, effects: &mut Vec<Effect>) {
        if !self.should_record_committed() {
            return;
        }
        let committed = self.complete_commit_record(committed);
        let (Role::Leader(leading), Some(seen)) = (&mut self.role, &self.metadata) else { return };
        let history = Box::new(LeaderHistory {
            committed: Some(committed),
            ..LeaderHistory::clone(&seen.state.history)
        });
        let proposal = QueueState { history, ..seen.state.clone() };
        leading.pending = Some(PendingCas::new(seen.version, proposal));
        effects.extend(leading.pending_cas());
    }

    pub(crate) fn handle_force(
        &mut self,
        now: Instant,
        request: ForceRequest,
        effects: &mut Vec<Effect>,
    ) {
        let is_provisional = matches!(&self.role, Role::Leader(one) if one.awaits_voucher());
        if self.pending_force.is_some() || is_provisional || self.is_candidate() {
            let what = "an election is under way".to_owned();
            return self.reject_force(ForceError::Changed { what }, effects);
        }
        if let Err(why) = self.validate_force(now, &request) {
            return self.reject_force(why, effects);
        }
        if !request.must_reply.is_empty() {
            let brokers = request.must_reply.iter().map(|incarnation| incarnation.broker).collect();
            effects.push(Effect::RequestPositions { brokers });
        }
        let awaiting_reply = request.must_reply.clone();
        self.pending_force = Some(PendingForce { request, since: now, awaiting_reply });
        self.force_when_due(now, effects);
    }

    /// An ISR member that reports a position is usable, so no data loss is necessary, unless its
    /// log is short.
    pub(crate) fn force_handle_position(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        position: &Position,
        effects: &mut Vec<Effect>,
    ) {
        let (Some(_), Some((state, _))) = (&self.pending_force, self.state()) else { return };
        let member = position.member;
        // A leader has every committed record, and waits for any member that answers.
        let is_short = !self.is_leading() && self.verdict(state, Some(position)).is_short(member);
        if self.is_in_sync(member) && member != self.identity.member && !is_short {
            self.pending_force = None;
            return self.reject_force(ForceError::InSync(member.broker), effects);
        }
        self.force_handle_reply(now, from, effects);
    }

    /// A replica that has stopped or has a different store will never hold the ISR member's data.
    /// One that is starting may.
    pub(crate) fn handle_no_position(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        without: NoPosition,
        effects: &mut Vec<Effect>,
    ) {
        if without.stopped || !self.is_in_sync(without.member) {
            self.force_handle_reply(now, from, effects);
        }
    }

    /// Only the exact incarnation counts: a delayed reply from an earlier one proves nothing about
    /// it.
    fn force_handle_reply(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(forcing) = &mut self.pending_force {
            forcing.awaiting_reply.retain(|incarnation| *incarnation != from);
        }
        self.force_when_due(now, effects);
    }

    fn is_in_sync(&self, member: Member) -> bool {
        self.metadata.as_ref().is_some_and(|seen| seen.state.isr.contains(&member))
    }

    pub(crate) fn force_when_due(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(forcing) = &self.pending_force else { return };
        let listened = now >= forcing.since + self.timing.election_step * REPLY_WAIT_STEPS;
        if !forcing.awaiting_reply.is_empty() && !listened {
            return;
        }
        let Some(PendingForce { request, since, awaiting_reply }) = self.pending_force.take()
        else {
            return;
        };
        let heard =
            awaiting_reply.first().map_or(Ok(()), |silent| Err(ForceError::NoReply(*silent)));
        // Validate again: the state may have changed during the wait.
        match self.validate_force(now, &request).and(heard) {
            Ok(()) => self.lead_by_force(now, &request, since, effects),
            Err(why) => self.reject_force(why, effects),
        }
    }

    pub(crate) fn reject_force(&mut self, why: ForceError, effects: &mut Vec<Effect>) {
        self.guards.held(match &why {
            ForceError::Changed { .. } => Guard::ForceRequiresCurrentPreview,
            ForceError::InSync(_) => Guard::ForceRefusedWithUsableIsr,
            ForceError::NoReply(_) => Guard::ForceRequiresAllReplies,
            ForceError::LeaderAlive(_) => Guard::ForceRefusedWithLiveLeader,
            ForceError::NotNeeded { .. } => Guard::ForceRefusedWithoutNeed,
            ForceError::Unusable { .. } => Guard::ForceRequiresUsableReplica,
        });
        effects.push(Effect::ForceResult(Err(why)));
    }

    fn validate_force(&self, now: Instant, request: &ForceRequest) -> Result<(), ForceError> {
        let unusable = |why: &str| Err(ForceError::Unusable { why: why.to_owned() });
        let (Some(seen), Some(incarnation)) = (&self.metadata, self.incarnation) else {
            return unusable("it has not read the queue's state yet");
        };
        if let Role::Stopped { why } = &self.role {
            return unusable(why);
        }
        if !self.connected || !self.metadata_synced {
            return unusable("its broker is not connected to the coordinator");
        }
        if self.awaits_snapshot() {
            return unusable("it is waiting for a snapshot and holds no data yet");
        }
        if seen.version != request.version {
            return changed("the queue's state has changed");
        }
        let me = self.identity.member;
        let counts = seen.state.isr.contains(&me);
        let position = (self.log.epochs.last().unwrap_or_default(), self.log.end);
        // An ISR member loses nothing, wherever its log ends by now.
        if !counts && position != (request.last_epoch, request.log_end) {
            return changed("the log of that replica has changed");
        }
        // The previewed log must survive a power loss.
        if !counts && self.log.durable < self.log.end {
            return changed("the log of that replica is not durable yet");
        }
        match seen.state.leader {
            Some(leader) if leader == incarnation => {
                if self.lacks_second_rack(now) {
                    let why = "min-racks would still keep the queue from confirming; first run \
                               `bellwether cluster config set min-racks 1`";
                    return Err(ForceError::NotNeeded { why: why.to_owned() });
                }
                if !self.lacks_min_isr(now) {
                    let why = "the queue has a leader and enough in-sync replicas".to_owned();
                    return Err(ForceError::NotNeeded { why });
                }
            }
            Some(leader)
                if leader.broker != incarnation.broker && !self.departed.contains(&leader) =>
            {
                return Err(ForceError::LeaderAlive(leader));
            }
            Some(_) | None if counts && self.verification_wait().is_none() => {
                let why = "that replica is in sync and will campaign by itself".to_owned();
                return Err(ForceError::NotNeeded { why });
            }
            Some(_) | None => {}
        }
        let others = seen.state.isr.iter().filter(|member| **member != me);
        for member in others {
            let well = |health: &crate::MemberHealth| health.member == *member && !health.failed;
            if !request.given_up.contains(member) || self.members(now).iter().any(well) {
                return Err(ForceError::InSync(member.broker));
            }
        }
        match &self.role {
            Role::Leader(leading) if leading.pending.is_some() || leading.is_handing_over() => {
                changed("a change of the queue's state is under way")
            }
            Role::Removing(_) => unusable("it is being removed"),
            _ => Ok(()),
        }
    }

    fn lead_by_force(
        &mut self,
        now: Instant,
        request: &ForceRequest,
        since: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let (Some(seen), Some(incarnation)) = (self.metadata.clone(), self.incarnation) else {
            return;
        };
        let me = self.identity.member;
        let alone = QueueState { isr: vec![me], min_isr: 1, ..seen.state.clone() };
        if let Role::Leader(leading) = &mut self.role {
            // This replica already leads and holds everything. Only drop the lost members from the
            // ISR.
            leading.pending = Some(PendingCas::new(seen.version, alone.clone()));
            effects.push(Effect::LeaseChanged);
            effects.extend(leading.pending_cas());
            return effects.push(Effect::ForceResult(Ok(Box::new(alone))));
        }
        let mut proposal = QueueState {
            epoch: seen.state.epoch.next(),
            leader: Some(incarnation),
            given_up: Vec::new(),
            ..alone
        };
        // An unverified ISR member probably holds everything. It leads as a sole survivor.
        let is_survivor = seen.state.isr.contains(&me) && request.lost == 0;
        let judged = self.judge_self(&seen.state);
        let loss = judged.as_ref().map_or(Loss::Unknown, |me| me.loss);
        if request.lost == 0 && judged.is_some_and(|me| me.is_complete()) {
            self.record_clearance(&mut proposal, (Clearance::Complete, loss), effects);
        } else if is_survivor {
            self.record_clearance(&mut proposal, (Clearance::SoleSurvivor, loss), effects);
        } else {
            *proposal.history = self.tainted_history(&seen.state, incarnation, request, loss);
        }
        let proposal = with_election_recorded(
            &seen.state,
            proposal,
            self.election_context(now, Trigger::Forced, since),
        );
        let fenced_before = self.fenced_epoch;
        // As in every election, fence the old epoch before sending the CAS.
        self.leave_role(now, effects);
        self.fence_epoch(now, seen.state.epoch);
        self.candidacy = None;
        let candidate = CandidateState {
            is_complete: false,
            old_epoch: seen.state.epoch,
            version: seen.version,
            proposal: proposal.clone(),
            followed_since: None,
            fenced_before,
            resend_at: None,
            after_resignation: seen.state.leader.is_none(),
            unreachable_leader: None,
        };
        effects.push(candidate.cas());
        self.role = Role::Candidate(candidate);
        effects.push(Effect::ForceResult(Ok(Box::new(proposal))));
    }

    /// The history of `state`, with the unclean election of `incarnation` added to it.
    fn tainted_history(
        &self,
        state: &QueueState,
        incarnation: BrokerIncarnation,
        request: &ForceRequest,
        loss: Loss,
    ) -> LeaderHistory {
        // Drop the recorded committed offset: the new log may not reach it, and later leaders would
        // be compared against it.
        let mut history = LeaderHistory { committed: None, ..LeaderHistory::clone(&state.history) };
        history.inherited_messages = self.inherited_messages(state.epoch.next());
        let lost = request.lost.max(loss.messages());
        history.record_forced_epoch(UncleanElection {
            epoch: state.epoch.next(),
            by: incarnation,
            at_ms: self.wall_ms,
            end: self.log.end,
            lost,
            // The request cannot rule out a loss that the evidence leaves open (G22).
            maybe_more_lost: request.maybe_more_lost || (lost == 0 && loss != Loss::Nothing),
            cleared: None,
        });
        history
    }

    /// Whether an unclean election happened after this log's last epoch, so that records committed
    /// here may be missing from the leader's log.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.log.epochs.last().is_some_and(|last| last < self.last_forced_epoch())
    }
}

fn changed(what: &str) -> Result<(), ForceError> {
    Err(ForceError::Changed { what: what.to_owned() })
}
