//! The order in which an import or a restore sets policies. Each takes effect at once, so no state
//! in between should drop what the old and the new policies both keep. If every order has such a
//! state, the order that risks the fewest stored messages is taken, with a warning.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bellwether_client::Client;
use bellwether_client::admin::{Component, ExchangeSummary, Put};
use bellwether_client::stats::QueueStats;
use serde_json::Value;

use super::{DropLimits, Rule, Situation, winner, with_rule};
use crate::report::Note;
use crate::steps::{Operation, Step};
use crate::{Error, Invalid, parameter};

/// The fullest of the queues with the same declaration and the same matching policies.
struct Affected<'a> {
    queue: &'a QueueStats,
    old: DropLimits,
    new: DropLimits,
}

/// Where a step may drop messages that the old and the new policies both keep.
struct Harm {
    /// How many messages are stored there.
    messages: u64,
    object: String,
}

impl Harm {
    fn to_queue(queue: &QueueStats) -> Harm {
        Harm { messages: stored_messages(queue), object: format!("queue {}", queue.summary.name) }
    }

    fn warning(&self) -> String {
        format!(
            "policies are set one at a time, so {} may for a moment drop messages that both the old \
             and the new policies keep. To avoid that, first give it a temporary policy with a \
             higher priority",
            self.object
        )
    }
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
    /// The steps that may drop messages until a later step is made.
    pub warnings: Vec<Note>,
}

/// Whether the step sets a policy or an operator policy.
#[must_use]
pub fn is_policy_step(step: &Step) -> bool {
    rule_of(step).is_some()
}

/// Sorts steps that set policies and operator policies. `topology` may declare new queues.
///
/// # Errors
/// A policy is invalid, or the cluster did not answer.
pub async fn safe_order(
    client: &Client,
    steps: Vec<Step>,
    topology: &[&Step],
) -> Result<PolicySteps, Error> {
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
    let situation =
        Situation::read(client).await.map_err(|it| Error::Unreadable(it.to_string()))?;
    let mut exchanges = Vec::new();
    if situation.rules.iter().any(|it| it.sets_alternate_exchange() || !it.upstreams.is_empty()) {
        exchanges = client.exchanges().await.map_err(|it| Error::Unreadable(it.to_string()))?;
    }
    Ok(sort(&situation, &exchanges, &planned_queues(&situation, topology), pending))
}

fn sort(
    situation: &Situation,
    exchanges: &[ExchangeSummary],
    planned: &[QueueStats],
    mut pending: Vec<(Rule, Step)>,
) -> PolicySteps {
    let affected = affected_queues(situation, &pending);
    let mut rules = situation.rules.clone();
    let last = pending.iter().fold(rules.clone(), |rules, (rule, _)| with_rule(&rules, rule));
    let mut sorted = PolicySteps::default();
    while !pending.is_empty() {
        let harmed_by = |rule: &Rule| {
            let between = with_rule(&rules, rule);
            let replaced = rules.iter().find(|old| rule.replaces(old));
            let is_harmed = |Affected { queue, old, new }: &&Affected<'_>| {
                let may_change =
                    rule.matches(queue) || replaced.is_some_and(|it| it.matches(queue));
                may_change && !DropLimits::of(queue, &between).is_between(old, new)
            };
            let queue = affected.iter().find(is_harmed);
            queue.map(|it| Harm::to_queue(it.queue)).or_else(|| {
                let mut all = exchanges.iter();
                let states = [&situation.rules[..], &between, &last];
                let harmed =
                    all.find(|it| loses_alternate(it, states) || loses_upstreams(it, states));
                harmed.map(|it| Harm { messages: 0, object: format!("exchange {}", it.name) })
            })
        };
        let harm_of = |at: &usize| harmed_by(&pending[*at].0).map(|harm| harm.messages);
        let harmless = (0..pending.len()).find(|at| harm_of(at).is_none());
        let least_harmful = || (0..pending.len()).min_by_key(harm_of);
        let mut at = harmless.or_else(least_harmful).expect("a step is pending");
        let may_be_early = |rule: &Rule| {
            sorted.after_bindings.is_empty() && !needs_bindings(rule, &rules, situation, &affected)
        };
        if !may_be_early(&pending[at].0) {
            // A message that reached a new wait queue before its TTL would stay there.
            let overtakes = |(rule, _): &(Rule, Step)| {
                may_be_early(rule)
                    && completes_new_queues(rule, (&rules, &last), planned)
                    && harmed_by(rule).is_none()
            };
            at = pending.iter().position(overtakes).unwrap_or(at);
        }
        let is_early = may_be_early(&pending[at].0);
        if !is_early {
            let safe =
                pending.iter().enumerate().filter(|(_, (rule, _))| harmed_by(rule).is_none());
            let earliest = safe.min_by_key(|(_, (rule, _))| turn_of(rule, &rules, &affected));
            at = earliest.map_or(at, |(at, _)| at);
        }
        // The new queues are bound before the first late step.
        let is_first_late = !is_early && sorted.after_bindings.is_empty();
        let lacks_exception = |queue: &&QueueStats| {
            let limits = DropLimits::of(queue, &rules);
            is_first_late && limits.is_stricter_than(&DropLimits::of(queue, &last))
        };
        let new_queue = planned.iter().find(lacks_exception).map(Harm::to_queue);
        let harm = harmed_by(&pending[at].0).or(new_queue);
        let (rule, step) = pending.remove(at);
        sorted.warnings.extend(harm.map(|harm| step.object.clone().remark(harm.warning())));
        rules = with_rule(&rules, &rule);
        if is_early {
            sorted.before_topology.push(step);
        } else {
            sorted.after_bindings.push(step);
        }
    }
    sorted
}

/// Whether it has an alternate exchange in the first state and the last, and neither in between.
fn loses_alternate(exchange: &ExchangeSummary, states: [&[Rule]; 3]) -> bool {
    let has_its_own = exchange.options.alternate.is_some();
    !has_its_own && is_lost_between(exchange, states, |rule| rule.alternate.as_ref())
}

/// The same for its federation, whose bindings at the upstream end with it.
fn loses_upstreams(exchange: &ExchangeSummary, states: [&[Rule]; 3]) -> bool {
    is_lost_between(exchange, states, |rule| Some(&rule.upstreams).filter(|it| !it.is_empty()))
}

fn is_lost_between<T: PartialEq>(
    exchange: &ExchangeSummary,
    states: [&[Rule]; 3],
    option_of: impl Fn(&Rule) -> Option<&T>,
) -> bool {
    let [old, between, new] = states.map(|rules| {
        option_of(winner(rules, false, |it| it.matches_exchange(exchange.name.as_str()))?)
    });
    old.is_some() && new.is_some() && between != old && between != new
}

/// The queues that `topology` declares. They borrow the fields that no policy reads from an existing
/// queue, without which no policy waits for a dead-letter route.
fn planned_queues(situation: &Situation, topology: &[&Step]) -> Vec<QueueStats> {
    let planned = |step: &&Step| {
        let Operation::Queue { name, options, amqp } = &step.operation else { return None };
        let arguments = amqp.as_ref().and_then(|it| it.arguments.parse::<Value>().ok());
        let mut queue = situation.queues.first()?.clone();
        queue.summary.name = name.clone();
        queue.declared = options.clone();
        queue.amqp.clone_from(amqp);
        queue.queue_type = arguments.and_then(|it| Some(it["x-queue-type"].as_str()?.to_owned()));
        Some(queue)
    };
    topology.iter().filter_map(planned).collect()
}

/// Whether setting `rule` changes some of the `planned` queues, and gives those their `last` limits.
fn completes_new_queues(
    rule: &Rule,
    (rules, last): (&[Rule], &[Rule]),
    planned: &[QueueStats],
) -> bool {
    let next = with_rule(rules, rule);
    let is_changed =
        |queue: &&QueueStats| DropLimits::of(queue, &next) != DropLimits::of(queue, rules);
    let changed: Vec<_> = planned.iter().filter(|it| rule.matches(it)).filter(is_changed).collect();
    !changed.is_empty()
        && changed.iter().all(|queue| DropLimits::of(queue, &next) == DropLimits::of(queue, last))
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
    let changes = changes(rule, rules, affected);
    may_replace_alternate || changes.iter().any(|(before, after)| after.adds_dead_letters(before))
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
    let mut queues = Vec::from_iter(&situation.queues);
    queues.sort_by_key(|queue| Reverse(stored_messages(queue)));
    queues.into_iter().filter(is_first_of_its_kind).map(with_limits).collect()
}

fn stored_messages(queue: &QueueStats) -> u64 {
    queue.activity.map_or(0, |activity| activity.ready + activity.unacked)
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
