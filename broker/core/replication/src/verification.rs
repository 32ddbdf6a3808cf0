//! Log verification before an election (guarantees G1 and G3). A disk can lose or revert synced data
//! without a trace, so the log that a restarted broker finds is *unverified*.
//!
//! The log is verified once it has caught up with a leader, or once this replica has committed an
//! epoch start as leader. Until then the member asks every other replica for its position, and
//! campaigns only with a [`Clearance`] from the recovery rule.
//!
//! The comparison here only keeps a short log from starting epochs. Module `provisional` repeats it
//! after the election, when the other member's log can no longer grow.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::recovery::{Answer, Clearance, Loss, Wait};
use bellwether_protocol::client::ReplicaDetail;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Member};
use bellwether_protocol::peer::Position;

use crate::rebuild::LogHealth;
use crate::{Effect, Guard, Replica, Role};

/// How often a waiting member asks the others for their positions.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a reply counts, because its sender may have died since.
const REPLY_LIFETIME: Duration = Duration::from_secs(3);
/// How long a short member waits before its clients are told. Other brokers may just be starting.
const SHORT_WAIT_QUIET: Duration = Duration::from_secs(5);
/// How long a complete replica leaves the election to a longer log, once it could serve.
const LONGER_LOG_WAIT: Duration = Duration::from_secs(5);

/// What a member that waits for a comparison knows about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Brokers that an operator has retired and that are not live.
    pub retired: Vec<BrokerId>,
    /// Whether more brokers are live than absent.
    pub is_majority_live: bool,
    /// Whether the queue's state is on the same disk as its only log, and can revert with it.
    pub is_standalone: bool,
}

/// The wait of an unverified member whose queue needs a leader.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The version of the state. Replies from before it may name stores that have since changed.
    version: Version,
    asked_at: Instant,
    /// Since when no member has reported a log, while most brokers were live.
    alone_since: Option<Instant>,
    /// Since when this member has waited because its log is short.
    short_since: Option<Instant>,
    /// Since when it has waited for a longer log, while `min_isr` replicas were running.
    yields_since: Option<Instant>,
    /// The latest reply of each broker in the replica set or the ISR.
    replies: Vec<Reply>,
}

#[derive(Debug)]
struct Reply {
    broker: BrokerId,
    at: Instant,
    answer: Answer,
}

impl Comparison {
    fn new(now: Instant, version: Version) -> Comparison {
        Comparison {
            version,
            asked_at: now,
            alone_since: None,
            short_since: None,
            yields_since: None,
            replies: Vec::new(),
        }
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

    /// The other replicas that have reported a log.
    fn reported_logs(&self) -> usize {
        self.replies.iter().filter(|reply| matches!(reply.answer, Answer::Log(_))).count()
    }

    pub fn answer_of(&self, broker: BrokerId) -> Option<Answer> {
        self.replies.iter().find(|reply| reply.broker == broker).map(|reply| reply.answer)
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

    /// Whether this member lacks confirmed messages that may exist elsewhere. No timeout ends that
    /// wait (G21), so clients must get an error unless another member can lead (G12).
    #[must_use]
    pub fn awaits_consent_to_loss(&self) -> bool {
        let Some(comparison) = &self.comparison else { return false };
        comparison.short_since.is_some_and(|since| comparison.asked_at >= since + SHORT_WAIT_QUIET)
    }

    /// Why this unverified member does not campaign or serve yet, for operators.
    #[must_use]
    pub fn verification_wait(&self) -> Option<String> {
        let unverified = ReplicaDetail::UNVERIFIED;
        if matches!(&self.role, Role::Leader(leading) if leading.is_sole_survivor()) {
            return Some(format!(
                "{unverified} since a restart, and it leads as the sole survivor"
            ));
        }
        if self.comparison.is_none() || self.candidacy.is_some() {
            return None;
        }
        let (state, _) = self.state()?;
        let wait = match self.judge_self(state)?.clearance.err()? {
            Wait::OutOfSync => return None,
            Wait::Behind => "another in-sync log is ahead".to_owned(),
            Wait::Comparison { awaited } => self.describe_comparison(&awaited),
            Wait::Short { awaited, with_more } => describe_short_log(&awaited, &with_more),
            Wait::LongerLog { brokers } => format!(
                "it has every confirmed message, but broker {} may have a longer log. It leads \
                 once `min-isr` replicas have been running for {} s",
                either(&brokers),
                LONGER_LOG_WAIT.as_secs()
            ),
        };
        Some(format!("{unverified} since a restart, and {wait}"))
    }

    fn describe_comparison(&self, awaited: &[BrokerId]) -> String {
        let until = match self.timing.replace_after {
            _ if self.log_health != LogHealth::Valid => "It is known to be damaged".to_owned(),
            None => "`replace-after` is off".to_owned(),
            Some(_) if !self.membership.is_majority_live => "Most brokers are down".to_owned(),
            Some(after) => format!(
                "It leads alone after waiting for `replace-after` ({} s); until then",
                after.as_secs()
            ),
        };
        format!(
            "it waits to compare it with that of broker {}. {until}, only an operator can let it \
             lead without a comparison",
            either(awaited)
        )
    }

    /// Returns this replica's clearance to campaign, and what its election would lose. An
    /// unverified one asks the other replicas for their positions when that is due.
    pub(crate) fn seek_clearance(
        &mut self,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> Option<(Clearance, Loss)> {
        let seen = self.metadata.as_ref()?;
        if self.is_verified && seen.state.isr.contains(&self.identity.member) {
            return Some((Clearance::Verified, Loss::Nothing));
        }
        let brokers = self.other_replicas(&seen.state);
        let version = seen.version;
        let must_ask = self.comparison.as_ref().is_none_or(|one| one.must_ask_again(now, version));
        let comparison = self.comparison.get_or_insert_with(|| Comparison::new(now, version));
        comparison.drop_stale_replies(now, version);
        // A member with a clearance asks too, or the replies could expire before its turn (G10).
        if must_ask && !brokers.is_empty() {
            comparison.asked_at = now;
            effects.push(Effect::RequestPositions { brokers });
        }
        let judged = self.judge_self(&seen.state)?;
        let min_isr = usize::from(seen.state.min_isr);
        let comparison = self.comparison.as_mut()?;
        let is_alone = matches!(judged.clearance, Err(Wait::Comparison { .. }));
        track(&mut comparison.alone_since, now, is_alone && self.membership.is_majority_live);
        let is_short = matches!(judged.clearance, Err(Wait::Short { .. }));
        track(&mut comparison.short_since, now, is_short);
        let yields = matches!(judged.clearance, Err(Wait::LongerLog { .. }));
        let could_serve = 1 + comparison.reported_logs() >= min_isr;
        track(&mut comparison.yields_since, now, yields && could_serve);
        if comparison.yields_since.is_some_and(|since| now >= since + LONGER_LOG_WAIT) {
            return Some((Clearance::Complete, judged.loss));
        }
        let has_waited = match (comparison.alone_since, self.timing.replace_after) {
            (Some(since), Some(replace_after)) => now >= since + replace_after,
            _ => false,
        };
        match judged.clearance {
            Ok(clearance) => Some((clearance, judged.loss)),
            Err(_) if has_waited && self.log_health == LogHealth::Valid => {
                Some((Clearance::SoleSurvivor, judged.loss))
            }
            Err(_) => {
                self.guards.held(Guard::UnverifiedDoesNotCampaign);
                None
            }
        }
    }

    /// The other brokers in the replica set or the ISR.
    pub(crate) fn other_replicas(&self, state: &QueueState) -> Vec<BrokerId> {
        let brokers = state.replicas.iter().copied().chain(state.departing());
        brokers.filter(|broker| *broker != self.identity.member.broker).collect()
    }

    /// Records that `member`'s broker has replied, with its position if it has one.
    pub(crate) fn record_reply(
        &mut self,
        now: Instant,
        member: Member,
        position: Option<&Position>,
    ) {
        let (Some(comparison), Some(seen)) = (&mut self.comparison, &self.metadata) else { return };
        let state = &seen.state;
        let is_assigned = state.replicas.contains(&member.broker);
        if !is_assigned && state.departing().all(|broker| broker != member.broker) {
            return;
        }
        let answer = match position {
            Some(position) => Answer::Log(position.into()),
            // A member without a position is starting or has stopped, and may hold everything.
            None if state.isr.contains(&member) => return,
            None if is_assigned => Answer::Unread(member),
            // The broker has lost a departing member's store, and will create no replica.
            None => Answer::Gone,
        };
        comparison.replies.retain(|reply| reply.broker != member.broker);
        comparison.replies.push(Reply { broker: member.broker, at: now, answer });
    }

    /// Whether a comparison is under way, and `broker` has not replied.
    pub(crate) fn awaits_reply_of(&self, broker: BrokerId) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| comparison.answer_of(broker).is_none())
    }

    /// Asks `from` for its position if that is still awaited. A member that has asked for this
    /// replica's position has just become able to report its own.
    pub(crate) fn ask_in_return(&mut self, from: BrokerIncarnation, effects: &mut Vec<Effect>) {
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

/// Starts, continues or ends a wait that lasts while `is_waiting`.
fn track(since: &mut Option<Instant>, now: Instant, is_waiting: bool) {
    *since = is_waiting.then_some(since.unwrap_or(now));
}

fn describe_short_log(awaited: &[BrokerId], with_more: &[BrokerId]) -> String {
    let elsewhere = if with_more.is_empty() {
        format!("broker {}, which has not answered", either(awaited))
    } else {
        format!("broker {}, whose log is longer or corrupt", either(with_more))
    };
    format!(
        "it is known to be damaged: it lacks committed records. They may be on {elsewhere}, so \
         only an operator can give them up"
    )
}

fn either(brokers: &[BrokerId]) -> String {
    let ids: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    ids.join(" or ")
}
