//! The checks before a definitions restore, so that a refused restore changes nothing and a dry run
//! refuses the same.

use bellwether_client::admin::{Component, Drain};
use bellwether_client::{Client, Destination};
use bellwether_cluster::metadata::check_binding_key;
use bellwether_definitions::limits::queues_refusal;
use bellwether_definitions::steps::{Checks, Operation, Present, Step};

use super::amqp::DeclarationJson;
use super::document::{BindingJson, Definitions};
use super::plan::{Plan, bulleted};
use super::settings::{quota_during_restore, sort_by_dependency};
use super::steps::{Steps, exchange_name};
use crate::users::UserAction;
use crate::{Failure, RestoreOptions};

/// Fails if the cluster (`found`) would refuse any step of `plan`. Sorts the plan's settings, and
/// estimates its loss.
pub async fn check(
    options: RestoreOptions<'_>,
    client: &Client,
    plan: &mut Plan,
    wanted: &Definitions,
    found: &Definitions,
    may_declare: bool,
) -> Result<(), Failure> {
    let mut checks = Checks::default();
    checks.problems =
        sort_by_dependency(&mut plan.settings, &found.settings, options.setting_rules);
    let mut planned = Steps::of(plan, wanted, client)?;
    let users = Vec::from_iter(plan.users.iter().map(UserAction::step_to_check));
    let mut steps = Vec::from_iter(planned.restoring().chain(&users));
    checks.add_virtual_host(client.virtual_host(), &steps, present(found)?);
    if !may_declare && steps.iter().any(|step| is_declaration(step)) {
        steps.retain(|step| !is_declaration(step));
        plan.remarks.push(format!(
            "the options of the objects in virtual host {} are not checked yet, because that needs \
             the permissions that the restore will grant itself",
            wanted.virtual_host
        ));
    }
    checks.ask_broker(client, &steps).await?;

    checks.problems.extend(check_queue_limit(plan, found));
    for bound in &plan.bindings {
        checks.problems.extend(check_binding(bound, plan, wanted, found)?);
    }
    if !checks.problems.is_empty() {
        let intro = "nothing was restored because the cluster would refuse these definitions:";
        return Err(Failure::NotDone(bulleted(intro, &checks.problems)));
    }
    check_quotas(client, &checks, plan).await?;
    let (loss, warnings) = planned.batch_policies(client).await?;
    plan.loss = loss;
    plan.remarks.extend(warnings);
    remark_on_too_few_brokers(client, plan).await
}

fn present(found: &Definitions) -> Result<Present, Failure> {
    let mut present = Present::default();
    present.policies.extend(found.policies.keys().cloned());
    for (name, exchange) in &found.exchanges {
        let amqp = found.amqp.exchanges.get(name).map(DeclarationJson::declaration);
        present.exchanges.insert(exchange_name(name)?, (exchange.options()?, amqp));
    }
    for bound in &found.bindings {
        present.bindings.push(bound.binding()?);
    }
    Ok(present)
}

/// Whether the step needs permissions in its virtual host.
fn is_declaration(step: &Step) -> bool {
    matches!(
        step.operation,
        Operation::Exchange { .. } | Operation::Queue { .. } | Operation::Bind(_)
    )
}

/// Why the present `max-queues` would refuse the new queues. The backup's own limit follows them.
fn check_queue_limit(plan: &Plan, found: &Definitions) -> Option<String> {
    if plan.queues.is_empty() {
        return None;
    }
    let component = Component::VirtualHostLimits.name();
    let limits = found.parameters.iter().find(|one| one.component == component)?;
    let new = plan.queues.iter().map(|(name, _)| name);
    queues_refusal(&limits.value, found.queues.keys().chain(new).map(String::as_str))
}

/// Why a new binding does not suit its two ends, if it does not.
fn check_binding(
    bound: &BindingJson,
    plan: &Plan,
    wanted: &Definitions,
    found: &Definitions,
) -> Result<Option<String>, Failure> {
    let binding = bound.binding()?;
    let has_exchange = |name: &str| {
        [wanted, found].iter().any(|of| of.exchanges.contains_key(name))
            || plan.exchanges.iter().any(|(planned, _)| planned == name)
    };
    let has_destination = match &binding.destination {
        Destination::Exchange(name) => has_exchange(name.as_str()),
        Destination::Queue(name) => {
            [wanted, found].iter().any(|of| of.queues.contains_key(name.as_str()))
        }
    };
    if !has_destination || !has_exchange(&bound.exchange) {
        return Ok(Some(format!(
            "{bound}: one of its ends is in neither the backup nor the cluster"
        )));
    }
    let hash = [wanted, found].iter().find_map(|of| of.amqp.hash_of(&bound.exchange));
    let refusal = check_binding_key(&binding, hash.as_ref()).err();
    Ok(refusal.map(|error| format!("{bound}: {}", error.message)))
}

async fn check_quotas(client: &Client, checks: &Checks, plan: &Plan) -> Result<(), Failure> {
    let quotas = checks.quotas(client).await?.into_iter();
    let quotas = Vec::from_iter(quotas.map(|quota| quota_during_restore(quota, &plan.settings)));
    let exceeded = checks.exceeded(&quotas);
    if exceeded.is_empty() {
        return Ok(());
    }
    let intro = "nothing was restored because it would exceed the cluster's limits:";
    let advice = "Raise the limits first, or delete unused objects.";
    Err(Failure::NotDone(format!("{}\n{advice}", bulleted(intro, &exceeded))))
}

/// Says so if queues will start with fewer replicas than their `min_isr`.
async fn remark_on_too_few_brokers(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    let brokers = client.cluster_status().await?.brokers;
    let brokers = brokers.iter().filter(|broker| broker.drain != Some(Drain::Copies)).count();
    let below =
        plan.queues.iter().filter(|(_, queue)| usize::from(queue.min_isr) > brokers).count();
    if below > 0 {
        plan.remarks.push(format!(
            "warning: {below} of the queues have a min_isr above the number of available brokers \
             ({brokers}). They wait for any of the cluster's brokers that are down, and otherwise \
             confirm with fewer replicas until more brokers join"
        ));
    }
    Ok(())
}
