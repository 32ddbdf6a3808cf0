//! The leader role: starting an epoch, tracking followers, the members of the delivery lease, and
//! changing the ISR by compare-and-set.
//!
//! A new leader syncs its epoch start before it answers any follower. The model finds no
//! counterexample without this rule, because incarnations are never reused; it remains as a second
//! line of defence.
//!
//! The successor of a leader that resigned or handed over delivers at once. A leader that may not
//! deliver yet therefore does neither (guarantee G3).

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member, Offset};

use crate::isr::{MemberHealth, triggered_guards};
use crate::joining::JoinWait;
use crate::progress::{FollowerProgress, Lag};
use crate::provisional::Provisional;
use crate::rejoin::RejoinBackoff;
use crate::slow_members::next_isr_avoiding;
use crate::{CasOutcome, Effect, Guard, LogState, Replica, Role, Timing};

/// The leader's state for one epoch.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub epoch: Epoch,
    /// Offset of this epoch's first record.
    pub start: Offset,
    pub serves: bool,
    /// Set while the log is unverified.
    pub provisional: Option<Provisional>,
    pub deliver_from: Instant,
    /// The ISR the coordinator is known to hold.
    pub committed_isr: Vec<Member>,
    pub min_isr: usize,
    /// A proposed state change that is still undecided.
    pub pending: Option<PendingCas>,
    pub followers: Vec<FollowerProgress>,
    pub handover: Handover,
    /// When the current handover began, if there is one.
    pub handover_since: Instant,
    /// When this leadership began.
    pub since: Instant,
    /// Earliest time to retry after an aborted leadership move.
    pub next_move_at: Instant,
    pub rejoins: RejoinBackoff,
    pub join_wait: Option<JoinWait>,
}

/// Handover progress. During a handover the leader accepts nothing new and waits for its log to
/// commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handover {
    Inactive,
    /// The broker is draining: hand over to any eligible successor.
    Draining,
    /// Hand over to `to`, or abort at `until`.
    Moving {
        to: BrokerId,
        until: Instant,
    },
}

/// The leader's undecided CAS. There is at most one at a time.
#[derive(Debug)]
pub(crate) struct PendingCas {
    pub version: Version,
    pub proposal: QueueState,
    pub resend_at: Option<Instant>,
    /// The CAS names a successor. Nothing is confirmed or delivered once it is sent.
    pub is_handover: bool,
}

impl PendingCas {
    /// A change that keeps the current leader.
    pub fn new(version: Version, proposal: QueueState) -> PendingCas {
        PendingCas { version, proposal, resend_at: None, is_handover: false }
    }
}

impl LeaderState {
    pub fn is_handing_over(&self) -> bool {
        self.handover != Handover::Inactive
    }

    pub fn serves(&self) -> bool {
        self.serves && !self.is_handing_over()
    }

    /// Whether a CAS, a handover or the wait for a joining follower is in progress.
    pub fn wants_ticks(&self) -> bool {
        self.pending.is_some() || self.is_handing_over() || self.join_wait.is_some()
    }

    /// Whether an ISR member is unsubscribed or any follower is behind, so that the lag limit must
    /// be checked. A follower that waits to rejoin counts too.
    pub fn has_lagging_follower(&self, log: &LogState) -> bool {
        if self.rejoins.is_waiting() {
            return true;
        }
        self.followers.iter().any(|follower| {
            !follower.subscribed && self.committed_isr.contains(&follower.member)
                || follower.subscribed && follower.durable.is_none_or(|durable| durable < log.end)
        })
    }

    /// Whether the ISR equals the replica set and every member is healthy.
    fn is_fully_replicated(
        &self,
        now: Instant,
        timing: &Timing,
        log: &LogState,
        replicas: &[BrokerId],
    ) -> bool {
        self.followers.len() + 1 == replicas.len()
            && self.followers.iter().all(|follower| {
                self.committed_isr.contains(&follower.member)
                    && replicas.contains(&follower.member.broker)
                    && !follower.has_failed(now, timing, log.end)
            })
    }

    /// Marks an incarnation as dead. `proven` means that its session has ended, which an open
    /// connection cannot contradict. Returns `true` if the evidence was wrong.
    pub fn mark_dead(&mut self, incarnation: BrokerIncarnation, proven: bool) -> bool {
        let mut contradicted = false;
        for follower in &mut self.followers {
            let is_it = follower.member.broker == incarnation.broker
                && follower.incarnation.is_none_or(|known| known == incarnation);
            // A follower with an open connection is not dead. It reports nothing while nothing is
            // appended, and nothing is appended while it counts as dead, so the queue would refuse
            // publishes forever.
            if is_it && (proven || !follower.subscribed) {
                follower.dead = true;
                follower.subscribed = false;
            }
            contradicted |= is_it && !follower.dead;
        }
        contradicted
    }

    /// Whether this exact CAS is the pending one.
    pub fn awaits(&self, version: Version, state: &QueueState) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|pending| pending.version == version && pending.proposal == *state)
    }

    pub fn pending_cas(&self) -> Option<Effect> {
        self.pending.as_ref().map(|pending| Effect::Cas {
            version: pending.version,
            state: pending.proposal.clone(),
        })
    }

    /// The union of the committed and the pending ISR: every member that a confirm waits for.
    pub fn maximal_isr(&self) -> impl Iterator<Item = Member> + '_ {
        let pending = self.pending.iter().flat_map(|pending| pending.proposal.isr.iter().copied());
        self.committed_isr
            .iter()
            .copied()
            .chain(pending.filter(|member| !self.committed_isr.contains(member)))
    }

    /// Whether `member` is in the ISR regardless of the pending change's outcome.
    pub fn stays_in_sync(&self, member: Member) -> bool {
        self.committed_isr.contains(&member)
            && self.pending.as_ref().is_none_or(|pending| pending.proposal.isr.contains(&member))
    }

    /// The fewest members that the ISR keeps now. When several live followers fall behind at once,
    /// the fault is probably the leader's, and only an ISR member could replace it (G18).
    fn isr_floor(&self, now: Instant, timing: &Timing, log_end: Offset) -> usize {
        let began_to_lag = |follower: &FollowerProgress| {
            let behind_for = follower.lag(now, log_end).behind_for;
            let is_recent = !behind_for.is_zero() && behind_for < timing.last_follower_grace;
            is_recent && !follower.dead && !follower.owes_records()
        };
        let suspects_itself = self.followers.len() >= 2 && self.followers.iter().all(began_to_lag);
        if suspects_itself { self.min_isr.max(2) } else { self.min_isr }
    }

    /// Whether the ISR may change to `isr`. A removed member can no longer lead, so a leader that
    /// cannot be sure to go on removes one only for an ISR that can commit without it (G10).
    fn may_propose(&self, isr: &[Member], members: &[MemberHealth]) -> bool {
        let others = || members.iter().filter(|other| isr.contains(&other.member));
        let has_answered = |other: &&MemberHealth| {
            self.progress(other.member).is_some_and(|follower| follower.subscribed)
        };
        if self.is_sole_survivor() {
            // Until then, a returning member can still take over without loss.
            return others().all(|other| has_answered(&other));
        }
        if self.committed_isr.iter().all(|member| isr.contains(member)) {
            return true;
        }
        let working = 1 + others().filter(has_answered).filter(|other| !other.failed).count();
        match self.handover {
            // Without a successor, the removal would leave the queue to a broker that is stopping.
            Handover::Draining => working >= self.min_isr.max(2),
            Handover::Inactive | Handover::Moving { .. } => self.serves || working >= self.min_isr,
        }
    }

    pub fn progress(&self, member: Member) -> Option<&FollowerProgress> {
        self.followers.iter().find(|follower| follower.member == member)
    }
}

impl Replica {
    pub(crate) fn become_leader(
        &mut self,
        now: Instant,
        state: QueueState,
        won: bool,
        effects: &mut Vec<Effect>,
    ) {
        let old_lease_end = self.old_lease_end(won);
        // A restarted broker has forgotten the lease grants of its previous incarnation.
        let forgotten_grants_end = self.identity.started + self.timing.lease_grant;
        let known_dead = self.known_dead_members(&state);
        if old_lease_end.is_some_and(|end| end > now) {
            self.guards.held(Guard::DeliveryWaitsForLeaseExpiry);
        }
        if forgotten_grants_end > now {
            self.guards.held(Guard::LeaseWaitAfterRestart);
        }
        self.leave_role(now, effects);
        self.candidacy = None;
        let me = self.identity.member;
        let mut leading = LeaderState {
            epoch: state.epoch,
            start: self.log.end,
            serves: false,
            provisional: self.provisional_in(&state),
            deliver_from: old_lease_end.unwrap_or(now).max(forgotten_grants_end),
            min_isr: usize::from(state.min_isr),
            committed_isr: state.isr.clone(),
            pending: None,
            followers: Vec::new(),
            handover: Handover::Inactive,
            handover_since: now,
            since: now,
            next_move_at: now,
            rejoins: RejoinBackoff::default(),
            join_wait: None,
        };
        for member in state.isr.iter().filter(|member| **member != me) {
            let dead = known_dead.contains(member) || leading.is_sole_survivor();
            let in_sync_since = Some(now);
            leading.followers.push(FollowerProgress {
                dead,
                in_sync_since,
                ..FollowerProgress::new(*member, now, self.log.end)
            });
        }
        effects.push(Effect::Lead { epoch: leading.epoch });
        effects.push(Effect::AppendEpochStart { epoch: leading.epoch });
        self.log.epochs.append(leading.epoch, self.log.end);
        self.role = Role::Leader(Box::new(leading));
    }

    /// Until when the old leader may deliver: the end of this broker's last lease grant. `None` if
    /// that leader resigned or handed over.
    fn old_lease_end(&self, won: bool) -> Option<Instant> {
        match &self.role {
            Role::Candidate(candidate) if won && !candidate.after_resignation => {
                self.fenced_at.map(|at| at + self.timing.lease_grant)
            }
            _ => None,
        }
    }

    /// The ISR members that are already known to be dead, such as a leader that handed over and
    /// exited. Removing them from the ISR would otherwise take the full lag limit.
    fn known_dead_members(&self, state: &QueueState) -> Vec<Member> {
        match &self.role {
            Role::Follower(following) if self.has_departed(following.leader) => {
                let broker = following.leader.broker;
                state.isr.iter().copied().filter(|member| member.broker == broker).collect()
            }
            Role::Candidate(candidate) => {
                let is_gone = |member: &Member| {
                    !candidate.proposal.isr.contains(member)
                        || candidate.unreachable_leader == Some(member.broker)
                };
                state.isr.iter().copied().filter(is_gone).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The incarnations whose lease grants a delivery needs. `None` if no delivery may be written.
    #[must_use]
    pub fn lease_members(&self) -> Option<Vec<BrokerIncarnation>> {
        let Role::Leader(leading) = &self.role else { return None };
        if !leading.serves || leading.pending.as_ref().is_some_and(|pending| pending.is_handover) {
            return None;
        }
        if self.is_shutting_down {
            // A replica that grants this leader no lease may succeed it (G3, G25).
            return None;
        }
        leading
            .maximal_isr()
            .filter(|member| *member != self.identity.member)
            .map(|member| {
                leading
                    .progress(member)
                    .filter(|follower| follower.subscribed)
                    .and_then(|follower| follower.incarnation)
            })
            .collect()
    }

    /// Whether publishes must be refused because too many ISR members have failed for anything to
    /// be confirmed.
    #[must_use]
    pub fn lacks_min_isr(&self, now: Instant) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let gone = |member: &Member| {
            leading
                .progress(*member)
                .is_some_and(|follower| follower.has_failed(now, &self.timing, self.log.end))
        };
        let healthy = leading.committed_isr.iter().filter(|member| !gone(member)).count();
        // Without the coordinator, a failed member cannot be removed from the ISR.
        let is_stuck = !self.connected && healthy < leading.committed_isr.len();
        healthy < leading.min_isr || is_stuck || self.lacks_second_rack(now)
    }

    /// Whether this leader is at rest until a dead ISR member returns: nothing is uncommitted, the
    /// ISR is too small to do without that member, and no other follower could replace it.
    #[must_use]
    pub fn only_awaits_dead_followers(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let is_at_rest = |follower: &FollowerProgress| {
            let is_gone = follower.dead && !follower.subscribed;
            let is_caught_up = follower.subscribed && follower.durable >= Some(self.log.end);
            leading.committed_isr.contains(&follower.member) && (is_gone || is_caught_up)
        };
        leading.committed_isr.len() <= leading.min_isr
            && self.connected
            && leading.serves()
            && self.log.high_watermark == self.log.end
            && !leading.rejoins.is_waiting()
            && self.deferred_subscriptions.is_empty()
            && self.comparison.is_none()
            && leading.followers.iter().all(is_at_rest)
    }

    /// The health of each follower.
    #[must_use]
    pub fn members(&self, now: Instant) -> Vec<MemberHealth> {
        let Role::Leader(leading) = &self.role else { return Vec::new() };
        leading
            .followers
            .iter()
            .map(|follower| MemberHealth {
                member: follower.member,
                in_sync: leading.committed_isr.contains(&follower.member),
                failed: follower.has_failed(now, &self.timing, self.log.end),
                eligible: self.can_join_isr(leading, follower),
                durable: follower.durable,
            })
            .collect()
    }

    /// Whether this leader has lost all other ISR members, or enough replicas that those could
    /// elect a leader and commit without it, as two of four can.
    #[must_use]
    pub fn is_cut_off(&self, now: Instant) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let lost = self.lost_members(now).count();
        let with_me = leading.committed_isr.len() - lost;
        let replicas = self.state().map_or(0, |(state, _)| state.replicas.len());
        let others = lost.max(replicas.saturating_sub(with_me));
        lost > 0 && (with_me == 1 || others >= leading.min_isr)
    }

    /// The other ISR members that are not subscribed and healthy. Empty unless this replica leads.
    pub fn lost_members(&self, now: Instant) -> impl Iterator<Item = Member> + '_ {
        let leading = match &self.role {
            Role::Leader(leading) => Some(leading),
            _ => None,
        };
        leading.into_iter().flat_map(move |leading| {
            let follows = move |member: Member| {
                leading.progress(member).is_some_and(|follower| {
                    follower.subscribed && !follower.has_failed(now, &self.timing, self.log.end)
                })
            };
            let members = leading.committed_isr.iter().copied();
            members.filter(move |member| *member != self.identity.member && !follows(*member))
        })
    }

    /// Each follower's lag. Empty unless this replica leads.
    pub fn lags(&self, now: Instant) -> impl Iterator<Item = Lag> + '_ {
        let others = match &self.role {
            Role::Leader(leading) => leading.followers.as_slice(),
            _ => &[],
        };
        others.iter().map(move |follower| follower.lag(now, self.log.end))
    }

    /// Whether a follower may join the ISR: it is in the replica set, and durable in this epoch up
    /// to the high watermark and past the epoch start. A replica with only older records might lack
    /// what an earlier leader committed.
    fn can_join_isr(&self, leading: &LeaderState, follower: &FollowerProgress) -> bool {
        follower.subscribed && !follower.dead && self.isr_join_blocker(leading, follower).is_none()
    }

    /// The first rule that keeps a subscribed follower out of the ISR.
    pub(crate) fn isr_join_blocker(
        &self,
        leading: &LeaderState,
        follower: &FollowerProgress,
    ) -> Option<Guard> {
        let state = self.metadata.as_ref().map(|seen| &seen.state);
        if !state.is_some_and(|state| state.replicas.contains(&follower.member.broker)) {
            return Some(Guard::JoinRequiresReplicaSet);
        }
        if state.is_some_and(|state| state.given_up.contains(&follower.member)) {
            return Some(Guard::AbandonedLogCannotJoin);
        }
        if follower.durable.is_none_or(|end| end < self.log.high_watermark) {
            return Some(Guard::JoinRequiresHighWatermark);
        }
        follower
            .durable
            .is_some_and(|end| end <= leading.start)
            .then_some(Guard::JoinRequiresEpochStart)
    }

    pub(crate) fn maybe_change_isr(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.end_join_wait(now, effects);
        self.maybe_complete_handover(now, effects);
        // Fast path: this runs on every follower report, and usually nothing changes.
        if self.slow.is_empty() && self.is_fully_replicated(now) {
            return;
        }
        let members = self.members(now);
        let next = self.choose_isr(now, &members);
        self.count_blocked_joins();
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(seen) = &self.metadata else { return };
        if leading.pending.is_some() {
            self.guards.held(Guard::OneIsrChangeAtATime);
        } else if !self.connected {
            self.guards.held(Guard::IsrChangeRequiresSession);
        }
        if leading.pending.is_some()
            || self.is_shutting_down
            || leading.awaits_voucher()
            || self.log.durable <= leading.start
            || !self.connected
        {
            return;
        }
        let replicas = &seen.state.replicas;
        for guard in triggered_guards(&members, next.as_deref(), replicas).into_iter().flatten() {
            self.guards.held(guard);
        }
        let Some(isr) = next.filter(|isr| leading.may_propose(isr, &members)) else {
            return self.start_join_wait(now, members);
        };
        let proposal = QueueState { isr, ..seen.state.clone() };
        leading.pending = Some(PendingCas::new(seen.version, proposal.clone()));
        // Update the lease first: once the CAS is sent, the joining member could become the next
        // leader.
        effects.push(Effect::LeaseChanged);
        effects.push(Effect::Cas { version: seen.version, state: proposal });
    }

    /// The ISR that this leader would like for followers of this `health`, if it is another.
    pub(crate) fn choose_isr(&self, now: Instant, health: &[MemberHealth]) -> Option<Vec<Member>> {
        let (Role::Leader(leading), Some(seen)) = (&self.role, &self.metadata) else { return None };
        let mut members = health.to_vec();
        // The back-off is waived while a member is degraded, because the queue may need a
        // replacement for that member (G18).
        if !leading.committed_isr.iter().any(|member| self.should_not_lead(member.broker)) {
            leading.rejoins.hold_back(&mut members, leading.min_isr);
        }
        let me = self.identity.member;
        let floor = leading.isr_floor(now, &self.timing, self.log.end);
        let replicas = &seen.state.replicas;
        let next = next_isr_avoiding(self.avoided_brokers(), me, &members, floor, replicas);
        self.rack_floor.constrain(next, me, health, &seen.state)
    }

    fn is_fully_replicated(&self, now: Instant) -> bool {
        let (Role::Leader(leading), Some(seen)) = (&self.role, &self.metadata) else {
            return false;
        };
        let replicas = &seen.state.replicas;
        leading.pending.is_none()
            && leading.is_fully_replicated(now, &self.timing, &self.log, replicas)
    }

    /// Counts the guards that keep subscribed followers out of the ISR.
    fn count_blocked_joins(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let out = |follower: &&FollowerProgress| {
            follower.subscribed && !leading.committed_isr.contains(&follower.member)
        };
        let others = leading.followers.iter().filter(out);
        let keeps = |follower| self.isr_join_blocker(leading, follower);
        let held: Vec<Guard> = others.filter_map(keeps).collect();
        held.into_iter().for_each(|guard| self.guards.held(guard));
    }

    /// Applies a state of the current epoch, which may decide a pending ISR change or show that a
    /// handover's CAS has lost.
    pub(crate) fn apply_isr_metadata(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (Role::Leader(leading), Some(seen)) = (&mut self.role, &self.metadata) else { return };
        if leading.pending.as_ref().is_some_and(|pending| seen.version > pending.version) {
            leading.pending = None;
        } else if leading.pending.is_some() {
            self.guards.held(Guard::IsrCasStaysUndecided);
        }
        if leading.committed_isr != seen.state.isr {
            let brokers = |isr: &[Member]| isr.iter().map(|member| member.broker).collect();
            effects.push(Effect::IsrChanged {
                from: brokers(&leading.committed_isr),
                to: brokers(&seen.state.isr),
            });
            leading.committed_isr = seen.state.isr.clone();
            let committed = &leading.committed_isr;
            leading
                .followers
                .retain(|follower| follower.subscribed || committed.contains(&follower.member));
            for follower in &mut leading.followers {
                if follower.in_sync_since.is_some() && !committed.contains(&follower.member) {
                    leading.rejoins.record_departure(now, follower.member.broker);
                }
                let since = follower.in_sync_since.unwrap_or(now);
                follower.in_sync_since = committed.contains(&follower.member).then_some(since);
            }
        }
        leading.min_isr = usize::from(seen.state.min_isr);
        effects.push(Effect::LeaseChanged);
        self.advance_high_watermark(effects);
        self.answer_deferred_subscriptions(now, effects);
        self.maybe_change_isr(now, effects);
    }

    pub(crate) fn handle_leader_cas_outcome(
        &mut self,
        now: Instant,
        outcome: CasOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(pending) = &mut leading.pending else { return };
        match outcome {
            CasOutcome::Done { version } => {
                let state = pending.proposal.clone();
                self.apply_metadata(now, state, version, true, effects);
            }
            CasOutcome::Refused => {
                pending.resend_at = None;
                self.guards.held(Guard::RereadAfterRefusedCas);
                self.refresh_metadata(now, effects);
            }
            CasOutcome::Undecided | CasOutcome::NotSent => {
                pending.resend_at = Some(now + self.timing.retry);
            }
        }
    }

    pub(crate) fn leader_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let connected = self.connected;
        if let Role::Leader(leading) = &mut self.role
            && let Some(pending) = &mut leading.pending
            && connected
            && pending.resend_at.is_some_and(|at| now >= at)
        {
            pending.resend_at = None;
            self.guards.held(Guard::ResendUndecidedCas);
            effects.extend(leading.pending_cas());
        }
        self.answer_deferred_subscriptions(now, effects);
        self.resign_without_voucher(now, effects);
        if let Role::Leader(leading) = &mut self.role {
            leading.rejoins.end_due_waits(now);
        }
        self.maybe_change_isr(now, effects);
    }

    /// Resets the lag timers after a process pause, during which no follower report could be
    /// received.
    pub(crate) fn handle_pause(&mut self, now: Instant) {
        let Role::Leader(leading) = &mut self.role else { return };
        self.guards.held(Guard::ProcessPauseIsNotLag);
        for follower in &mut leading.followers {
            follower.caught_up_at = now;
        }
    }
}
