//! A queue's state after a rebuild. Pure.
//!
//! The leader of an epoch had every record that was committed before it. The log with the highest
//! rank therefore has every confirmed message (G1), unless a disk has lost synced data or the epoch
//! was elected in another tree. Only such logs form the new ISR, which then elects its leader as
//! usual. Whenever another log holds records that they lack and that may be confirmed, the choice
//! names a risk.

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation, Member, Offset};

use super::replica::{LogPosition, Replica, point};
use crate::election::resigned;
use crate::records::{QueueState, UncleanElection};
use crate::recovery::{Answer, Evidence, Loss, ReportedLog, Verdict, judge};

/// Why a queue may lose confirmed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("none of its last known in-sync replicas is present and intact")]
    NoInSyncReplica,
    #[error("it stored records under the outdated tree that conflict with its real history")]
    Forked,
    #[error(
        "its last epoch is on one replica alone, which lacks earlier records that others hold; a \
         disk may have lost synced data"
    )]
    Contested,
    #[error("its best intact log ends before a corrupt log, or before its last committed offset")]
    Shortened,
    #[error("another queue has its name, so its logs are kept but not served")]
    NameTaken,
    #[error(
        "it is deleted in the newest copy, but most brokers saw another tree that still has it"
    )]
    Deleted,
}

pub(super) struct Choice {
    pub state: QueueState,
    /// The last epoch and the end of the chosen logs.
    pub position: LogPosition,
    pub superseded: Vec<Member>,
    pub risk: Option<Risk>,
}

/// The logs of one queue, and its state in the newest copy.
struct Logs<'a> {
    copied: &'a QueueState,
    all: &'a [Replica<'a>],
}

/// Chooses the state. `present` has the data directories that take part, and is not empty.
pub(super) fn choose(
    copied: &QueueState,
    replicas: &[Replica<'_>],
    present: &[Member],
    now_ms: u64,
) -> Choice {
    let logs = Logs { copied, all: replicas };
    let mut winners = logs.best_of(logs.usable());
    let contested = winners.last().copied().filter(|highest| logs.is_contested(highest));
    if let Some(lone) = contested.filter(|lone| logs.is_uncommitted(lone)) {
        winners = logs.best_of(logs.dropped_by(lone));
    }
    let is_contested = contested.is_some();
    let best = winners.last().copied();

    let mut state = resigned(copied, "the coordinator was rebuilt");
    let last_epoch = replicas.iter().map(|replica| Epoch(replica.position().0)).max();
    state.epoch = copied.epoch.max(last_epoch.unwrap_or_default()).next();
    state.given_up.clear();
    // The copy may be older than the logs, so its final offset bounds nothing (G25).
    state.history.shutdown = None;
    state.isr = match (winners.is_empty(), replicas.is_empty()) {
        (false, _) => winners.iter().map(|replica| replica.member).collect(),
        // An empty leader would overwrite the corrupt logs, so the queue waits for an operator.
        (true, false) => replicas.iter().map(|replica| replica.member).collect(),
        (true, true) => empty_replicas(&mut state.replicas, present),
    };
    let order = |member: &Member| state.replicas.iter().position(|it| *it == member.broker);
    state.isr.sort_by_key(|member| order(member).unwrap_or(usize::MAX));

    let position = best.map(Replica::position).unwrap_or_default();
    let loss = logs.loss(best, state.isr[0]);
    let risk = logs.risk(best, present, loss).or(is_contested.then_some(Risk::Contested));
    let has_leader = !winners.is_empty() || replicas.is_empty();
    if has_leader && (risk.is_some() || loss.is_short()) {
        state.history.record_forced_epoch(UncleanElection {
            epoch: state.epoch.next(),
            by: BrokerIncarnation { broker: state.isr[0].broker, incarnation: Incarnation(0) },
            at_ms: now_ms,
            end: Offset(position.1),
            lost: loss.messages(),
            maybe_more_lost: risk.is_some(),
            cleared: None,
        });
        // The new ISR would otherwise be short, and wait for an operator again (G21).
        state.history.committed = None;
    }
    // Truncation relies on each epoch having one leader, and on no committed record being dropped.
    let cannot_truncate = |loser: &Replica<'_>| {
        let is_irregular = |best: &&Replica<'_>| is_contested || best.has_forked_epochs(copied);
        best.filter(is_irregular).is_some_and(|it| loser.log.end > loser.shared_end(it, copied))
    };
    let losers = logs.usable().filter(|it| winners.iter().all(|winner| winner.member != it.member));
    let superseded = losers.filter(|it| it.may_conflict(copied) || cannot_truncate(it));
    Choice { state, position, superseded: superseded.map(|it| it.member).collect(), risk }
}

impl<'a> Logs<'a> {
    fn usable(&self) -> impl Iterator<Item = &'a Replica<'a>> + use<'a> {
        self.all.iter().filter(|replica| replica.is_usable)
    }

    /// The recovery rule's verdict on `logs`.
    fn verdict(&self, logs: impl Iterator<Item = ReportedLog>) -> Verdict {
        let history = &self.copied.history;
        // A rebuild by release 0.1.4 kept the offset whose loss it had accepted.
        let tainted_in = history.last_loss_epoch();
        judge(&Evidence {
            // The copy may be older than the logs, so its ISR and final offset favour nobody.
            isr: &[],
            shutdown: None,
            committed: history.committed.filter(|it| it.term.map(|term| term.0) >= tainted_in),
            forced_epoch: tainted_in.unwrap_or_default(),
            answers: logs.map(|log| (log.member.broker, Answer::Log(log))).collect(),
        })
    }

    /// The equal logs among `replicas` that lose the least.
    fn best_of(&self, replicas: impl Iterator<Item = &'a Replica<'a>>) -> Vec<&'a Replica<'a>> {
        let mut best = Vec::from_iter(replicas);
        let verdict = self.verdict(best.iter().map(|it| it.reported(self.copied)));
        let first = verdict.candidates.first().map(|candidate| candidate.member);
        let first = best.iter().find(|it| Some(it.member) == first);
        let rank = first.map(|it| it.reported(self.copied).rank);
        best.retain(|it| Some(it.reported(self.copied).rank) == rank);
        let highest = best.iter().map(|it| it.tie_break(self.copied)).max();
        best.retain(|it| Some(it.tie_break(self.copied)) == highest);
        best
    }

    fn is_usable(&self, member: &Member) -> bool {
        self.usable().any(|replica| replica.member == *member)
    }

    /// The logs that may lose messages or settles if `winner` leads.
    fn dropped_by(&self, winner: &Replica<'_>) -> impl Iterator<Item = &'a Replica<'a>> {
        let others = self.usable().filter(move |other| other.member != winner.member);
        others.filter(move |other| other.content_end() > other.shared_end(winner, self.copied))
    }

    /// Whether `highest` may owe its rank to an election that it won with a shortened log: nobody
    /// followed it in that epoch, and it lacks records of an ISR member or of several replicas.
    fn is_contested(&self, highest: &Replica<'_>) -> bool {
        let mut epochs = highest.log.epochs.iter();
        let Some((_, start)) = epochs.find(|(epoch, _)| *epoch == highest.rank().0) else {
            return false;
        };
        let mut others = self.usable().filter(|other| other.member != highest.member);
        let has_follower = others.any(|other| other.shared_end(highest, self.copied) > *start);
        let dropped = Vec::from_iter(self.dropped_by(highest));
        let is_in_sync = |replica: &&Replica<'_>| self.copied.isr.contains(&replica.member);
        !has_follower && (dropped.len() > 1 || dropped.iter().any(is_in_sync))
    }

    /// Whether the ISR shows that nothing was committed in an epoch that only `lone` holds.
    fn is_uncommitted(&self, lone: &Replica<'_>) -> bool {
        let isr = &self.copied.isr;
        isr.iter().all(|member| self.is_usable(member)) && *isr != [lone.member]
    }

    /// What is lost if `member` leads with the log `best`, or with an empty one.
    fn loss(&self, best: Option<&Replica<'_>>, member: Member) -> Loss {
        let (last, rank) = best.map(|best| (best.position(), best.rank())).unwrap_or_default();
        let chosen = ReportedLog::at(member, point(last), point(rank));
        // A corrupt log's checkpoint still proves commits. A superseded one is of another tree.
        let others = self.all.iter().filter(|it| it.is_usable || it.log.is_corrupt);
        let others = others.filter(|it| it.member != member).map(|it| it.reported(self.copied));
        let verdict = self.verdict(others.chain([chosen]));
        verdict.of(member).map_or(Loss::Unknown, |candidate| candidate.loss)
    }

    fn risk(&self, best: Option<&Replica<'_>>, present: &[Member], loss: Loss) -> Option<Risk> {
        // An in-sync replica without a log shows that nothing was confirmed, or has lost its log.
        let has_records = best.is_some_and(|best| best.content_end() > 0);
        let has_no_log = |member: &Member| self.all.iter().all(|it| it.member != *member);
        let is_intact = |member: &Member| {
            self.is_usable(member) || !has_records && has_no_log(member) && present.contains(member)
        };
        if !self.copied.isr.iter().any(is_intact) {
            return Some(Risk::NoInSyncReplica);
        }
        if best.is_some_and(|best| self.drops_a_fork(best)) {
            return Some(Risk::Forked);
        }
        let is_shortened = matches!(loss, Loss::AtLeast { .. }) || self.is_behind_corrupt_log(best);
        is_shortened.then_some(Risk::Shortened)
    }

    /// Whether `best` lacks records that may have been confirmed under another tree: in one of its
    /// epochs, or by the whole ISR that it named.
    fn drops_a_fork(&self, best: &Replica<'_>) -> bool {
        let dropped = Vec::from_iter(self.dropped_by(best));
        let may_hold = |member: &Member| {
            !self.is_usable(member) || dropped.iter().any(|replica| replica.member == *member)
        };
        dropped.iter().any(|replica| {
            let isr = replica.suspect.as_ref().map_or(&[][..], |suspect| &suspect.isr);
            replica.has_forked_records(self.copied) || !isr.is_empty() && isr.iter().all(may_hold)
        })
    }

    /// Two intact ISR members cannot both have lost synced data (G1), but a single one can.
    fn is_behind_corrupt_log(&self, best: Option<&Replica<'_>>) -> bool {
        let intact = self.copied.isr.iter().filter(|member| self.is_usable(member)).count();
        let mut corrupt = self.all.iter().filter(|replica| replica.log.is_corrupt);
        intact < 2 && best.is_some_and(|best| corrupt.any(|it| it.rank() > best.rank()))
    }
}

/// The ISR of a queue without any log. It moves the queue if all its brokers are missing.
fn empty_replicas(replicas: &mut Vec<BrokerId>, present: &[Member]) -> Vec<Member> {
    if !present.iter().any(|member| replicas.contains(&member.broker)) {
        *replicas = present.iter().take(replicas.len().max(1)).map(|it| it.broker).collect();
    }
    present.iter().filter(|member| replicas.contains(&member.broker)).copied().collect()
}
