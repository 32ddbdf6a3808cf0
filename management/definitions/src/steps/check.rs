//! The checks before any step is applied, so that a refusal changes nothing. A broker judges each
//! step alone, and this module adds the limits that depend on several of them.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{AmqpDeclaration, DryRun, DryRunAnswer, Put, QuotaKind, QuotaUsage};
use bellwether_client::{Binding, Client, Destination, ExchangeName, ExchangeOptions, VirtualHost};
use bellwether_coordinator::records::{
    self, BINDINGS_BYTES_MAX, BindingsRecord, ExchangeRecord, POLICIES_MAX,
};
use futures::future::join_all;

use super::{CONCURRENCY, Operation, Step};
use crate::cluster::Error;

/// What the checks have found so far.
#[derive(Default)]
pub struct Checks {
    /// Each is a reason to apply nothing.
    pub problems: Vec<String>,

    /// A virtual host that gets new queues has `max-queues`.
    pub(crate) has_queue_limit: bool,

    new_exchanges: usize,
    new_queues: usize,
    new_bindings: usize,
    /// The most bindings that one destination would have.
    bindings_of_one: usize,
    /// The quota for that number, which only the check of a binding reports.
    bindings_of_one_quota: Option<QuotaUsage>,
}

/// What a virtual host has before the steps.
#[derive(Default)]
pub struct Present {
    pub policies: BTreeSet<String>,
    pub exchanges: BTreeMap<ExchangeName, (ExchangeOptions, Option<AmqpDeclaration>)>,
    pub bindings: Vec<Binding>,
}

impl Checks {
    /// Asks a broker whether it would accept each step. That needs the step's permissions.
    ///
    /// # Errors
    /// The cluster did not answer.
    pub async fn ask_broker(&mut self, client: &Client, steps: &[&Step]) -> Result<(), Error> {
        for batch in steps.chunks(CONCURRENCY) {
            let answers = join_all(batch.iter().map(|step| dry_run(client, &step.operation))).await;
            for (step, answer) in batch.iter().zip(answers) {
                match answer {
                    Ok(DryRunAnswer::Accepted(quotas)) => {
                        let quota =
                            quotas.into_iter().find(|it| it.of == QuotaKind::BindingsOfQueue);
                        self.bindings_of_one_quota = quota.or(self.bindings_of_one_quota);
                    }
                    Ok(DryRunAnswer::Refused(why)) | Err(Error::Refused(why)) => {
                        self.problems.push(format!("{}: {why}", step.object));
                    }
                    Ok(_) => {
                        self.problems.push(format!("{}: the broker cannot check it", step.object))
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Checks the limits within a virtual host, and counts its new objects toward the quotas.
    pub fn add_virtual_host(&mut self, host: &VirtualHost, steps: &[&Step], mut present: Present) {
        let mut bindings = Vec::new();
        let policies_before = present.policies.len();
        for step in steps {
            match &step.operation {
                Operation::SetPolicy(policy) => {
                    present.policies.insert(policy.name.to_string());
                }
                Operation::Put(Put::Policy(details)) => {
                    present.policies.insert(details.policy.name.to_string());
                }
                Operation::Exchange { name, options, amqp } => {
                    self.new_exchanges += 1;
                    present.exchanges.insert(name.clone(), (options.clone(), amqp.clone()));
                }
                Operation::Queue { .. } => self.new_queues += 1,
                Operation::Bind(binding) => bindings.push(binding),
                Operation::Put(_)
                | Operation::DeleteExchange(_)
                | Operation::Setting { .. }
                | Operation::Parameter(_) => {}
            }
        }
        let policies = present.policies.len();
        if policies > POLICIES_MAX && policies > policies_before {
            self.problems.push(format!(
                "vhost {host:?} would have {policies} policies, and {POLICIES_MAX} are allowed"
            ));
        }
        self.new_bindings += bindings.len();
        self.check_binding_sizes(host, &bindings, &present);
    }

    /// The cluster's quotas, with their usage.
    ///
    /// # Errors
    /// The cluster did not answer.
    pub async fn quotas(&self, client: &Client) -> Result<Vec<QuotaUsage>, Error> {
        let mut quotas = client.count_objects().await?;
        quotas.retain(|quota| quota.of != QuotaKind::BindingsOfQueue);
        quotas.extend(self.bindings_of_one_quota);
        Ok(quotas)
    }

    /// A line for each of `quotas` that the new objects would exceed, with the remedy.
    #[must_use]
    pub fn exceeded(&self, quotas: &[QuotaUsage]) -> Vec<String> {
        let mut lines = Vec::new();
        for QuotaUsage { of, used, most } in quotas {
            let more = self.added_to(*of);
            let wanted = used.saturating_add(more as u64);
            let setting = of.setting();
            if more > 0 && wanted > *most {
                lines.push(format!(
                    "{} would be {wanted}, and {setting} allows {most}: `bellwether cluster config \
                     set {setting} {wanted}`",
                    of.what()
                ));
            }
        }
        lines
    }

    /// Whether a broker may make some of the declarations one at a time, to count them exactly. It
    /// does that under a limit of up to 1,000, and in the last tenth of a larger one.
    pub(crate) fn approaches_a_limit(&self, quotas: &[QuotaUsage]) -> bool {
        let approaches = |QuotaUsage { of, used, most }: &QuotaUsage| {
            let more = self.added_to(*of) as u64;
            more > 0 && (*most <= 1_000 || used.saturating_add(more) >= most / 10 * 9)
        };
        let mut cluster_wide = quotas.iter().filter(|it| it.of != QuotaKind::BindingsOfQueue);
        self.has_queue_limit || cluster_wide.any(approaches)
    }

    fn added_to(&self, quota: QuotaKind) -> usize {
        match quota {
            QuotaKind::Queues => self.new_queues,
            // No queue can be declared while this quota is used up.
            QuotaKind::DeletedQueues => self.new_queues.min(1),
            QuotaKind::Exchanges => self.new_exchanges,
            QuotaKind::Bindings => self.new_bindings,
            QuotaKind::BindingsOfQueue => self.bindings_of_one,
            QuotaKind::Other(_) => 0,
        }
    }

    fn check_binding_sizes(&mut self, host: &VirtualHost, new: &[&Binding], present: &Present) {
        let mut by_destination: BTreeMap<&Destination, Vec<records::Binding>> = BTreeMap::new();
        for binding in new {
            by_destination.entry(&binding.destination).or_default().push(record(binding));
        }
        for binding in &present.bindings {
            by_destination.entry(&binding.destination).and_modify(|all| all.push(record(binding)));
        }
        for (destination, bindings) in by_destination {
            self.bindings_of_one = self.bindings_of_one.max(bindings.len());
            let bytes = document_bytes(destination, bindings, present);
            if bytes > BINDINGS_BYTES_MAX {
                self.problems.push(format!(
                    "the bindings of {destination} in vhost {host:?} would take {bytes} bytes, and \
                     {BINDINGS_BYTES_MAX} are allowed"
                ));
            }
        }
    }
}

async fn dry_run(client: &Client, operation: &Operation) -> Result<DryRunAnswer, Error> {
    let accepted = DryRunAnswer::Accepted(Vec::new());
    let question = match operation {
        Operation::Put(put) => return Ok(client.check_put(put.clone()).await.map(|_| accepted)?),
        Operation::Parameter(parameter) => {
            return Ok(client.check_parameter(parameter.clone()).await.map(|_| accepted)?);
        }
        // It deletes only an exchange that an earlier step has created.
        Operation::DeleteExchange(_) => return Ok(accepted),
        Operation::SetPolicy(policy) => DryRun::SetPolicy(policy.clone()),
        Operation::Exchange { name, options, amqp } => DryRun::DeclareExchange {
            exchange: name.clone(),
            options: options.clone(),
            amqp: amqp.clone(),
        },
        Operation::Queue { name, options, amqp, .. } => DryRun::DeclareQueue {
            queue: name.clone(),
            options: options.clone(),
            amqp: amqp.clone(),
        },
        Operation::Bind(binding) => DryRun::Bind(binding.clone()),
        Operation::Setting { key, .. } => DryRun::ChangeSetting { key: key.clone() },
    };
    Ok(client.dry_run(question).await?)
}

fn record(binding: &Binding) -> records::Binding {
    let Binding { exchange, routing_key, arguments, .. } = binding.clone();
    records::Binding { exchange, routing_key, arguments }
}

/// The size of the coordinator's document that holds the bindings of `destination`.
fn document_bytes(
    destination: &Destination,
    bindings: Vec<records::Binding>,
    present: &Present,
) -> usize {
    let exchange = match destination {
        Destination::Exchange(name) => present.exchanges.get(name),
        Destination::Queue(_) => None,
    };
    let Some((options, amqp)) = exchange else {
        return BindingsRecord { bindings, ..BindingsRecord::default() }.to_bytes().len();
    };
    let amqp = amqp.as_ref().map(|amqp| records::AmqpDeclaration {
        durable: amqp.durable,
        // The broker's check of the declaration reports malformed arguments.
        arguments: serde_json::from_str(&amqp.arguments).unwrap_or_default(),
        ..Default::default()
    });
    let used = options.auto_delete;
    ExchangeRecord { bindings, amqp, used, ..options.clone().into() }.to_bytes().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_quota_names_its_setting_and_only_additions_are_checked() {
        let quotas = [
            QuotaUsage { of: QuotaKind::Queues, used: 8, most: 10 },
            QuotaUsage { of: QuotaKind::Bindings, used: 30, most: 20 },
        ];
        let fitting = Checks { new_queues: 2, ..Checks::default() };
        assert_eq!(fitting.exceeded(&quotas), [""; 0]);
        let too_many =
            Checks { new_queues: 3, new_exchanges: 9, new_bindings: 1, ..Checks::default() };
        let [queues, bindings] = &too_many.exceeded(&quotas)[..] else {
            panic!("two are exceeded")
        };
        assert!(queues.contains("queues would be 11, and queues-max allows 10"), "{queues}");
        assert!(bindings.contains("config set bindings-max 31"), "{bindings}");
    }

    #[test]
    fn limit_is_approached_if_it_is_small_or_nearly_used_up() {
        let approaches = |new_queues, most| {
            let quotas = [QuotaUsage { of: QuotaKind::Queues, used: 10, most }];
            Checks { new_queues, ..Checks::default() }.approaches_a_limit(&quotas)
        };
        assert!(approaches(1, 1_000) && approaches(8_990, 10_000));
        assert!(!approaches(0, 1_000) && !approaches(8_989, 10_000));
    }
}
