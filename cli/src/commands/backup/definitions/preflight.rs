//! The checks before a definitions restore, so that a refused restore changes nothing and a dry run
//! refuses the same. A broker judges each declaration alone; this module adds what depends on
//! several of them.

use std::collections::BTreeMap;

use bellwether_client::{
    Binding, Client, Component, Destination, Drain, DryRun, DryRunAnswer, ExchangeName,
    ManageError, Number, NumberOf, Put, QueueName,
};
use bellwether_cluster::metadata::{POLICIES_MAX, check_binding_key};
use bellwether_coordinator::records::{self, BINDINGS_BYTES_MAX, BindingsRecord, ExchangeRecord};
use bellwether_definitions::limits::queues_refusal;

use super::amqp::DeclarationJson;
use super::document::{Definitions, Exchange};
use super::plan::{Plan, bulleted};
use super::settings::{quota_during_restore, sort_by_dependency};
use crate::commands::backup::users::UserAction;
use crate::commands::backup::warn_unchecked;
use crate::commands::quotas::check_fits;
use crate::outcome::Failure;

/// Fails if the cluster (`found`) would refuse any step of `plan`. Sorts the plan's settings.
pub async fn check(
    client: &Client,
    plan: &mut Plan,
    wanted: &Definitions,
    found: &Definitions,
    may_declare: bool,
) -> Result<(), Failure> {
    let mut problems = sort_by_dependency(&mut plan.settings, &found.settings);
    let (mut quotas, mut is_supported) = (client.count_objects().await?, true);
    let mut operations = operations(plan, wanted)?;
    let needs_permission = |(_, step): &(_, DryRun)| {
        !matches!(step, DryRun::ChangeSetting { .. } | DryRun::SetPolicy(_))
    };
    if !may_declare && operations.iter().any(needs_permission) {
        operations.retain(|step| !needs_permission(step));
        plan.remarks.push(format!(
            "the options of the objects in virtual host {} are not checked yet, because that needs \
             the permissions that the restore will grant itself",
            wanted.virtual_host
        ));
    }
    for (what, operation) in operations {
        match client.dry_run(operation).await? {
            DryRunAnswer::Accepted(more) => {
                quotas.retain(|known| more.iter().all(|quota| quota.of != known.of));
                quotas.extend(more);
            }
            DryRunAnswer::Refused(why) => problems.push(format!("{what}: {why}")),
            _ => is_supported = false,
        }
    }
    if !is_supported {
        warn_unchecked();
    }
    check_puts(client, plan, &mut problems).await?;
    let policies = found.policies.len() + plan.policies.len();
    if policies > POLICIES_MAX && !plan.policies.is_empty() {
        problems
            .push(format!("there would be {policies} policies, and {POLICIES_MAX} are allowed"));
    }
    problems.extend(check_queue_limit(plan, found));
    let bindings_max = check_bindings(plan, wanted, found, &mut problems)?;
    if !problems.is_empty() {
        let intro = "nothing was restored because the cluster would refuse these definitions:";
        return Err(Failure::NotDone(bulleted(intro, &problems)));
    }
    check_quotas(plan, quotas, bindings_max)?;
    remark_on_too_few_brokers(client, plan).await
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

/// Checks the steps that only brokers newer than release 0.1.0 support.
async fn check_puts(
    client: &Client,
    plan: &Plan,
    problems: &mut Vec<String>,
) -> Result<(), Failure> {
    let options = plan.virtual_host_options.iter();
    let mut puts: Vec<_> =
        options.map(|one| ("virtual host".to_owned(), one.put(client))).collect();
    for (name, policy) in plan.policies.iter().filter(|(_, policy)| policy.has_details()) {
        puts.push((format!("policy {name:?}"), Put::Policy(policy.details(name)?)));
    }
    puts.extend(plan.users.iter().filter_map(UserAction::extended_put));
    let mut answers = Vec::new();
    for (what, put) in puts {
        answers.push((what, client.check_put(put).await));
    }
    for one in &plan.parameters {
        answers.push((format!("{one:?}"), client.check_parameter(one.parameter()?).await));
    }
    for (what, answer) in answers {
        match answer {
            Ok(_) => {}
            Err(error @ (ManageError::Unavailable { .. } | ManageError::Unknown { .. })) => {
                return Err(Failure::not_done(error));
            }
            Err(refusal) => problems.push(format!("{what}: {refusal}")),
        }
    }
    Ok(())
}

/// The steps of `plan` for a broker to check, each with its name for an error message.
fn operations(plan: &Plan, wanted: &Definitions) -> Result<Vec<(String, DryRun)>, Failure> {
    let mut all = Vec::new();
    let mut add = |what: String, operation: Result<DryRun, Failure>| {
        match operation {
            Ok(operation) => all.push((what, operation)),
            Err(Failure::Usage(why)) => return Err(Failure::Usage(format!("{what}: {why}"))),
            Err(other) => return Err(other),
        }
        Ok(())
    };
    for (key, _) in &plan.settings {
        add(format!("setting {key:?}"), Ok(DryRun::ChangeSetting { key: key.clone() }))?;
    }
    for (name, exchange) in &plan.exchanges {
        let amqp = wanted.amqp.exchanges.get(name).map(DeclarationJson::declaration);
        let operation = exchange.options().and_then(|options| {
            let exchange = ExchangeName::new(name).map_err(Failure::usage)?;
            Ok(DryRun::DeclareExchange { exchange, options, amqp })
        });
        add(format!("exchange {name:?}"), operation)?;
    }
    for (name, policy) in plan.policies.iter().filter(|(_, policy)| !policy.has_details()) {
        add(format!("policy {name:?}"), policy.policy(name).map(DryRun::SetPolicy))?;
    }
    for (name, options) in &plan.queues {
        let amqp = wanted.amqp.queues.get(name).map(DeclarationJson::declaration);
        let operation = options.options().and_then(|options| {
            let queue = QueueName::new(name).map_err(Failure::usage)?;
            Ok(DryRun::DeclareQueue { queue, options, amqp })
        });
        add(format!("queue {name:?}"), operation)?;
    }
    for bound in &plan.bindings {
        add(bound.to_string(), bound.binding().map(DryRun::Bind))?;
    }
    Ok(all)
}

/// Checks the new bindings against their two ends. Returns the highest number of bindings that one
/// of their destinations would have.
fn check_bindings(
    plan: &Plan,
    wanted: &Definitions,
    found: &Definitions,
    problems: &mut Vec<String>,
) -> Result<usize, Failure> {
    let planned = plan.exchanges.iter().map(|(name, exchange)| (name, exchange));
    let exchanges: BTreeMap<&str, &Exchange> =
        found.exchanges.iter().chain(planned).map(|(name, one)| (name.as_str(), one)).collect();
    // By whether the destination is an exchange, and its name.
    let mut by_destination: BTreeMap<(bool, &str), Vec<records::Binding>> = BTreeMap::new();
    for bound in &plan.bindings {
        let binding = bound.binding()?;
        let exists = match &binding.destination {
            Destination::Exchange(name) => exchanges.contains_key(name.as_str()),
            Destination::Queue(name) => {
                [wanted, found].iter().any(|of| of.queues.contains_key(name.as_str()))
            }
        };
        match exchanges.get(binding.exchange.as_str()) {
            Some(_) if exists => {
                let hash = [wanted, found].iter().find_map(|of| of.amqp.hash_of(&bound.exchange));
                let refused = check_binding_key(&binding, hash.as_ref()).err();
                problems.extend(refused.map(|error| format!("{bound}: {}", error.message)));
            }
            _ => problems
                .push(format!("{bound}: one of its ends is in neither the backup nor the cluster")),
        }
        by_destination.entry(bound.end()).or_default().push(record(binding));
    }
    for bound in &found.bindings {
        if let Some(bindings) = by_destination.get_mut(&bound.end()) {
            bindings.push(record(bound.binding()?));
        }
    }
    let most = by_destination.values().map(Vec::len).max().unwrap_or(0);
    for ((is_exchange, name), bindings) in by_destination {
        let exchange = exchanges.get(name).copied().filter(|_| is_exchange);
        let amqp = found.amqp.exchanges.get(name).or(wanted.amqp.exchanges.get(name));
        let bytes = document_bytes(bindings, exchange, amqp)?;
        if bytes > BINDINGS_BYTES_MAX {
            problems.push(format!(
                "the bindings of {name:?} would take {bytes} bytes, and {BINDINGS_BYTES_MAX} are allowed"
            ));
        }
    }
    Ok(most)
}

fn record(Binding { exchange, routing_key, arguments, .. }: Binding) -> records::Binding {
    records::Binding { exchange, routing_key, arguments }
}

/// The size of the coordinator's document for these bindings of a queue or of an `exchange`.
fn document_bytes(
    bindings: Vec<records::Binding>,
    exchange: Option<&Exchange>,
    amqp: Option<&DeclarationJson>,
) -> Result<usize, Failure> {
    let Some(exchange) = exchange else {
        return Ok(BindingsRecord { bindings, ..BindingsRecord::default() }.to_bytes().len());
    };
    let amqp = amqp.cloned().map(|DeclarationJson { durable, arguments }| {
        records::AmqpDeclaration { durable, arguments, ..Default::default() }
    });
    let options = exchange.options()?;
    let record = ExchangeRecord { bindings, amqp, used: options.auto_delete, ..options.into() };
    Ok(record.to_bytes().len())
}

fn check_quotas(plan: &Plan, quotas: Vec<Number>, bindings_max: usize) -> Result<(), Failure> {
    let during = |quota| quota_during_restore(quota, &plan.settings);
    let more = [
        (NumberOf::Exchanges, plan.exchanges.len()),
        (NumberOf::Queues, plan.queues.len()),
        // No queue can be declared while this quota is used up.
        (NumberOf::DeletedQueues, plan.queues.len().min(1)),
        (NumberOf::Bindings, plan.bindings.len()),
        (NumberOf::BindingsOfQueue, bindings_max),
    ];
    check_fits(&quotas.into_iter().map(during).collect::<Vec<_>>(), &more)
}

/// Says so if queues will start below their `min_isr`, as they do when declared without one.
async fn remark_on_too_few_brokers(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    let brokers = client.cluster_status().await?.brokers;
    let brokers = brokers.iter().filter(|broker| broker.drain != Some(Drain::Copies)).count();
    let below =
        plan.queues.iter().filter(|(_, queue)| usize::from(queue.min_isr) > brokers).count();
    if below > 0 {
        plan.remarks.push(format!(
            "warning: {below} of the queues have a min_isr above the number of available brokers \
             ({brokers}), and confirm with fewer replicas until more brokers join"
        ));
    }
    Ok(())
}
