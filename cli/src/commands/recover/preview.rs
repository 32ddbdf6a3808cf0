//! Data loss preview for an unclean leader election: for each candidate replica, the confirmed
//! messages known to be lost and whether there may be more. Does no I/O.

use bellwether_client::BrokerId;
use bellwether_client::admin::{Member, ReplicaDetail};
use bellwether_coordinator::recovery::{self, Verdict};
use bellwether_management::operations::recovery::{successor, verdict_with};

use super::tails::{self, Tail};
use crate::commands::explain::diagnosis::{brokers, is_available, time};
use crate::commands::explain::facts::{Facts, ReplicaReport};
use crate::commands::table::{counted, grouped};

/// A replica that could be elected, and the data loss that would result.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    pub broker: BrokerId,
    pub replica: ReplicaDetail,
    pub in_sync: bool,
    /// Whether it is known to lack committed records.
    pub is_short: bool,
    /// Confirmed messages that are known to be lost.
    pub lost: u64,
    /// Whether more messages may be lost that no surviving replica knows about.
    pub more: bool,
    /// Whether `lost` is the full known loss. If not, the replica's log may end with an unknown
    /// number of messages that were never confirmed.
    pub exact: bool,
}

/// The recovery options for a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Preview {
    /// Candidates, best first.
    pub candidates: Vec<Candidate>,
    /// Why recovery is unnecessary or not allowed right now.
    pub obstacle: Option<String>,
}

/// Computes the data loss for each candidate, and whether recovery may proceed.
pub fn preview(facts: &Facts) -> Preview {
    let verdict = verdict_with(facts, |copy| tails::held(facts, copy).0);
    let mut candidates: Vec<Candidate> =
        verdict.candidates.iter().filter_map(|judged| prospect(facts, judged)).collect();
    // Beside a live leader, no other replica can be elected.
    candidates.sort_by_key(|candidate| Some(candidate.broker) != facts.leader());
    let obstacle = obstacle(facts, &verdict, &candidates);
    Preview { candidates, obstacle }
}

/// The ISR members that are dropped if `chosen` becomes the only one.
pub fn given_up(facts: &Facts, chosen: Member) -> Vec<Member> {
    facts.condition.isr.iter().copied().filter(|member| *member != chosen).collect()
}

fn prospect(facts: &Facts, judged: &recovery::Candidate) -> Option<Candidate> {
    let copy = facts.usable(judged.member)?;
    let more = !judged.is_lossless();
    let (_, is_tail_known) = tails::held(facts, copy);
    Some(Candidate {
        broker: copy.member.broker,
        replica: copy.clone(),
        in_sync: facts.in_sync(copy.member),
        is_short: more && judged.loss.is_short(),
        lost: judged.loss.messages(),
        more,
        exact: !more || is_tail_known,
    })
}

fn obstacle(facts: &Facts, verdict: &Verdict, prospects: &[Candidate]) -> Option<String> {
    let condition = &facts.condition;
    if !condition.fresh {
        return Some("the coordinator cannot be reached, so no leader can be elected".to_owned());
    }
    if let Some(leader) = facts.leader() {
        let copy = facts.host(leader).and_then(|holder| holder.replica());
        return match copy {
            Some(copy) if copy.starved => None,
            Some(_) if is_below_min_isr(facts) => Some(format!(
                "broker {leader} leads the queue and is still waiting for replicas on offline or \
                 unresponsive brokers: try again in a few seconds"
            )),
            Some(_) => Some(format!(
                "broker {leader} leads the queue with enough in-sync replicas: there is nothing \
                 to recover"
            )),
            None => Some(format!(
                "the leader, broker {leader}, is live but does not respond: stop that broker \
                 first"
            )),
        };
    }
    if let Some(broker) = successor(facts, verdict) {
        let is_in_sync = condition.isr.iter().any(|member| member.broker == broker);
        let kind = if is_in_sync { "usable in-sync" } else { "complete" };
        return Some(format!(
            "broker {broker} is live with a {kind} replica: it is about to become leader without \
             an operator"
        ));
    }
    let silent = condition.isr.iter().find(|member| {
        matches!(
            facts.host(member.broker).map(|holder| &holder.report),
            Some(ReplicaReport::NoResponse(_))
        )
    });
    if let Some(member) = silent {
        return Some(format!(
            "broker {} is live and may have all messages, but does not respond: stop it, or \
             bring it back",
            member.broker
        ));
    }
    let no_replica = "no live broker has an eligible replica: start one that has. If they are all \
                      permanently lost, retire them, and then delete the queue";
    prospects.is_empty().then(|| no_replica.to_owned())
}

/// Whether fewer than `min_isr` ISR members are available. The leader only detects this after the
/// lag limit has passed.
fn is_below_min_isr(facts: &Facts) -> bool {
    let there = facts.condition.isr.iter().filter(|member| is_available(facts, **member));
    there.count() < usize::from(facts.condition.queue.min_isr)
}

impl Candidate {
    /// Describes this candidate's data loss, with exact numbers where they are known.
    pub fn description(&self, facts: &Facts) -> String {
        let broker = self.broker;
        if self.in_sync && self.more && !self.is_short {
            return format!(
                "with broker {broker} the loss is unknown: its replica is in sync, but no other \
                 replica has verified it since its restart. No confirmed message is lost, unless \
                 its disk has lost data."
            );
        }
        if !self.more {
            let is = if self.in_sync { "in sync" } else { "complete after an orderly shutdown" };
            return format!(
                "with broker {broker} exactly 0 confirmed messages are lost: its replica is {is} \
                 and has all of them."
            );
        }
        let newest = self.replica.last_message_ms;
        let newest = newest.map(|at| format!(", the newest from {}", time(at))).unwrap_or_default();
        let never = match tails::tail(facts, &self.replica) {
            Tail::None => String::new(),
            Tail::From { at, .. } if at < self.replica.log_end => {
                format!(
                    " (those from offset {at} on have diverged: a later leader wrote different \
                     records there)"
                )
            }
            Tail::From { .. } | Tail::Unknown if !self.exact => {
                " (its tail may have diverged: later leaders wrote records from an unknown \
                 offset on)"
                    .to_owned()
            }
            Tail::From { .. } | Tail::Unknown => String::new(),
        };
        let has = format!(
            "its replica ends at offset {} with {}{newest}{never}",
            self.replica.log_end,
            counted(self.replica.enqueued, "message", "messages")
        );
        let note = facts.condition.committed;
        let known = match (self.lost, note) {
            (0, _) if !self.exact => {
                "whether confirmed messages are lost cannot be determined".to_owned()
            }
            (0, _) => {
                "the loss is unknown, although no confirmed message is known to be lost".to_owned()
            }
            (lost, Some(note)) if note.enqueued == tails::held(facts, &self.replica).0 + lost => {
                format!(
                    "at least {} confirmed messages are lost (the leader recorded {} at {})",
                    grouped(lost),
                    grouped(note.enqueued),
                    time(note.at_ms)
                )
            }
            (lost, _) => format!(
                "at least {} confirmed messages are lost: another replica has them",
                grouped(lost)
            ),
        };
        let known = match (self.exact, self.lost) {
            (false, 1..) => format!("{known}, and how many more cannot be determined"),
            (true, _) | (false, 0) => known,
        };
        let beyond =
            self.replica.heard_committed.max(note.map_or(self.replica.log_end, |note| note.end));
        let unknown = format!(
            "confirmed messages after offset {} may exist; none of the surviving replicas knows \
             of them",
            beyond.max(self.replica.log_end)
        );
        let damage = if self.in_sync { "; its disk has lost committed records" } else { "" };
        format!("with broker {broker} {known}{damage}; {has}; {unknown}.")
    }
}

/// The split-brain warning shown before ISR members are dropped.
pub fn warning(facts: &Facts, chosen: Member) -> Option<String> {
    let away: Vec<BrokerId> = given_up(facts, chosen).iter().map(|member| member.broker).collect();
    abandonment_warning(&away)
}

/// The warning for giving up the in-sync replicas on the brokers `away`.
pub fn abandonment_warning(away: &[BrokerId]) -> Option<String> {
    if away.is_empty() {
        return None;
    }
    Some(format!(
        "This abandons the in-sync replicas on {}. Make sure that these brokers are permanently \
         stopped: an old leader that is still running, isolated together with its whole ISR, \
         keeps confirming messages, and those are lost too.",
        brokers(away)
    ))
}
