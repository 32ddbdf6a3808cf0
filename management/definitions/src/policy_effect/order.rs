//! The order in which an import or a restore sets policies. Each takes effect at once, so no state
//! in between may drop what the old and the new policies both keep. That also holds if it stops.

use std::collections::BTreeSet;

use bellwether_client::stats::QueueStats;
use bellwether_client::{Client, Component, ErrorCode, ManageError, Put, QueryError};

use super::{DropLimits, ReadError, Rule, Situation, with_rule};
use crate::steps::{Operation, Step};
use crate::{Error, Invalid, parameter};

/// A queue that stands for all with the same declaration and the same matching policies.
struct Affected<'a> {
    queue: &'a QueueStats,
    old: DropLimits,
    new: DropLimits,
}

/// Dead letters are made last, when the policies of their targets are in place.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Harmless,
    /// It makes some, but also changes a queue that would discard those of others.
    MayProtectOthers,
    MakesDeadLetters,
}

/// Sorted steps. Those that can are made before the topology, so that a new queue has its policy.
#[derive(Default)]
pub struct PolicySteps {
    pub before_topology: Vec<Step>,
    /// The first of them sends dead letters or unroutable messages on a route that may be new.
    pub after_bindings: Vec<Step>,
}

/// Whether the step sets a policy or an operator policy.
#[must_use]
pub fn is_policy_step(step: &Step) -> bool {
    rule_of(step).is_some()
}

/// Sorts steps that set policies and operator policies.
///
/// # Errors
/// No order is safe, or the cluster did not answer.
pub async fn safe_order(client: &Client, steps: Vec<Step>) -> Result<PolicySteps, Error> {
    if steps.is_empty() {
        return Ok(PolicySteps::default());
    }
    let mut pending = Vec::new();
    for step in steps {
        let rule = rule_of(&step).expect("the caller passes only policy steps");
        let invalid = |error| Error::Refused(format!("{}: {error}", step.object));
        pending.push((rule.map_err(invalid)?, step));
    }
    // An exception precedes the general policy, also for exchanges and for the queues to come.
    pending.sort_by(|(one, _), (other, _)| one.rank().cmp(&other.rank()));
    let situation = match Situation::read(client).await {
        Ok(situation) => situation,
        // Such a broker takes only a restore, which replaces no policy. The rank is then safe.
        Err(
            ReadError::Query(QueryError::Refused { code: ErrorCode::UnsupportedVersion, .. })
            | ReadError::Manage(ManageError::Refused { code: ErrorCode::UnsupportedVersion, .. }),
        ) => Situation { rules: Vec::new(), queues: Vec::new() },
        Err(error) => return Err(Error::Unreadable(error.to_string())),
    };
    sort_for_queues(&situation, pending)
        .map_err(|why| Error::Refused(format!("vhost {:?}: {why}", client.virtual_host())))
}

fn sort_for_queues(
    situation: &Situation,
    mut pending: Vec<(Rule, Step)>,
) -> Result<PolicySteps, String> {
    let affected = affected_queues(situation, &pending);
    let mut rules = situation.rules.clone();
    let mut sorted = PolicySteps::default();
    while let Some((first, _)) = pending.first() {
        let harmed_by = |rule: &Rule| {
            let between = with_rule(&rules, rule);
            let replaced = rules.iter().find(|old| rule.replaces(old));
            let is_harmed = |Affected { queue, old, new }: &&Affected<'_>| {
                let may_change =
                    rule.matches(queue) || replaced.is_some_and(|it| it.matches(queue));
                may_change && !DropLimits::of(queue, &between).is_between(old, new)
            };
            affected.iter().find(is_harmed)
        };
        let Some(mut at) = pending.iter().position(|(rule, _)| harmed_by(rule).is_none()) else {
            let queue = &harmed_by(first).expect("every step harms a queue").queue.summary.name;
            return Err(format!(
                "nothing was changed, because in any order the policies could drop messages that \
                 both the old and the new ones keep. {} {} would do so in queue {queue}. Give that \
                 queue a temporary policy with a higher priority, and try again",
                first.noun(),
                first.name,
            ));
        };
        let is_early = sorted.after_bindings.is_empty()
            && !needs_bindings(&pending[at].0, &rules, situation, &affected);
        if !is_early {
            let safe =
                pending.iter().enumerate().filter(|(_, (rule, _))| harmed_by(rule).is_none());
            let earliest = safe.min_by_key(|(_, (rule, _))| turn_of(rule, &rules, &affected));
            at = earliest.map_or(at, |(at, _)| at);
        }
        let (rule, step) = pending.remove(at);
        rules = with_rule(&rules, &rule);
        if is_early {
            sorted.before_topology.push(step);
        } else {
            sorted.after_bindings.push(step);
        }
    }
    Ok(sorted)
}

/// Whether setting `rule` may send messages on a route that the same file creates.
fn needs_bindings(
    rule: &Rule,
    rules: &[Rule],
    situation: &Situation,
    affected: &[Affected<'_>],
) -> bool {
    let may_replace_alternate =
        rule.sets_alternate_exchange() && situation.rules.iter().any(Rule::sets_alternate_exchange);
    may_replace_alternate
        || changes(rule, rules, affected).iter().any(|(_, after)| after.has_dead_letter_exchange)
}

fn turn_of(rule: &Rule, rules: &[Rule], affected: &[Affected<'_>]) -> Turn {
    let changes = changes(rule, rules, affected);
    if !changes
        .iter()
        .any(|(before, after)| after.has_dead_letter_exchange && after.is_below(before))
    {
        Turn::Harmless
    } else if changes.iter().any(|(before, _)| before.discards_overflow()) {
        Turn::MayProtectOthers
    } else {
        Turn::MakesDeadLetters
    }
}

/// The limits before and after `rule` is set, of each queue where they differ.
fn changes(
    rule: &Rule,
    rules: &[Rule],
    affected: &[Affected<'_>],
) -> Vec<(DropLimits, DropLimits)> {
    let replaced = rules.iter().find(|old| rule.replaces(old));
    let next = with_rule(rules, rule);
    affected
        .iter()
        .filter(|it| rule.matches(it.queue) || replaced.is_some_and(|old| old.matches(it.queue)))
        .map(|it| (DropLimits::of(it.queue, rules), DropLimits::of(it.queue, &next)))
        .filter(|(before, after)| before != after)
        .collect()
}

fn affected_queues<'a>(situation: &'a Situation, pending: &[(Rule, Step)]) -> Vec<Affected<'a>> {
    let old = &situation.rules;
    let new = pending.iter().fold(old.clone(), |rules, (rule, _)| with_rule(&rules, rule));
    let mut seen = BTreeSet::new();
    let is_first_of_its_kind = |queue: &&QueueStats| {
        let matches: Vec<bool> = old.iter().chain(&new).map(|rule| rule.matches(queue)).collect();
        seen.insert((matches, format!("{:?}", (&queue.declared, &queue.amqp, &queue.queue_type))))
    };
    let with_limits = |queue| Affected {
        queue,
        old: DropLimits::of(queue, old),
        new: DropLimits::of(queue, &new),
    };
    situation.queues.iter().filter(is_first_of_its_kind).map(with_limits).collect()
}

fn rule_of(step: &Step) -> Option<Result<Rule, Invalid>> {
    match &step.operation {
        Operation::SetPolicy(policy) => Some(Rule::of_policy(&policy.clone().into())),
        Operation::Put(Put::Policy(details)) => Some(Rule::of_policy(details)),
        Operation::Parameter(put) if put.component == Component::OperatorPolicy => {
            Some(Rule::of_operator_policy(put.name.as_str(), &parameter::value(put)))
        }
        Operation::Put(_)
        | Operation::Parameter(_)
        | Operation::Exchange { .. }
        | Operation::DeleteExchange(_)
        | Operation::Queue { .. }
        | Operation::Bind(_)
        | Operation::Setting { .. } => None,
    }
}
