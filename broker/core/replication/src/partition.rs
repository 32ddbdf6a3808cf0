//! Replacing a leader that keeps its coordinator session but is cut off from its followers.
//!
//! A follower that cannot connect to the leader asks the other replicas for their log positions,
//! repeatedly. Only a replica that wants a new leader asks, so each request doubles as a pre-vote.
//! An ISR member campaigns once it holds recent pre-votes of a majority, including its own.
//!
//! The pre-vote decides only when an election starts. Guarantees G1 and G2 rest on the candidate's
//! fence and compare-and-set, as in any election. Without a connected majority nobody campaigns,
//! so leadership does not flap.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};

use crate::{Effect, Guard, Replica, Role};

/// How often the caller repeats [`crate::Event::PeerUnreachable`].
pub const UNREACHABLE_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a pre-vote or a report counts: until two repetitions are missing.
const PRE_VOTE_LIFETIME: Duration = UNREACHABLE_REPORT_INTERVAL.saturating_mul(3);

/// The replicas that have lost the followed leader, as far as this one knows.
#[derive(Debug, Default)]
pub(crate) struct PreVotes {
    /// The latest pre-vote of each voter.
    votes: Vec<(BrokerId, Instant)>,
    has_quorum: bool,
}

impl Replica {
    /// Whether dialing `broker` has kept failing of late.
    #[must_use]
    pub fn is_unreachable(&self, broker: BrokerId, now: Instant) -> bool {
        is_unreachable(&self.unreachable, broker, now)
    }

    pub(crate) fn handle_peer_unreachable(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        self.unreachable
            .retain(|(broker, at)| *broker != peer.broker && now < *at + PRE_VOTE_LIFETIME);
        self.unreachable.push((peer.broker, now));
        let (Role::Follower(following), Some(seen)) = (&self.role, &self.metadata) else { return };
        if following.leader != peer {
            return;
        }
        let me = self.identity.member.broker;
        let mut brokers = voters(&seen.state);
        if brokers.len() < quorum(&seen.state) {
            return;
        }
        brokers.retain(|broker| *broker != me);
        effects.push(Effect::RequestPositions { brokers });
        self.handle_pre_vote(now, me, effects);
    }

    pub(crate) fn handle_pre_vote(
        &mut self,
        now: Instant,
        from: BrokerId,
        effects: &mut Vec<Effect>,
    ) {
        let (Role::Follower(following), Some(seen)) = (&mut self.role, &self.metadata) else {
            return;
        };
        if !voters(&seen.state).contains(&from) {
            return;
        }
        let PreVotes { votes, has_quorum } = &mut following.pre_votes;
        votes.retain(|(voter, at)| *voter != from && now < *at + PRE_VOTE_LIFETIME);
        votes.push((from, now));
        let has_lost_leader = votes.iter().any(|(voter, _)| *voter == self.identity.member.broker);
        *has_quorum = has_lost_leader && votes.len() >= quorum(&seen.state);
        if *has_quorum {
            self.maybe_start_election(now, effects);
        } else if has_lost_leader {
            self.guards.held(Guard::LiveLeaderNeedsMajority);
        }
    }

    /// Discards the pre-votes if `sender` is the followed leader, which is then reachable.
    pub(crate) fn clear_pre_votes_against(&mut self, sender: BrokerIncarnation) {
        if let Role::Follower(following) = &mut self.role
            && following.leader == sender
        {
            following.pre_votes = PreVotes::default();
        }
    }

    /// Whether this replica and enough others for a quorum have lost the followed leader.
    pub(crate) fn is_leader_outvoted(&self) -> bool {
        matches!(&self.role, Role::Follower(following) if following.pre_votes.has_quorum)
    }
}

/// Whether `reports` holds a recent failure to dial `broker`. Followers dial their leader, so such
/// a broker can follow this one but cannot lead it.
pub(crate) fn is_unreachable(
    reports: &[(BrokerId, Instant)],
    broker: BrokerId,
    now: Instant,
) -> bool {
    reports.iter().any(|(reported, at)| *reported == broker && now < *at + PRE_VOTE_LIFETIME)
}

/// The brokers whose pre-votes count: the replica set and the ISR, without the leader.
fn voters(state: &QueueState) -> Vec<BrokerId> {
    let in_sync = state.isr.iter().map(|member| member.broker);
    let leaving = in_sync.filter(|broker| !state.replicas.contains(broker));
    let leader = state.leader.map(|leader| leader.broker);
    state.replicas.iter().copied().chain(leaving).filter(|one| Some(*one) != leader).collect()
}

/// A majority, so that the remaining replicas cannot depose the successor in turn, and at least
/// `min_isr`, so that the successor can confirm.
fn quorum(state: &QueueState) -> usize {
    // While a queue shrinks, the departing members may outnumber the replica set.
    let voters = state.replicas.len().max(state.departing().count());
    (voters / 2 + 1).max(usize::from(state.min_isr))
}
