//! The policy steps of an import or a restore. One transaction after the bindings sets a virtual
//! host's policies and operator policies. Until then they are staged for the new queues, which
//! therefore drop nothing.

use bellwether_client::admin::{
    Component, ManageError, Parameter, PolicyBatch, PolicyDetails, Put, PutOutcome,
};
use bellwether_client::{Client, QueueName};

use super::{Additions, DeclaredQueue, DropLimits, Loss, QueueChange, Rule, Situation, with_rule};
use crate::report::{Kind, Note, Object};
use crate::steps::{Operation, Step};
use crate::wording::listed;
use crate::{Error, Invalid, parameter};

#[derive(Default)]
pub struct PolicySteps {
    pub before_topology: Vec<Step>,
    pub after_bindings: Vec<Step>,
    /// What the cluster cannot guarantee without staging.
    pub warnings: Vec<Note>,
    pub loss: Loss,
}

/// Whether the step sets a policy or an operator policy.
#[must_use]
pub fn is_policy_step(step: &Step) -> bool {
    Entry::of(step).is_some()
}

/// Combines steps that set policies and operator policies, and estimates what they destroy.
/// `topology` has the declarations and bindings of the same import.
///
/// # Errors
/// The cluster would refuse the policies, or did not answer.
pub async fn plan_policies(
    client: &Client,
    steps: Vec<Step>,
    topology: &[&Step],
) -> Result<PolicySteps, Error> {
    let mut batch = PolicyBatch::default();
    let mut added = Vec::new();
    for step in steps {
        let entry = Entry::of(&step).expect("the caller passes only policy steps");
        let invalid = |error| Error::Refused(format!("{}: {error}", step.object));
        added.push(entry.add_to(&mut batch).map_err(invalid)?);
    }
    // Even an empty batch changes something if an interrupted import has left staged policies.
    match client.check_put(Put::Policies(batch.clone())).await {
        Ok(PutOutcome::Unchanged) | Err(ManageError::AccessRefused { .. }) if added.is_empty() => {
            return Ok(PolicySteps::default());
        }
        checked => checked?,
    };
    let situation =
        Situation::read(client).await.map_err(|it| Error::Unreadable(it.to_string()))?;
    let mut rules = situation.rules.clone();
    for rule in &added {
        rules = with_rule(&rules, rule);
    }
    let changes = situation.changes(&rules, |_| true);
    let loss = Loss::estimate(client, &changes, &additions(topology, &rules)).await?;
    let mut planned = PolicySteps { loss, ..PolicySteps::default() };

    let new_queues = Vec::from_iter(topology.iter().filter_map(|step| declared_by(step)));
    let to_stage = queues_to_stage(&new_queues, &changes, &planned.loss);
    let needs_staging = !to_stage.is_empty() && !added.is_empty();
    if needs_staging {
        planned.before_topology.extend(staging_step(client, &batch, to_stage).await?);
    }
    let is_unprotected = needs_staging && planned.before_topology.is_empty();
    let steps = vec![step_of(client, batch)];
    // Without staging, new queues are safest if their policies come first.
    let affects_present = changes.iter().any(|it| it.before != it.after)
        || situation.rules.iter().any(Rule::sets_alternate_exchange);
    if is_unprotected && !affects_present {
        planned.before_topology = steps;
        return Ok(planned);
    }
    planned.after_bindings = steps;
    if is_unprotected {
        planned.warnings.extend(exposure(client, &new_queues, &situation.rules, &rules));
    }
    Ok(planned)
}

/// The policy or the operator policy that a step sets.
enum Entry<'a> {
    Policy(Box<PolicyDetails>),
    OperatorPolicy(&'a Parameter),
}

impl Entry<'_> {
    fn of(step: &Step) -> Option<Entry<'_>> {
        match &step.operation {
            Operation::SetPolicy(policy) => Some(Entry::Policy(Box::new(policy.clone().into()))),
            Operation::Put(Put::Policy(details)) => Some(Entry::Policy(Box::new(details.clone()))),
            Operation::Parameter(put) if put.component == Component::OperatorPolicy => {
                Some(Entry::OperatorPolicy(put))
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

    fn add_to(self, batch: &mut PolicyBatch) -> Result<Rule, Invalid> {
        match self {
            Entry::Policy(details) => {
                let rule = Rule::of_policy(&details);
                batch.policies.push(*details);
                rule
            }
            Entry::OperatorPolicy(put) => {
                batch.operator_policies.push((put.name.clone(), put.value.clone()));
                Rule::of_operator_policy(put.name.as_str(), &parameter::value(put))
            }
        }
    }
}

fn step_of(client: &Client, batch: PolicyBatch) -> Step {
    let object = Object::new(Kind::Other("the policies of vhost"), None, client.virtual_host());
    Step { object, operation: Put::Policies(batch).into() }
}

fn declared_by(step: &Step) -> Option<DeclaredQueue<'_>> {
    let Operation::Queue { name, options, amqp, .. } = &step.operation else { return None };
    Some(DeclaredQueue::planned(name, options, amqp.as_ref()))
}

fn additions(topology: &[&Step], rules: &[Rule]) -> Additions {
    let mut additions = Additions::default();
    for step in topology {
        if let Some(queue) = declared_by(step) {
            additions.queues.insert(queue.name.to_string(), DropLimits::of(queue, rules));
        } else if let Operation::Exchange { name, options, .. } = &step.operation {
            additions.exchanges.insert(name.to_string(), options.clone());
        } else if let Operation::Bind(binding) = &step.operation {
            additions.bindings.push(binding.clone());
        }
    }
    additions
}

/// The new queues, and those that get more room while others may send them dead letters. Leaders
/// learn of the transaction at different times, so such a target could still have its old limit.
fn queues_to_stage(
    new_queues: &[DeclaredQueue<'_>],
    changes: &[QueueChange<'_>],
    loss: &Loss,
) -> Vec<QueueName> {
    let mut names = Vec::from_iter(new_queues.iter().map(|queue| queue.name.clone()));
    if loss.dropped_messages > 0 || loss.is_unknown {
        let widened = changes.iter().filter(|it| it.before.is_below(&it.after));
        names.extend(widened.map(|it| it.queue.summary.name.clone()));
    }
    names
}

/// `None` for too many queues, and for a mere policymaker.
async fn staging_step(
    client: &Client,
    batch: &PolicyBatch,
    queues: Vec<QueueName>,
) -> Result<Option<Step>, Error> {
    let mut staged = batch.clone();
    staged.staged_for = Some(queues);
    match client.check_put(Put::Policies(staged.clone())).await.map_err(Error::from) {
        Ok(_) => Ok(Some(step_of(client, staged))),
        Err(Error::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Names the new queues that are for a moment under stricter limits than they will have.
fn exposure(
    client: &Client,
    new_queues: &[DeclaredQueue<'_>],
    before: &[Rule],
    after: &[Rule],
) -> Option<Note> {
    let mut names = Vec::new();
    for queue in new_queues {
        if DropLimits::of(*queue, before).is_below(&DropLimits::of(*queue, after)) {
            names.push(format!("queue {}", queue.name));
        }
    }
    let text = format!(
        "until the new policies are set, the present ones can drop messages from {}. To avoid \
         that, import as an administrator, and fewer queues at once",
        listed(&names)
    );
    let object = Object::new(Kind::VirtualHost, None, client.virtual_host());
    (!names.is_empty()).then(|| object.remark(text))
}
