//! The checks before an import. A broker judges each change alone, and this module adds the limits
//! that depend on several of them.

use std::collections::BTreeMap;

use bellwether_client::{
    Binding, Client, Destination, DryRun, DryRunAnswer, Number, NumberOf, Put,
};
use bellwether_coordinator::records::{self, BINDINGS_BYTES_MAX, BindingsRecord, POLICIES_MAX};
use futures::future::join_all;

use super::{CONCURRENCY, HostPlan, Operation, Planner, Step};
use crate::cluster::{Error, Snapshot};
use crate::report::Kind;

/// What the plan needs of the limits that [`Client::count_objects`] does not list.
#[derive(Default)]
pub(super) struct Usage {
    /// The most bindings that one destination would have.
    bindings_of_one: usize,
    bindings_of_one_quota: Option<Number>,
}

impl Planner {
    pub(super) async fn check_host(
        &mut self,
        client: &Client,
        plan: &HostPlan,
        found: &Snapshot,
    ) -> Result<(), Error> {
        let is_new_policy = |step: &&Step| matches!(&step.operation, Operation::Put(Put::Policy(it)) if !found.policies.contains_key(&it.policy.name));
        let policies = found.policies.len() + plan.puts.iter().filter(is_new_policy).count();
        if policies > POLICIES_MAX {
            let host = &plan.name;
            self.problems.push(format!(
                "vhost {host:?} would have {policies} policies, and {POLICIES_MAX} are allowed"
            ));
        }
        self.check_binding_sizes(plan, found);
        let mut steps = Vec::from_iter(&plan.puts);
        // A dry run needs the same permissions as the declaration.
        if !plan.needs_access {
            steps.extend(plan.declarations.iter().chain(&plan.bindings).flatten());
        }
        self.check_steps(client, steps).await
    }

    pub(super) async fn check_steps(
        &mut self,
        client: &Client,
        steps: Vec<&Step>,
    ) -> Result<(), Error> {
        for batch in steps.chunks(CONCURRENCY) {
            let answers = join_all(batch.iter().map(|step| dry_run(client, &step.operation))).await;
            for (step, answer) in batch.iter().zip(answers) {
                match answer {
                    Ok(quota) => {
                        self.usage.bindings_of_one_quota =
                            quota.or(self.usage.bindings_of_one_quota)
                    }
                    Err(Error::Refused(why)) => {
                        self.problems.push(format!("{}: {why}", step.object))
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn check_binding_sizes(&mut self, plan: &HostPlan, found: &Snapshot) {
        let planned = plan.bindings.iter().flatten().filter_map(|step| match &step.operation {
            Operation::Bind(binding) => Some(binding),
            Operation::Put(_)
            | Operation::Exchange(_)
            | Operation::Queue(_)
            | Operation::Parameter(_)
            | Operation::NameCluster(_) => None,
        });
        let mut by_destination: BTreeMap<&Destination, Vec<records::Binding>> = BTreeMap::new();
        for binding in planned {
            by_destination.entry(&binding.destination).or_default().push(record(binding));
        }
        for binding in &found.bindings {
            by_destination.entry(&binding.destination).and_modify(|all| all.push(record(binding)));
        }
        for (destination, bindings) in by_destination {
            self.usage.bindings_of_one = self.usage.bindings_of_one.max(bindings.len());
            let bytes = BindingsRecord { bindings, ..BindingsRecord::default() }.to_bytes().len();
            if bytes > BINDINGS_BYTES_MAX {
                self.problems.push(format!(
                    "the bindings of {destination} in vhost {:?} would take {bytes} bytes, and \
                     {BINDINGS_BYTES_MAX} are allowed",
                    plan.name
                ));
            }
        }
    }

    pub(super) async fn check_quotas(&mut self, client: &Client) -> Result<(), Error> {
        let mut quotas = client.count_objects().await?;
        quotas.retain(|quota| quota.of != NumberOf::BindingsOfQueue);
        quotas.extend(self.usage.bindings_of_one_quota);
        let new = |kind| self.report.changes.iter().filter(|one| one.object.kind == kind).count();
        for Number { of, used, most } in quotas {
            let more = match of {
                NumberOf::Queues => new(Kind::Queue),
                // No queue can be declared while this quota is used up.
                NumberOf::DeletedQueues => new(Kind::Queue).min(1),
                NumberOf::Exchanges => new(Kind::Exchange),
                NumberOf::Bindings => new(Kind::Binding),
                NumberOf::BindingsOfQueue => self.usage.bindings_of_one,
                NumberOf::Other(_) => 0,
            };
            let (wanted, setting) = (used.saturating_add(more as u64), of.setting());
            if more > 0 && wanted > most {
                self.problems.push(format!(
                    "{} would be {wanted}, and {setting} allows {most}: `bellwether cluster config \
                     set {setting} {wanted}`",
                    of.what()
                ));
            }
        }
        Ok(())
    }
}

/// Returns the limit on the bindings of one destination, if the answer has it.
async fn dry_run(client: &Client, operation: &Operation) -> Result<Option<Number>, Error> {
    let operation = match operation {
        Operation::Put(put) => return Ok(client.check_put(put.clone()).await.map(|_| None)?),
        Operation::Exchange(exchange) => exchange.dry_run(),
        Operation::Queue(queue) => queue.dry_run(),
        Operation::Bind(binding) => DryRun::Bind(binding.clone()),
        Operation::NameCluster(_) | Operation::Parameter(_) => return Ok(None),
    };
    match client.dry_run(operation).await? {
        DryRunAnswer::Accepted(quotas) => {
            Ok(quotas.into_iter().find(|quota| quota.of == NumberOf::BindingsOfQueue))
        }
        DryRunAnswer::Refused(why) => Err(Error::Refused(why)),
        _ => Err(Error::Refused("the broker is too old; upgrade all brokers".to_owned())),
    }
}

fn record(binding: &Binding) -> records::Binding {
    let Binding { exchange, routing_key, arguments, .. } = binding.clone();
    records::Binding { exchange, routing_key, arguments }
}
