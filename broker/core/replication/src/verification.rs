//! Log verification before an election (guarantees G1 and G3). A disk can lose or revert synced data
//! without a trace, so the log that a restarted broker finds is *unverified*.
//!
//! The log is verified once it has caught up with a leader, or once this replica has committed an
//! epoch start as leader. Until then the member campaigns only with a [`Clearance`]. With one
//! damaged disk, a member that is not behind another ISR member has every committed record: one of
//! the two logs is intact.
//!
//! The comparison here only keeps a short log from starting epochs. Module `provisional` repeats it
//! after the election, when the other member's log can no longer grow.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_log::LogRank;
use bellwether_protocol::client::CopyStatus;
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Member, Offset};
use bellwether_protocol::peer::Position;

use crate::rebuild::LogHealth;
use crate::{Effect, Guard, Replica, Role};

/// How often a waiting member asks the others for their positions.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a reply counts, because its sender may have died since.
const REPLY_LIFETIME: Duration = Duration::from_secs(3);

/// What a member that waits for a comparison knows about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Brokers that an operator has retired and that are not live.
    pub retired: Vec<BrokerId>,
    /// Whether more brokers are live than absent.
    pub is_majority_live: bool,
}

/// Why a member may campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    Verified,
    /// The ISR has no other member that could hold more.
    OnlyMember,
    /// Another ISR member has reported a log that is not ahead of this one.
    Compared,
    /// Every other member is gone for good, or has been away for `replace-after` (guarantee G10).
    SoleSurvivor,
}

/// The wait of an unverified member whose queue needs a leader.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The version of the state. Replies from before it may name stores that have since changed.
    version: Version,
    asked_at: Instant,
    /// Since when no member has reported a log, while most brokers were live.
    alone_since: Option<Instant>,
    /// The latest reply of each broker in the ISR.
    replies: Vec<Reply>,
}

#[derive(Debug)]
struct Reply {
    broker: BrokerId,
    at: Instant,
    /// The member's rank, or `None` if its broker now has another store.
    rank: Option<LogRank>,
}

impl Comparison {
    fn new(now: Instant, version: Version) -> Comparison {
        Comparison { version, asked_at: now, alone_since: None, replies: Vec::new() }
    }

    fn must_ask_again(&self, now: Instant, version: Version) -> bool {
        self.version != version || now >= self.asked_at + ASK_INTERVAL
    }

    /// Drops the replies that are too old, or that precede `version` of the state.
    fn drop_stale_replies(&mut self, now: Instant, version: Version) {
        if self.version != version {
            self.version = version;
            self.replies.clear();
        }
        self.replies.retain(|reply| now < reply.at + REPLY_LIFETIME);
    }

    /// Starts, continues or ends the wait that counts toward `replace-after`.
    fn update_alone_since(&mut self, now: Instant, is_majority_live: bool) {
        let is_alone = is_majority_live && !self.has_rank();
        if !is_alone {
            self.alone_since = None;
        } else if self.alone_since.is_none() {
            self.alone_since = Some(now);
        }
    }

    /// Whether another member has reported its log.
    fn has_rank(&self) -> bool {
        self.ranks().next().is_some()
    }

    fn ranks(&self) -> impl Iterator<Item = LogRank> + '_ {
        self.replies.iter().filter_map(|reply| reply.rank)
    }

    fn has_replied(&self, broker: BrokerId) -> bool {
        self.replies.iter().any(|reply| reply.broker == broker)
    }
}

impl Replica {
    /// Marks the log as unverified. The caller must do so for every replica that an earlier process
    /// may have held, even if no log of it is left.
    #[must_use]
    pub fn unverified(mut self) -> Replica {
        self.is_verified = false;
        self
    }

    /// Whether this replica is known to hold everything that it ever acknowledged.
    #[must_use]
    pub fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// Sets the facts that decide whether a sole survivor may lead. The next
    /// [`crate::Event::Tick`] acts on them.
    pub fn set_membership(&mut self, membership: &Membership) {
        self.membership.clone_from(membership);
    }

    /// Why this member does not campaign although the queue needs a leader, for operators.
    #[must_use]
    pub fn verification_wait(&self) -> Option<String> {
        let comparison = self.comparison.as_ref()?;
        let seen = self.metadata.as_ref()?;
        if self.candidacy.is_some() {
            return None;
        }
        let unverified = CopyStatus::UNVERIFIED;
        if comparison.has_rank() {
            return Some(format!("{unverified} since a restart, and another in-sync log is ahead"));
        }
        let awaited = self.awaited_members(comparison, &seen.state);
        let awaited: Vec<String> = awaited.map(|member| member.broker.to_string()).collect();
        let until = match self.timing.replace_after {
            _ if self.knows_of_damage(&seen.state) => "It is known to be damaged".to_owned(),
            None => "`replace-after` is off".to_owned(),
            Some(_) if !self.membership.is_majority_live => "Most brokers are down".to_owned(),
            Some(after) => format!(
                "It leads alone after waiting for `replace-after` ({} s); until then",
                after.as_secs()
            ),
        };
        Some(format!(
            "{unverified} since a restart, and it waits to compare it with that of broker {}. {until}, only an operator can let it lead without a comparison",
            awaited.join(" or ")
        ))
    }

    /// The rank of the local log.
    pub(crate) fn log_rank(&self) -> LogRank {
        self.log.epochs.rank_with_commits(self.log.end, self.log.high_watermark)
    }

    /// The rank as peers are told it: only if the last epoch and the log end do not imply it.
    pub(crate) fn reported_rank(&self) -> Option<(Epoch, Offset)> {
        let rank = self.log_rank();
        (rank.end != self.log.end).then_some((rank.epoch, rank.end))
    }

    /// Returns this member's clearance to campaign. Without one, it asks the other members for
    /// their positions when that is due.
    pub(crate) fn seek_clearance(
        &mut self,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> Option<Clearance> {
        let seen = self.metadata.as_ref()?;
        if self.is_verified {
            return Some(Clearance::Verified);
        }
        let me = self.identity.member;
        let others = seen.state.isr.iter().filter(|member| **member != me);
        let brokers: Vec<BrokerId> = others.map(|member| member.broker).collect();
        if brokers.is_empty() {
            return Some(Clearance::OnlyMember);
        }
        let version = seen.version;
        let earlier = self.comparison.take();
        let must_ask = earlier.as_ref().is_none_or(|one| one.must_ask_again(now, version));
        let mut comparison = earlier.unwrap_or_else(|| Comparison::new(now, version));
        comparison.drop_stale_replies(now, version);
        comparison.update_alone_since(now, self.membership.is_majority_live);
        let clearance = self.clearance_by(now, &comparison, &seen.state);
        if clearance.is_none() {
            self.guards.held(Guard::UnverifiedDoesNotCampaign);
        }
        // A member with a clearance asks too, or the replies could expire before its turn (G10).
        if must_ask {
            comparison.asked_at = now;
            effects.push(Effect::RequestPositions { brokers });
        }
        self.comparison = Some(comparison);
        clearance
    }

    fn clearance_by(
        &self,
        now: Instant,
        comparison: &Comparison,
        state: &QueueState,
    ) -> Option<Clearance> {
        if let Some(lowest) = comparison.ranks().min() {
            return (lowest <= self.log_rank()).then_some(Clearance::Compared);
        }
        let are_others_gone = self.awaited_members(comparison, state).next().is_none();
        let has_waited = match (comparison.alone_since, self.timing.replace_after) {
            (Some(since), Some(replace_after)) => now >= since + replace_after,
            _ => false,
        };
        let may_lead = are_others_gone || (has_waited && !self.knows_of_damage(state));
        may_lead.then_some(Clearance::SoleSurvivor)
    }

    /// The other ISR members that have not replied and may still return.
    fn awaited_members<'a>(
        &'a self,
        comparison: &'a Comparison,
        state: &'a QueueState,
    ) -> impl Iterator<Item = &'a Member> {
        state.isr.iter().filter(move |member| {
            // An earlier member on this broker had another store.
            member.broker != self.identity.member.broker
                && !comparison.has_replied(member.broker)
                && !self.membership.retired.contains(&member.broker)
        })
    }

    fn knows_of_damage(&self, state: &QueueState) -> bool {
        self.log_health != LogHealth::Valid || self.lacks_committed_records(state)
    }

    /// Whether a leader has committed more than this log holds.
    pub(crate) fn lacks_committed_records(&self, state: &QueueState) -> bool {
        let recorded = state.history.committed.map_or(Offset(0), |committed| committed.end);
        recorded.max(self.known_committed) > self.log.end
    }

    /// Records that `member`'s broker has replied, with its position if it has one.
    pub(crate) fn record_reply(
        &mut self,
        now: Instant,
        member: Member,
        position: Option<&Position>,
    ) {
        let (Some(comparison), Some(seen)) = (&mut self.comparison, &self.metadata) else { return };
        let isr = &seen.state.isr;
        if isr.iter().all(|other| other.broker != member.broker) {
            return;
        }
        let rank = if isr.contains(&member) {
            // A member without a position is starting or has stopped, and may hold everything.
            let Some(position) = position else { return };
            Some(rank_of(position))
        } else {
            // The broker has another store now, so the ISR member's log is gone.
            None
        };
        comparison.replies.retain(|reply| reply.broker != member.broker);
        comparison.replies.push(Reply { broker: member.broker, at: now, rank });
    }

    /// Whether a comparison is under way, and `broker` has not replied.
    pub(crate) fn awaits_reply_of(&self, broker: BrokerId) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| !comparison.has_replied(broker))
    }

    /// Asks `from` for its position if that is still awaited. A member that has asked for this
    /// replica's position has just become able to report its own.
    pub(crate) fn ask_in_return(&mut self, from: BrokerLife, effects: &mut Vec<Effect>) {
        let Some(seen) = &self.metadata else { return };
        let is_member = seen.state.isr.iter().any(|member| member.broker == from.broker);
        if is_member && self.awaits_reply_of(from.broker) {
            effects.push(Effect::RequestPositions { brokers: vec![from.broker] });
        }
    }

    /// Verifies a follower's log once it holds its leader's epoch start and high watermark. The
    /// leader voids this member's earlier acknowledgements before it sends a high watermark, so
    /// nothing else can have been committed with them.
    pub(crate) fn verify_if_caught_up(&mut self) {
        let Role::Follower(following) = &self.role else { return };
        let has_epoch =
            following.is_reconciled() && self.log.epochs.last() == Some(following.epoch);
        let has_commits = following.high_watermark.is_some_and(|end| end <= self.log.end);
        if has_epoch && has_commits {
            self.is_verified = true;
        }
    }
}

/// The rank of the log that `position` describes.
pub(crate) fn rank_of(position: &Position) -> LogRank {
    let (epoch, end) = position.rank.unwrap_or((position.last_epoch, position.log_end));
    LogRank { epoch, end }
}
