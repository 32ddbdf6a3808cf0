//! Queue diagnosis: turns the gathered facts into a verdict, a list of problems and advice for the
//! operator. Does no I/O.

use bellwether_client::BrokerId;
use bellwether_client::admin::{Drain, Member, ReplicaDetail, ReplicaRole};
use bellwether_coordinator::recovery::{Candidate, Wait};

use super::facts::{Facts, ReplicaReport};
use super::recovery::{salvage_brokers, successor, verdict};
pub use super::text::{brokers, time};
use super::text::{grouped, quote_for_shell};

/// How the advice for a queue with a spare replica begins.
pub(super) const NO_RISK_YET: &str = "Nothing is at risk yet: publishes are still confirmed.";

/// A queue's health in machine-readable form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    /// Healthy, with replicas or the leadership being moved.
    Moving,
    /// Fully replicated, with a replica on a degraded broker.
    Degraded,
    /// Confirming publishes, but under-replicated.
    ReplicaMissing,
    /// The leader does not respond.
    LeaderUnresponsive,
    /// Has a leader, but too few in-sync replicas to confirm publishes.
    BelowMinIsr,
    /// The leader refuses publishes because its disk is too full for this queue's class.
    DiskFull,
    /// The leader refuses publishes at the virtual host's `max-bytes`, or at an operator's cap.
    LimitReached,
    /// An eligible replica is about to become leader.
    Electing,
    /// Every in-sync replica is on a broker that is down.
    NoLeader,
    /// A broker in the ISR is live, but its replica is unusable, or damaged with none to replace it.
    Stopped,
    /// The coordinator is unreachable, so the state may be stale.
    CoordinatorUnreachable,
}

impl Verdict {
    /// Whether the queue may be waiting for a replica or leadership move, which could be blocked.
    pub fn has_pending_moves(self) -> bool {
        matches!(self, Verdict::Moving | Verdict::ReplicaMissing)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Moving => "moving",
            Verdict::Degraded => "degraded",
            Verdict::ReplicaMissing => "copy missing",
            Verdict::LeaderUnresponsive => "leader silent",
            Verdict::BelowMinIsr => "below min-isr",
            Verdict::DiskFull => "disk full",
            Verdict::LimitReached => "limit reached",
            Verdict::Electing => "electing",
            Verdict::NoLeader => "no leader",
            Verdict::Stopped => "stopped",
            Verdict::CoordinatorUnreachable => "coordinator unreachable",
        }
    }
}

/// The diagnosis of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub verdict: Verdict,
    /// A one-sentence summary.
    pub sentence: String,
    pub missing: Vec<String>,
    pub advice: Vec<String>,
}

/// Diagnoses a queue from `facts`.
pub fn explain(facts: &Facts) -> Explanation {
    let mut explanation = match (facts.condition.fresh, facts.leader()) {
        (false, _) => unreachable_coordinator(facts),
        (true, _) if !salvage_brokers(facts).is_empty() => without_whole_replica(facts),
        (true, None) => without_leader(facts),
        (true, Some(leader)) => with_leader(facts, leader),
    };
    if let Some(taint) = facts.condition.taint.as_ref().filter(|taint| taint.cleared.is_none()) {
        let more = if taint.more { ", possibly more" } else { "" };
        explanation.missing.push(format!(
            "An unclean leader election took place at {} (broker {}, epoch {}): {} confirmed \
             messages are known to be lost{more}.",
            time(taint.at_ms),
            taint.by.broker,
            taint.epoch,
            grouped(taint.lost),
        ));
        explanation.advice.push(format!(
            "After handling the loss, run `bellwether recover --clear-taint {}`.",
            quote_for_shell(facts.condition.queue.name.as_str())
        ));
    }
    if facts.brokers.registered.paused.count > 0 {
        explanation.missing.push("An operator has paused the queue's deliveries.".to_owned());
        explanation.advice.push(format!(
            "To deliver again, run `bellwether queue resume {}`.",
            quote_for_shell(facts.condition.queue.name.as_str())
        ));
    }
    add_degraded_brokers(facts, &mut explanation);
    add_critical_racks(facts, &mut explanation);
    explanation
}

/// Lists the degraded brokers first, because they cause the other problems.
fn add_degraded_brokers(facts: &Facts, explanation: &mut Explanation) {
    let mut degraded: Vec<BrokerId> = facts.hosts.iter().map(|host| host.broker).collect();
    degraded.retain(|broker| !facts.brokers.degradations(*broker).is_empty());
    let lines = degraded.iter().flat_map(|broker| {
        facts
            .brokers
            .degradations(*broker)
            .into_iter()
            .map(move |one| format!("Broker {broker} {}", one.with_effect()))
    });
    explanation.missing.splice(..0, lines);
    if explanation.verdict == Verdict::Healthy && !degraded.is_empty() {
        explanation.verdict = Verdict::Degraded;
        explanation.sentence = format!(
            "Queue {} has a leader and all its replicas in sync, but {} {} degraded.",
            facts.condition.queue.name,
            brokers(&degraded),
            if degraded.len() == 1 { "is" } else { "are" },
        );
    }
}

fn add_critical_racks(facts: &Facts, explanation: &mut Explanation) {
    let queue = &facts.condition.queue;
    let racks = &facts.brokers.registered.critical_racks;
    for (rack, _) in racks {
        let outside = queue.replicas.iter().filter(|id| facts.brokers.rack(**id) != Some(rack));
        explanation.missing.push(format!(
            "Losing {} would stop the queue: {} outside it, and min-isr is {}.",
            facts.brokers.describe_rack(rack),
            replicas_are(outside.count()),
            queue.min_isr
        ));
    }
    if racks.is_empty() {
        return;
    }
    let all = queue.replicas.len();
    explanation.advice.push(match all.saturating_sub(queue.min_isr.into()) {
        0 => "To survive the loss of a rack, a queue needs more replicas than min-isr.".to_owned(),
        spare => format!(
            "To survive the loss of a rack, no rack may hold more than {spare} of the {all} \
             replicas. Add a broker in another rack, and the controller moves a replica there."
        ),
    });
}

fn with_leader(facts: &Facts, leader: BrokerId) -> Explanation {
    let condition = &facts.condition;
    let missing = replica_problems(facts);
    let leader_host = facts.host(leader);
    let is_unresponsive =
        leader_host.is_some_and(|host| matches!(host.report, ReplicaReport::NoResponse(_)));
    if is_unresponsive {
        return unresponsive_leader(facts, leader, missing);
    }

    let leader_replica = leader_host.and_then(|host| host.replica());
    let is_starved = leader_replica.is_some_and(|replica| replica.starved);
    let live = condition.isr.iter().filter(|member| is_available(facts, **member)).count();
    if facts.brokers.registered.racks.below_min_racks.count > 0 {
        return below_min_racks(facts, leader, missing);
    }
    if is_starved || live < usize::from(condition.queue.min_isr) {
        return below_min_isr(facts, leader, live, missing);
    }
    if facts.refuses_publishes() {
        return disk_full(facts, leader, missing);
    }

    let mut lacking = Vec::new();
    for broker in &condition.queue.replicas {
        let is_in_sync = condition.isr.iter().any(|member| member.broker == *broker);
        if !is_in_sync {
            lacking.push(*broker);
        }
    }
    let is_under_replicated =
        !lacking.is_empty() || live < condition.isr.len() || unplaced_replicas(facts) > 0;
    if is_under_replicated {
        return under_replicated(facts, leader, live, &lacking, missing);
    }
    fully_replicated(facts, leader, missing)
}

fn unresponsive_leader(facts: &Facts, leader: BrokerId, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    let live = facts.condition.live.iter().find(|live| live.life.broker == leader);
    let address = live.map_or("its advertised address", |live| &live.address);
    Explanation {
        verdict: Verdict::LeaderUnresponsive,
        sentence: format!(
            "Queue {name} is led by broker {leader}, which does not respond at {address}: it is \
             hung, or that address is unreachable from here."
        ),
        missing,
        advice: vec![
            format!(
                "Check that this machine can reach {address}. Through a port forward to one \
                 broker it cannot, and the queue may be healthy."
            ),
            format!(
                "If the broker is hung, another takes over within the session timeout. Only if \
                 that does not happen and the address is reachable, restart broker {leader}."
            ),
        ],
    }
}

/// `live` is the number of in-sync replicas that are available.
fn below_min_isr(
    facts: &Facts,
    leader: BrokerId,
    live: usize,
    missing: Vec<String>,
) -> Explanation {
    let name = &facts.condition.queue.name;
    let needed = facts.condition.queue.min_isr;
    Explanation {
        verdict: Verdict::BelowMinIsr,
        sentence: format!(
            "Queue {name} is led by broker {leader} but cannot confirm publishes: {} in sync \
             and available, and min-isr is {needed}.",
            replicas_are(live)
        ),
        missing,
        advice: min_isr_advice(facts, leader),
    }
}

fn below_min_racks(facts: &Facts, leader: BrokerId, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    Explanation {
        verdict: Verdict::BelowMinIsr,
        sentence: format!(
            "Queue {name} is led by broker {leader} but cannot confirm or deliver: its live \
             in-sync replicas are in one rack, and min-racks is 2."
        ),
        missing,
        advice: vec![facts.brokers.rack_floor_advice()],
    }
}

fn disk_full(facts: &Facts, leader: BrokerId, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    Explanation {
        verdict: Verdict::DiskFull,
        sentence: format!(
            "Queue {name} is led by broker {leader}, which refuses publishes to it (code 304): its \
             disk is too full for a queue of class {}.",
            facts.condition.queue.class
        ),
        missing,
        advice: vec![
            format!(
                "Free disk space on broker {leader}: consume or purge messages, or grow the \
                 disk. Publishing resumes automatically."
            ),
            format!(
                "Or move the leadership to a broker with free space: `bellwether cluster \
                 drain {leader}`."
            ),
        ],
    }
}

/// `live` is the number of in-sync replicas that are available. `lacking` lists the brokers whose
/// replica is not in the ISR.
fn under_replicated(
    facts: &Facts,
    leader: BrokerId,
    live: usize,
    lacking: &[BrokerId],
    missing: Vec<String>,
) -> Explanation {
    let condition = &facts.condition;
    let name = &condition.queue.name;
    let all = condition.queue.replicas.len();
    let which = match lacking {
        [] => String::new(),
        [one] => format!(": the one on broker {one} is not"),
        many => format!(": those on {} are not", brokers(many)),
    };
    let risk = match live {
        1 => {
            "Confirmed messages are stored on one disk only and would be lost with it. \
             Restore the other replicas first."
        }
        _ => NO_RISK_YET,
    };
    let remedy = if !lacking.is_empty() && lacking.iter().all(|one| facts.is_slow(*one)) {
        "If another replica fails, a slow one rejoins as soon as it has caught up."
    } else {
        "A lagging replica catches up automatically; a broker that is down must be started."
    };
    let mut advice = vec![format!("{risk} {remedy}")];
    if unplaced_replicas(facts) > 0 {
        advice.push(format!(
            "The queue was declared with {} replicas but only {all} could be placed: start \
             more brokers, and the rest are created automatically.",
            condition.replicas_wanted
        ));
    }
    advice.extend(moving(facts));
    Explanation {
        verdict: Verdict::ReplicaMissing,
        sentence: format!(
            "Queue {name} is led by broker {leader} and confirms messages, but only {} of {} \
             replicas {} in sync{which}.",
            condition.isr.len(),
            condition.replicas_wanted,
            if condition.isr.len() == 1 { "is" } else { "are" },
        ),
        missing,
        advice,
    }
}

fn fully_replicated(facts: &Facts, leader: BrokerId, missing: Vec<String>) -> Explanation {
    let queue = &facts.condition.queue;
    let name = &queue.name;
    let moves = moving(facts);
    if !moves.is_empty() {
        return Explanation {
            verdict: Verdict::Moving,
            sentence: format!(
                "Queue {name} is healthy, led by broker {leader}, and is being moved."
            ),
            missing,
            advice: moves,
        };
    }
    let replicas = match queue.replicas.len() {
        1 => "its only replica is".to_owned(),
        all => format!("all {all} replicas are"),
    };
    Explanation {
        verdict: Verdict::Healthy,
        sentence: format!(
            "Queue {name} is healthy: broker {leader} leads it in epoch {}, and {replicas} in \
             sync.",
            queue.epoch
        ),
        missing,
        advice: Vec::new(),
    }
}

/// A replica is damaged, and no live in-sync replica can replace it.
fn without_whole_replica(facts: &Facts) -> Explanation {
    let name = &facts.condition.queue.name;
    let damaged = brokers(&salvage_brokers(facts));
    let sentence = match facts.leader() {
        Some(_) => format!(
            "Queue {name} delivers only up to its unreadable messages: the log on {damaged} is \
             damaged, and no other in-sync replica is available."
        ),
        None => format!(
            "Queue {name} has no leader: the log on {damaged} is damaged, and no live in-sync \
             replica is whole."
        ),
    };
    let members = facts.condition.isr.iter().map(|member| member.broker);
    let down: Vec<BrokerId> = members.filter(|broker| !facts.is_live(*broker)).collect();
    let mut advice = Vec::new();
    if !down.is_empty() {
        advice.push(format!(
            "First start {}: if that in-sync replica is whole, no data is lost.",
            brokers(&down)
        ));
    }
    advice.push(format!(
        "`bellwether recover {}` lists the messages that are intact and those that are lost. \
         With --force it salvages the intact ones, and keeps the damaged files.",
        quote_for_shell(name.as_str())
    ));
    Explanation { verdict: Verdict::Stopped, sentence, missing: replica_problems(facts), advice }
}

fn without_leader(facts: &Facts) -> Explanation {
    let condition = &facts.condition;
    let mut missing = replica_problems(facts);
    if let Some(resigned) = &condition.resigned {
        missing.insert(
            0,
            format!("Broker {} resigned as leader: {}.", resigned.by.broker, resigned.why),
        );
    }
    let verdict = verdict(facts);
    if let Some(successor) = successor(facts, &verdict) {
        return electing(facts, successor, missing);
    }
    if let Some(best) = verdict.candidates.first()
        && let Err(Wait::LongerLog { brokers }) = &best.clearance
    {
        return awaiting_longer_log(facts, best.member.broker, brokers, missing);
    }
    let is_usable = |it: &&Candidate| facts.in_sync(it.member) && facts.usable(it.member).is_some();
    match verdict.candidates.iter().find(is_usable) {
        Some(best) if best.loss.is_short() => with_short_log(facts, best, missing),
        Some(best) => awaiting_verification(facts, best.member.broker, missing),
        None => without_eligible_replica(facts, missing),
    }
}

/// The best in-sync replica lacks committed records, which may still exist (G21).
fn with_short_log(facts: &Facts, best: &Candidate, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    let lost = match best.loss.messages() {
        0 => "committed records".to_owned(),
        messages => format!("at least {} confirmed messages", grouped(messages)),
    };
    let mut advice = Vec::new();
    if let Err(Wait::Short { awaited, with_more }) = &best.clearance {
        if !awaited.is_empty() {
            let awaited = brokers(awaited);
            advice.push(format!("Start {awaited} with the original disk, which may hold them."));
        }
        if !with_more.is_empty() {
            advice.push(format!("There is a longer or corrupt log on {}.", brokers(with_more)));
        }
    }
    advice.push(format!(
        "`bellwether recover {}` previews the loss of each replica. With --force it elects the \
         one that loses the least.",
        quote_for_shell(name.as_str())
    ));
    let sentence = format!(
        "Queue {name} has no leader: the disk of broker {} has lost {lost}, and only an operator \
         may give them up.",
        best.member.broker
    );
    Explanation { verdict: Verdict::NoLeader, sentence, missing, advice }
}

/// The best replica is complete, but lacks records whose loss is no loss (G25).
fn awaiting_longer_log(
    facts: &Facts,
    complete: BrokerId,
    others: &[BrokerId],
    missing: Vec<String>,
) -> Explanation {
    let queue = &facts.condition.queue;
    let running = facts.hosts.iter().filter(|host| host.replica().is_some()).count();
    if running >= usize::from(queue.min_isr) {
        return electing(facts, complete, missing);
    }
    let sentence = format!(
        "Queue {} has no leader: broker {complete} has every confirmed message, but min-isr is {} \
         and only {} running.",
        queue.name,
        queue.min_isr,
        replicas_are(running)
    );
    let advice = vec![format!("Start {}, and no data is lost.", brokers(others))];
    Explanation { verdict: Verdict::NoLeader, sentence, missing, advice }
}

fn electing(facts: &Facts, successor: BrokerId, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    let is_in_sync = facts.condition.isr.iter().any(|member| member.broker == successor);
    let replica = if is_in_sync { "an in-sync replica" } else { "every confirmed message" };
    Explanation {
        verdict: Verdict::Electing,
        sentence: format!(
            "Queue {name} currently has no leader; broker {successor} has {replica} and can take \
             over."
        ),
        missing,
        advice: vec![
            "An election takes a moment, or up to the session timeout if the previous leader \
             is frozen or isolated. If this persists, check that this broker can reach the \
             coordinator."
                .to_owned(),
        ],
    }
}

/// Every in-sync replica is down or unusable.
fn without_eligible_replica(facts: &Facts, missing: Vec<String>) -> Explanation {
    let condition = &facts.condition;
    let name = &condition.queue.name;
    let in_sync: Vec<BrokerId> = condition.isr.iter().map(|member| member.broker).collect();
    let live = condition.isr.iter().find(|member| facts.is_live(member.broker));
    let recover = format!(
        "Only if they are permanently lost: `bellwether recover {}` previews the data loss of \
         electing an out-of-sync replica.",
        quote_for_shell(name.as_str())
    );
    if let Some(member) = live {
        return Explanation {
            verdict: Verdict::Stopped,
            sentence: format!(
                "Queue {name} has no leader, although broker {} with an in-sync replica is live: \
                 {}.",
                member.broker,
                why_unusable(facts, *member)
            ),
            missing,
            advice: vec![
                format!(
                    "Bring one of the in-sync replicas back into service: {}. If a failed disk \
                     works again, restart its broker.",
                    brokers(&in_sync)
                ),
                recover,
            ],
        };
    }
    let only = if in_sync.len() == 1 {
        "the only in-sync replica is down"
    } else {
        "all in-sync replicas are down"
    };
    Explanation {
        verdict: Verdict::NoLeader,
        sentence: format!("Queue {name} has no leader: {only} ({}).", brokers(&in_sync)),
        missing,
        advice: vec![
            format!(
                "Start {} with the {}, and no data is lost.",
                brokers(&in_sync),
                match in_sync.len() {
                    1 => "original disk",
                    _ => "original disks (any two are enough to elect a leader)",
                }
            ),
            recover,
        ],
    }
}

fn awaiting_verification(facts: &Facts, survivor: BrokerId, missing: Vec<String>) -> Explanation {
    let name = &facts.condition.queue.name;
    let in_sync = facts.condition.isr.iter().map(|member| member.broker);
    let others: Vec<BrokerId> = in_sync.filter(|broker| *broker != survivor).collect();
    Explanation {
        verdict: Verdict::NoLeader,
        sentence: format!(
            "Queue {name} has no leader: broker {survivor} has restarted, and waits for another \
             in-sync replica to verify that its disk has lost nothing."
        ),
        missing,
        advice: vec![
            format!("Start {} with the original disk; one is enough.", brokers(&others)),
            format!(
                "Only if that is impossible: `bellwether recover {} --force` lets broker \
                 {survivor} lead without the comparison.",
                quote_for_shell(name.as_str())
            ),
        ],
    }
}

fn unreachable_coordinator(facts: &Facts) -> Explanation {
    let queue = &facts.condition.queue;
    let serves = facts.hosts.iter().find(|holder| {
        holder.replica().is_some_and(|copy| copy.role == ReplicaRole::Serves && !copy.starved)
    });
    let sentence = match serves {
        Some(leader) => format!(
            "The coordinator cannot be reached; broker {} leads queue {} and keeps serving it \
             while all in-sync replicas stay available.",
            leader.broker, queue.name
        ),
        None => format!(
            "The coordinator cannot be reached, and no broker serves queue {}: no leader can be \
             elected until it is back.",
            queue.name
        ),
    };
    Explanation {
        verdict: Verdict::CoordinatorUnreachable,
        sentence,
        missing: vec!["The queue state shown is the last known one and may be stale.".to_owned()],
        advice: vec![
            "Restore the ZooKeeper ensemble: a majority of its servers must be up and reachable \
             from the brokers. Elections, declarations and ISR changes are blocked until then."
                .to_owned(),
        ],
    }
}

/// One line for each unhealthy replica.
fn replica_problems(facts: &Facts) -> Vec<String> {
    let condition = &facts.condition;
    let mut lines = Vec::new();
    for holder in &facts.hosts {
        let broker = holder.broker;
        let counted = condition.isr.iter().find(|member| member.broker == broker);
        let wanted = condition.queue.replicas.contains(&broker);
        let place = if counted.is_some() { "in sync" } else { "not in sync" };
        let line = match &holder.report {
            ReplicaReport::Down if counted.is_some() || wanted => {
                format!("Broker {broker} ({place}) is not live.")
            }
            ReplicaReport::NoResponse(why) => {
                format!("Broker {broker} ({place}) is live but does not respond: {why}.")
            }
            ReplicaReport::NoReplica if counted.is_some() || wanted => {
                format!(
                    "Broker {broker} ({place}) is live but has no replica: its disk was \
                     replaced, or it has not created one yet."
                )
            }
            ReplicaReport::Replica(copy) if copy.role == ReplicaRole::Stopped => format!(
                "The replica on broker {broker} ({place}) has stopped: {}.",
                copy.why.as_deref().unwrap_or("no reason given")
            ),
            ReplicaReport::Replica(copy)
                if counted.is_some_and(|member| *member != copy.member) =>
            {
                format!(
                    "The replica on broker {broker} is not the one in the ISR: its disk was replaced \
                 or its log was discarded{}.",
                    copy.why.as_deref().map(|why| format!(" ({why})")).unwrap_or_default()
                )
            }
            ReplicaReport::Replica(copy) if copy.role == ReplicaRole::Fetches => format!(
                "The replica on broker {broker} ({place}) is being rebuilt{}.",
                copy.why.as_deref().map(|why| format!(": {why}")).unwrap_or_default()
            ),
            ReplicaReport::Replica(_) if counted.is_none() && wanted && facts.is_slow(broker) => {
                format!(
                    "The replica on broker {broker} is out of the ISR because the broker is slow."
                )
            }
            ReplicaReport::Replica(copy) if counted.is_none() && wanted => {
                let why = copy.why.as_deref().map(|why| format!(" ({why})")).unwrap_or_default();
                let behind = behind(facts, copy);
                format!("The replica on broker {broker} is not in sync{behind}{why}.")
            }
            ReplicaReport::Replica(ReplicaDetail { why: Some(why), .. }) => {
                format!("The replica on broker {broker} ({place}) is unhealthy: {why}.")
            }
            _ => continue,
        };
        lines.push(line);
    }
    lines
}

/// Explains why a replica is out of sync, from the log end offsets and the leader's view of it.
fn behind(facts: &Facts, copy: &ReplicaDetail) -> String {
    let ends = facts.hosts.iter().filter_map(|holder| holder.replica()).map(|copy| copy.log_end.0);
    let lacks = ends.max().unwrap_or_default().saturating_sub(copy.log_end.0);
    let Some(leader) = facts.leader() else {
        return if lacks > 0 {
            format!(": at least {} records behind", grouped(lacks))
        } else {
            ": its lag is unknown because the other replicas are offline".to_owned()
        };
    };
    let records =
        if lacks > 0 { format!(": {} records behind", grouped(lacks)) } else { String::new() };
    let Some(seen) = facts.host(leader).and_then(|holder| holder.replica()) else { return records };
    let heard = seen.others.iter().find(|other| other.member == copy.member);
    // The leader also marks a lagging follower as gone, even though that follower still reports.
    let durable = heard.filter(|other| lacks > 0 || !other.gone).and_then(|other| other.durable);
    match durable {
        Some(_) if lacks > 0 => records,
        Some(durable) => match copy.log_end.0.saturating_sub(durable.0) {
            0 => ": it has caught up and is about to join".to_owned(),
            waiting => format!(": {} records are not on its disk yet", grouped(waiting)),
        },
        None if copy.why.is_some() => records,
        None => {
            let and = if lacks > 0 { ", and" } else { ":" };
            format!(
                "{records}{and} the leader, broker {leader}, receives nothing from it: check \
                 both brokers' logs"
            )
        }
    }
}

/// Whether an ISR member is usable and the leader has not marked it as gone.
pub fn is_available(facts: &Facts, member: Member) -> bool {
    let gone = |leader: BrokerId| {
        facts.host(leader).and_then(|holder| holder.replica()).is_some_and(|copy| {
            copy.others.iter().any(|other| other.member == member && other.gone)
        })
    };
    facts.usable(member).is_some() && !facts.leader().is_some_and(gone)
}

fn why_unusable(facts: &Facts, member: Member) -> String {
    match facts.host(member.broker).map(|holder| &holder.report) {
        Some(ReplicaReport::Replica(copy)) if copy.member != member => {
            let why = copy.why.as_deref().map(|why| format!(" ({why})")).unwrap_or_default();
            format!("its current replica is not the one in the ISR{why}")
        }
        Some(ReplicaReport::Replica(copy)) => format!(
            "its replica is unusable ({})",
            copy.why.as_deref().unwrap_or("no reason given")
        ),
        Some(ReplicaReport::NoResponse(why)) => format!("it does not respond ({why})"),
        Some(ReplicaReport::NoReplica) => "it no longer has a replica".to_owned(),
        Some(ReplicaReport::Down) | None => "it is down".to_owned(),
    }
}

fn min_isr_advice(facts: &Facts, leader: BrokerId) -> Vec<String> {
    let condition = &facts.condition;
    let away: Vec<BrokerId> = condition
        .isr
        .iter()
        .filter(|member| !is_available(facts, **member))
        .map(|member| member.broker)
        .collect();
    let name = &condition.queue.name;
    let lacks_replicas = condition.queue.replicas.len() < usize::from(condition.queue.min_isr);
    let start = if lacks_replicas {
        "Start the brokers that are down. The queue has \
         fewer replicas than min-isr, and gets the missing ones on the brokers that return."
            .to_owned()
    } else {
        format!(
            "Start {} again. Any broker in the replica set with a working disk will do: it \
             catches up from broker {leader} and replaces a lost member.",
            brokers(&away)
        )
    };
    vec![
        start,
        format!(
            "If too few brokers remain, `bellwether recover {}` lets the queue continue with the \
             remaining replicas.",
            quote_for_shell(name.as_str())
        ),
    ]
}

fn moving(facts: &Facts) -> Vec<String> {
    let condition = &facts.condition;
    let holds = |broker: BrokerId| condition.isr.iter().any(|member| member.broker == broker);
    let mut lines = Vec::new();
    for (broker, drain) in &condition.drained {
        let what = match drain {
            Drain::Copies if holds(*broker) || condition.queue.replicas.contains(broker) => {
                "replicas are"
            }
            Drain::Leaderships if condition.queue.leader == Some(*broker) => "leaderships are",
            Drain::Copies | Drain::Leaderships => continue,
        };
        lines.push(format!(
            "Broker {broker} is being drained: its {what} moving to other brokers. `bellwether \
             cluster status` shows the progress."
        ));
    }
    for member in &condition.isr {
        let drained = condition.drained.iter().any(|(broker, _)| *broker == member.broker);
        if !condition.queue.replicas.contains(&member.broker) && !drained {
            lines.push(format!(
                "The replica on broker {} will be removed once its replacements are in sync.",
                member.broker
            ));
        }
    }
    lines
}

/// The number of requested replicas that are not assigned to a broker.
fn unplaced_replicas(facts: &Facts) -> usize {
    usize::from(facts.condition.replicas_wanted)
        .saturating_sub(facts.condition.queue.replicas.len())
}

fn replicas_are(number: usize) -> String {
    if number == 1 { "1 replica is".to_owned() } else { format!("{number} replicas are") }
}
