//! Election ranking: the eligible replicas exchange their log positions, and campaign in turn,
//! longest log first. The order saves truncations and failed writes. Any order would be safe.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::recovery::{Clearance, Loss, ReportedLog};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_protocol::peer::Position;

use crate::evidence::rank_at;
use crate::{Effect, Guard, Replica};

/// Election stagger: the extra wait per rank for each queue that lost the same leader. The
/// coordinator handles a few thousand elections per second, and campaigning out of turn wastes that
/// capacity.
const STAGGER_PER_QUEUE: Duration = Duration::from_micros(600);
/// Maximum stagger, because higher-ranked members may be unable to campaign at all.
const STAGGER_MAX: Duration = Duration::from_secs(3);

/// Maximum part of the stagger spent waiting for a member that has not replied. It may be dead too,
/// undetected so far.
const STAGGER_REPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// A triggered election that is collecting the other members' log positions.
#[derive(Debug)]
pub(crate) struct Candidacy {
    /// The version of the state that triggered the election.
    version: Version,
    since: Instant,
    /// When the need for a new leader was first noticed.
    pub(super) noticed: Instant,
    /// Brokers that were asked and have not replied.
    awaiting_reply: Vec<BrokerId>,
    /// The log positions reported so far.
    positions: Vec<Position>,
}

impl Replica {
    /// Asks the other members for their log positions, once for each version of the state.
    pub(super) fn ask_for_positions(&mut self, now: Instant, effects: &mut Vec<Effect>) {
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
        from: BrokerIncarnation,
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
    pub fn set_election_stagger(&mut self, leader: BrokerIncarnation, queues: usize) {
        let queues = u32::try_from(queues).unwrap_or(u32::MAX);
        self.election_stagger =
            Some((leader, STAGGER_PER_QUEUE.saturating_mul(queues).min(STAGGER_MAX)));
    }

    /// Campaigns in rank order: after a wait for replies, the longest log goes at once and each
    /// later rank one step after the previous.
    pub(super) fn campaign_when_due(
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
}

/// The broker's index in the replica set. Brokers outside it, which may still be in the ISR, rank
/// last.
fn preference_rank(state: &QueueState, broker: BrokerId) -> usize {
    state.replicas.iter().position(|one| *one == broker).unwrap_or(usize::MAX)
}
