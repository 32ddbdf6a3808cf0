//! Applies the recovery rule ([`judge`]) to the evidence that a client has gathered from the
//! replicas.

use bellwether_client::BrokerId;
use bellwether_client::admin::{Epoch, Member, QueueCondition, ReplicaDetail, ReplicaRole};
use bellwether_coordinator::records::{Committed, QueueState};
use bellwether_coordinator::recovery::{Answer, Candidate, Clearance, Evidence, Verdict, judge};

use super::facts::{Facts, ReplicaHost, ReplicaReport};

/// Judges the queue. `held` is an upper bound of the confirmed messages in a counted replica.
pub fn verdict_with(facts: &Facts, held: impl Fn(&ReplicaDetail) -> u64) -> Verdict {
    let state = state_of(facts);
    let mut evidence = match &state {
        Some(state) => Evidence::new(state, |_| Answer::Silent),
        None => evidence_of_condition(&facts.condition),
    };
    // An operator may also elect a replica that the state no longer lists.
    let answers = facts.hosts.iter().map(|host| (host.broker, answer(facts, host, &held)));
    evidence.answers = answers.collect();
    judge(&evidence)
}

/// Judges the queue by each replica's own count of its messages.
pub fn verdict(facts: &Facts) -> Verdict {
    verdict_with(facts, |copy| copy.enqueued)
}

/// The replica that is about to lead without an operator, if there is one.
pub fn successor(facts: &Facts, verdict: &Verdict) -> Option<BrokerId> {
    let may_lead = |candidate: &&Candidate| {
        let member = candidate.member;
        let (Some(_), Some(host)) = (facts.usable(member), facts.host(member.broker)) else {
            return false;
        };
        // The replica may not have received the answer that the facts already show.
        let is_compared =
            candidate.clearance == Ok(Clearance::Compared) && !candidate.loss.is_short();
        let campaigns = host.evidence.as_ref().is_some_and(|it| !it.is_waiting || is_compared);
        let is_complete = candidate.clearance == Ok(Clearance::Complete)
            && facts.condition.queue.replicas.contains(&member.broker);
        is_complete || campaigns && facts.in_sync(member)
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

/// The whole queue state, from a replica that has read the version in `facts`.
fn state_of(facts: &Facts) -> Option<QueueState> {
    let reports = facts.hosts.iter().filter_map(|host| host.evidence.as_ref()?.state.as_ref());
    let mut current = reports.filter(|(version, _)| *version == facts.condition.version);
    current.find_map(|(_, document)| QueueState::parse(document).ok())
}

/// The part of the evidence that `condition` shows, if no replica has read the current state.
fn evidence_of_condition(condition: &QueueCondition) -> Evidence<'_> {
    let committed = condition.committed.map(|note| Committed {
        end: note.end,
        enqueued: note.enqueued,
        settled: note.settled,
        at_ms: note.at_ms,
        term: note.term,
        content: None,
    });
    Evidence {
        isr: &condition.isr,
        committed,
        // A complete replica elects itself at once, so no operator has to judge it.
        shutdown: None,
        forced_epoch: condition.taint.as_ref().map_or(Epoch(0), |taint| taint.epoch),
        answers: Vec::new(),
    }
}

fn answer(facts: &Facts, host: &ReplicaHost, held: impl Fn(&ReplicaDetail) -> u64) -> Answer {
    let copy = match &host.report {
        ReplicaReport::Replica(copy) => copy,
        ReplicaReport::NoReplica => return Answer::Gone,
        ReplicaReport::Down if is_retired(facts, host.broker) => return Answer::Gone,
        ReplicaReport::NoResponse(_) | ReplicaReport::Down => return Answer::Silent,
    };
    // A replica without evidence may hold anything, so no loss counts as known beside it (G21).
    let evidence = host.evidence.as_ref().filter(|_| copy.role != ReplicaRole::Stopped);
    let reported = evidence.and_then(|evidence| evidence.log);
    let Some(mut log) = reported else { return Answer::Unread(copy.member) };
    if copy.counted {
        log.messages = log.messages.min(held(copy));
    }
    Answer::Log(log)
}

fn is_retired(facts: &Facts, broker: BrokerId) -> bool {
    let mut reports = facts.hosts.iter().filter_map(|host| host.evidence.as_ref());
    reports.any(|evidence| evidence.retired.contains(&broker))
}
