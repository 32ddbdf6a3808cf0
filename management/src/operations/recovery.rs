//! Applies the recovery rule ([`judge`]) to the facts that a client has gathered.

use bellwether_client::{BrokerId, CopyRole, CopyStatus, Epoch, Member, Offset};
use bellwether_coordinator::records::{Committed, LogPoint};
use bellwether_coordinator::recovery::{
    Answer, Candidate, Clearance, Evidence, LACKS_COMMITTED_RECORDS, ReportedLog, Verdict, judge,
};

use super::facts::{Facts, ReplicaHost, ReplicaReport};

/// Judges the queue. `held` is an upper bound of the confirmed messages in a counted replica.
pub fn verdict_with(facts: &Facts, held: impl Fn(&CopyStatus) -> u64) -> Verdict {
    let condition = &facts.condition;
    let answer = |host: &ReplicaHost| match &host.report {
        ReplicaReport::Replica(copy) if copy.role == CopyRole::Stopped => {
            Answer::Unread(copy.member)
        }
        ReplicaReport::Replica(copy) => Answer::Log(reported(copy, held(copy))),
        ReplicaReport::NoReplica => Answer::Gone,
        ReplicaReport::NoResponse(_) | ReplicaReport::Down => Answer::Silent,
    };
    let committed = condition.committed.map(|note| Committed {
        end: note.end,
        enqueued: note.enqueued,
        settled: note.settled,
        at_ms: note.at_ms,
        term: note.term,
        content: None,
    });
    judge(&Evidence {
        isr: &condition.isr,
        committed,
        // A complete replica elects itself at once, so no operator has to judge it.
        shutdown: None,
        forced_epoch: condition.taint.as_ref().map_or(Epoch(0), |taint| taint.epoch),
        answers: facts.hosts.iter().map(|host| (host.broker, answer(host))).collect(),
    })
}

/// Judges the queue by each replica's own count of its messages.
pub fn verdict(facts: &Facts) -> Verdict {
    verdict_with(facts, |copy| copy.enqueued)
}

/// The ISR member that is about to lead without an operator, if there is one.
pub fn successor(facts: &Facts, verdict: &Verdict) -> Option<BrokerId> {
    let may_lead = |candidate: &&Candidate| {
        // The member may not have received the answer that the facts already show.
        let is_compared = candidate.clearance == Ok(Clearance::Compared);
        let is_cleared = is_compared && !candidate.loss.is_short();
        let usable = facts.usable(candidate.member).filter(|_| facts.in_sync(candidate.member));
        usable.is_some_and(|copy| !copy.is_unverified() || is_cleared && !waits_as_short(copy))
    };
    verdict.candidates.iter().find(may_lead).map(|candidate| candidate.member.broker)
}

/// The brokers on which a salvage can run, best first. There are none unless a replica is damaged
/// and no in-sync replica is whole. A live leader must run it.
pub fn salvage_brokers(facts: &Facts) -> Vec<BrokerId> {
    let condition = &facts.condition;
    let verdict = verdict(facts);
    let is_whole = |member: &Member| {
        facts.usable(*member).is_some_and(|it| !it.is_damaged()) && !verdict.is_short(*member)
    };
    if !condition.fresh || condition.isr.iter().any(is_whole) {
        return Vec::new();
    }
    let damaged =
        facts.hosts.iter().filter(|host| host.replica().is_some_and(|it| it.is_damaged()));
    let mut brokers: Vec<BrokerId> = damaged.map(|host| host.broker).collect();
    brokers.retain(|broker| facts.leader().is_none_or(|leader| leader == *broker));
    brokers.sort_by_key(|broker| condition.isr.iter().all(|it| it.broker != *broker));
    brokers
}

/// A replica has evidence that its status omits, so it may wait although the facts clear it (G21).
fn waits_as_short(copy: &CopyStatus) -> bool {
    copy.why.as_deref().is_some_and(|why| why.contains(LACKS_COMMITTED_RECORDS))
}

fn reported(copy: &CopyStatus, held: u64) -> ReportedLog {
    let epoch = copy.last_epoch.unwrap_or_default();
    let start = copy.epoch_start.unwrap_or_default();
    let last = (epoch, copy.log_end);
    // The status names only the last epoch. The one before it is at most one lower.
    let has_only_start = copy.log_end == start.plus(1) && copy.high_watermark <= start;
    let rank = if has_only_start { (Epoch(epoch.0.saturating_sub(1)), start) } else { last };
    let has_commits = copy.epoch_start.is_some() && copy.high_watermark > start.plus(1);
    // The count of an uncounted log ends at its applied offset.
    let is_count_committed = !copy.counted || copy.high_watermark == copy.log_end;
    let heard = if copy.is_unverified() { copy.heard_committed } else { Offset(0) };
    let log = ReportedLog::new(copy.member, last, rank);
    ReportedLog {
        committed: if has_commits { (epoch, copy.high_watermark) } else { LogPoint::default() },
        committed_messages: if is_count_committed { copy.enqueued } else { 0 },
        messages: if copy.counted { held } else { log.messages },
        // The status does not name the sender, so the records of every epoch count toward it.
        heard_committed: (Epoch(u64::MAX), heard),
        is_verified: !copy.is_unverified(),
        is_corrupt: copy.is_damaged() || copy.role == CopyRole::Fetches,
        ..log
    }
}
