//! Graceful leadership handover, for a draining broker or a move to the preferred leader. The
//! leader accepts nothing new, waits until its log is committed, and names a fully caught-up ISR
//! member as the next leader. Meanwhile it does without members that fail, as any leader does
//! (G18).

use std::time::Instant;

use bellwether_coordinator::election::{handed_over, with_election_recorded};
use bellwether_coordinator::records::Trigger;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Member};

use crate::leader::{Handover, LeaderState, PendingCas};
use crate::partition::is_unreachable;
use crate::progress::FollowerProgress;
use crate::{Effect, Guard, Replica, Role};

/// How many lag limits a slow leader may take to hand over. Its commits alone can exceed one.
const SLOW_MOVE_LAG_LIMITS: u32 = 5;

/// The preference for a successor. The lowest rank wins, and the fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    is_unready: bool,
    is_unreachable: bool,
    is_slow: bool,
    /// The broker's position in the replica set.
    position: usize,
}

impl Replica {
    pub(crate) fn hand_over(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if let Role::Leader(leading) = &mut self.role {
            let held_back = matches!(leading.handover, Handover::Moving { .. });
            leading.handover = Handover::Draining;
            leading.handover_since = now;
            if held_back {
                // Release the requests held back for the move, so that clients go elsewhere at
                // once.
                effects.push(Effect::MoveAborted);
            }
            self.maybe_complete_handover(now, effects);
        }
    }

    /// Sets the brokers that would decline to lead or refuse publishes because their disks are
    /// stalled, recovering or full. They are offered leadership only as a last resort, and pass on
    /// any that they hold.
    pub fn set_unready_brokers(&mut self, brokers: &[BrokerId]) {
        if self.unready != brokers {
            self.unready = brokers.to_vec();
            self.isr_rules_changed |= !self.slow.is_empty();
        }
    }

    /// Whether a handover is in progress and can still finish: a successor keeps up, and the log is
    /// committed or enough members work to commit it.
    #[must_use]
    pub fn is_handover_viable(&self, now: Instant) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let has_successor = leading.followers.iter().any(|follower| {
            leading.is_eligible_successor(follower)
                && !follower.has_failed(now, &self.timing, self.log.end)
        });
        let can_commit = self.log.high_watermark == self.log.end || !self.lacks_min_isr(now);
        let is_isr_changing = leading.pending.as_ref().is_some_and(|pending| !pending.is_handover);
        leading.is_handing_over()
            && self.connected
            && (has_successor && can_commit || is_isr_changing)
    }

    /// The broker to which leadership should and can move now: the preferred leader (first in the
    /// replica set), or the first eligible replica if this broker is unready, slow or outside it.
    /// The caller sends [`crate::Event::MoveLeadership`], a few queues at a time.
    #[must_use]
    pub fn leadership_move_target(&self, now: Instant) -> Option<BrokerId> {
        let (Role::Leader(leading), Some(seen)) = (&self.role, &self.metadata) else { return None };
        if !leading.serves()
            || leading.pending.is_some()
            || !self.connected
            || now < leading.deliver_from
            || now < leading.next_move_at
        {
            return None;
        }
        let settled =
            |since: Instant| now.saturating_duration_since(since) >= self.timing.rebalance_delay;
        let replicas = &seen.state.replicas;
        let me = self.identity.member.broker;
        let is_unready = self.should_not_lead(me);
        let can_lead = |broker: &BrokerId| {
            leading.followers.iter().any(|follower| {
                follower.member.broker == *broker
                    && !self.should_not_lead(*broker)
                    && !self.is_ahead_of_rollout(*broker)
                    && !is_unreachable(&self.unreachable, *broker, now)
                    && leading.is_eligible_successor(follower)
                    && !follower.has_failed(now, &self.timing, self.log.end)
                    && (is_unready || follower.in_sync_since.is_some_and(settled))
            })
        };
        if is_unready {
            // Move at once to any eligible replica, which can accept the publishes refused here.
            return replicas.iter().copied().chain(seen.state.departing()).find(can_lead);
        }
        if replicas.contains(&me) {
            let first = replicas.first().copied().filter(|first| *first != me)?;
            return (settled(leading.since) && can_lead(&first)).then_some(first);
        }
        replicas.iter().copied().find(can_lead)
    }

    /// Whether this broker leads although it is unready or not the preferred leader, so that
    /// [`Replica::leadership_move_target`] may return a target later.
    #[must_use]
    pub fn is_non_preferred_leader(&self) -> bool {
        let (Role::Leader(_), Some(seen)) = (&self.role, &self.metadata) else { return false };
        let me = self.identity.member.broker;
        self.should_not_lead(me) || seen.state.replicas.first().is_some_and(|first| *first != me)
    }

    /// Whether a leadership move is in progress. Client requests are held back until it is decided.
    #[must_use]
    pub fn is_transferring_leadership(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        matches!(leading.handover, Handover::Moving { .. })
    }

    pub(crate) fn start_leadership_move(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(to) = self.leadership_move_target(now) else { return };
        if let Role::Leader(leading) = &mut self.role {
            let is_slow = self.slow.contains(&self.identity.member.broker);
            let limit = self.timing.lag_limit * if is_slow { SLOW_MOVE_LAG_LIMITS } else { 1 };
            leading.handover = Handover::Moving { to, until: now + limit };
            leading.handover_since = now;
            self.maybe_complete_handover(now, effects);
        }
    }

    /// Once the whole log is committed, names a fully caught-up member as the next leader. The
    /// successor delivers immediately, so this waits for `deliver_from`: until then an older leader
    /// may still deliver (guarantee G3).
    pub(crate) fn maybe_complete_handover(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (Role::Leader(leading), Some(_)) = (&mut self.role, &self.metadata) else { return };
        if !leading.is_handing_over() || leading.pending.is_some() || self.is_shutting_down {
            return;
        }
        if let Handover::Moving { to, until } = leading.handover
            && (now >= until || self.unready.contains(&to))
        {
            leading.handover = Handover::Inactive;
            leading.next_move_at = now + self.timing.rebalance_delay;
            self.guards.held(Guard::LeadershipMoveTimesOut);
            effects.push(Effect::LeaseChanged);
            return effects.push(Effect::MoveAborted);
        }
        let all_committed = self.log.high_watermark == self.log.end && leading.serves;
        if !all_committed {
            self.guards.held(Guard::HandoverWaitsForCommits);
        } else if now < leading.deliver_from {
            self.guards.held(Guard::HandoverWaitsForLeaseExpiry);
        }
        if !all_committed || !self.connected || now < leading.deliver_from {
            return;
        }
        if let Some((successor, member)) = self.choose_successor(now) {
            self.propose_handover(now, successor, member, effects);
        }
    }

    /// Chooses the next leader among the ISR members that have synced the whole log.
    fn choose_successor(&mut self, now: Instant) -> Option<(BrokerIncarnation, Member)> {
        let Role::Leader(leading) = &self.role else { return None };
        let replicas = &self.metadata.as_ref()?.state.replicas;
        let end = self.log.end;
        let eligible = || leading.followers.iter().filter(|one| leading.is_eligible_successor(one));
        if eligible().any(|follower| follower.durable != Some(end)) {
            self.guards.held(Guard::SuccessorRequiresFullLog);
        }
        let is_wanted = |broker: BrokerId| match leading.handover {
            Handover::Moving { to, .. } => broker == to,
            Handover::Draining | Handover::Inactive => true,
        };
        let successor = eligible()
            .filter(|follower| follower.durable == Some(end))
            .filter(|follower| is_wanted(follower.member.broker))
            .filter_map(|follower| Some((follower.incarnation?, follower.member)))
            .min_by_key(|(incarnation, _)| {
                self.successor_rank(now, incarnation.broker, replicas)
            })?;
        if eligible().any(|follower| self.unready.contains(&follower.member.broker)) {
            self.guards.held(Guard::UnreadySuccessorSkipped);
        }
        Some(successor)
    }

    fn successor_rank(
        &self,
        now: Instant,
        broker: BrokerId,
        replicas: &[BrokerId],
    ) -> SuccessorRank {
        let position = replicas.iter().position(|replica| *replica == broker);
        SuccessorRank {
            is_unready: self.unready.contains(&broker) || self.is_ahead_of_rollout(broker),
            is_unreachable: is_unreachable(&self.unreachable, broker, now),
            is_slow: self.slow.contains(&broker),
            position: position.unwrap_or(usize::MAX),
        }
    }

    /// Sends the CAS that names `successor` as leader. From then on, this leader confirms and
    /// delivers nothing.
    fn propose_handover(
        &mut self,
        now: Instant,
        successor: BrokerIncarnation,
        member: Member,
        effects: &mut Vec<Effect>,
    ) {
        let (Role::Leader(leading), Some(seen)) = (&self.role, &self.metadata) else { return };
        // Only an ISR member may lead. `choose_successor` ensures that, and `handed_over` checks it
        // again.
        let Ok(proposal) = handed_over(&seen.state, successor, member) else { return };
        let trigger = match leading.handover {
            Handover::Moving { .. } => Trigger::Moved,
            Handover::Draining | Handover::Inactive => Trigger::Drained,
        };
        let since = leading.handover_since;
        let proposal = with_election_recorded(
            &seen.state,
            proposal,
            self.election_context(now, trigger, since),
        );
        let (Role::Leader(leading), Some(seen)) = (&mut self.role, &self.metadata) else { return };
        leading.pending = Some(PendingCas {
            version: seen.version,
            proposal: proposal.clone(),
            resend_at: None,
            is_handover: true,
        });
        self.guards.held(Guard::HandoverStopsDelivery);
        effects.push(Effect::LeaseChanged);
        effects.push(Effect::Cas { version: seen.version, state: proposal });
    }
}

impl LeaderState {
    /// Whether the follower is subscribed and in the committed ISR.
    fn is_eligible_successor(&self, follower: &FollowerProgress) -> bool {
        follower.subscribed && self.committed_isr.contains(&follower.member)
    }
}
