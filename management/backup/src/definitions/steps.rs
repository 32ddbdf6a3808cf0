//! Turns a restore's plan into the steps that are checked and applied.

use bellwether_client::admin::Put;
use bellwether_client::{Client, ExchangeKind, ExchangeName, QueueName, QueueUpdate};
use bellwether_definitions::policy_effect::{Loss, is_policy_step, plan_policies};
use bellwether_definitions::steps::{Operation, Step};
use bellwether_definitions::{Error, Kind, Object};
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;

use super::amqp::DeclarationJson;
use super::document::{Definitions, Exchange, Options};
use super::plan::Plan;
use super::policies::PolicyJson;
use super::settings::{Setting, lowers_quota};
use crate::Failure;

/// The steps in the order of their dependencies: settings first because they may raise quotas,
/// bindings after both of their ends, and policies after the routes of their dead letters.
#[derive(Default)]
pub struct Steps {
    pub all: Vec<(Step, Purpose)>,
    /// The indexes of the first queue, and of the first step after the bindings.
    before_queues: usize,
    after_bindings: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The step restores an object of the plan.
    Restores,
    /// It only makes a later step possible, and so needs no check.
    Prepares,
}

impl Steps {
    /// Fails with a usage error if the backup has an invalid name or option.
    pub fn of(plan: &Plan, wanted: &Definitions, client: &Client) -> Result<Steps, Failure> {
        let mut steps = Steps::default();
        let (last, first): (Vec<_>, Vec<_>) = plan.settings.iter().partition(|it| lowers_quota(it));
        steps.add_settings(&first)?;
        if let Some(options) = &plan.virtual_host_options {
            let object = Object::new(Kind::VirtualHost, None, client.virtual_host());
            steps.add(object, Ok(options.put(client).into()), Purpose::Restores)?;
        }
        // An exchange adopts its delay queue, whose arguments say which saved keys are the
        // exchange's.
        for (name, options) in &plan.queues {
            if exchange_of_delay_queue(name).is_some() {
                let object = Object::new(Kind::Queue, None, name);
                steps.add(object, queue(name, options, wanted), Purpose::Prepares)?;
            }
        }
        steps.add_exchanges(plan, wanted)?;
        steps.before_queues = steps.all.len();
        for (name, options) in &plan.queues {
            let object = Object::new(Kind::Queue, None, name);
            steps.add(object, queue(name, options, wanted), Purpose::Restores)?;
        }
        for bound in &plan.bindings {
            let (_, destination) = bound.end();
            let host = client.virtual_host();
            let object = Object::binding(host, &bound.exchange, destination, &bound.routing_key);
            steps.add(object, bound.binding().map(Operation::Bind), Purpose::Restores)?;
        }
        steps.after_bindings = steps.all.len();
        for (name, saved) in &plan.policies {
            let object = Object::new(Kind::Policy, None, name);
            steps.add(object, policy(name, saved), Purpose::Restores)?;
        }
        for saved in &plan.parameters {
            let parameter = saved.parameter()?;
            let object = Object::new(Kind::Other(parameter.component.name()), None, &saved.name);
            steps.add(object, Ok(Operation::Parameter(parameter)), Purpose::Restores)?;
        }
        steps.add_settings(&last)?;
        Ok(steps)
    }

    /// Replaces the steps of single policies and operator policies with one transaction. Returns
    /// what that destroys, and the warnings of what the cluster cannot guarantee.
    pub async fn batch_policies(&mut self, client: &Client) -> Result<(Loss, Vec<String>), Error> {
        let singles = self.all.extract_if(.., |(step, _)| is_policy_step(step));
        let singles = singles.map(|(step, _)| step).collect();
        let topology = Vec::from_iter(self.restoring());
        let planned = plan_policies(client, singles, &topology).await?;
        for (at, steps) in [
            (self.after_bindings, planned.after_bindings),
            (self.before_queues, planned.before_topology),
        ] {
            self.all.splice(at..at, steps.into_iter().map(|step| (step, Purpose::Restores)));
        }
        let warnings = planned.warnings.iter();
        let warnings = warnings.map(|note| format!("warning: {}: {}", note.object, note.text));
        Ok((planned.loss, warnings.collect()))
    }

    pub fn restoring(&self) -> impl Iterator<Item = &Step> {
        self.all.iter().filter(|(_, purpose)| *purpose == Purpose::Restores).map(|(step, _)| step)
    }

    fn add_settings(&mut self, settings: &[&Setting]) -> Result<(), Failure> {
        for (key, value) in settings {
            let operation = Operation::Setting { key: key.clone(), value: value.clone() };
            let object = Object::new(Kind::Other("setting"), None, key);
            self.add(object, Ok(operation), Purpose::Restores)?;
        }
        Ok(())
    }

    fn add_exchanges(&mut self, plan: &Plan, wanted: &Definitions) -> Result<(), Failure> {
        let object = |name: &str| Object::new(Kind::Exchange, None, name);
        for name in &plan.placeholders {
            let options = ExchangeKind::Fanout.into();
            let declare = |name| Operation::Exchange { name, options, amqp: None };
            self.add(object(name), exchange_name(name).map(declare), Purpose::Prepares)?;
        }
        for (name, saved) in &plan.exchanges {
            if plan.placeholders.contains(name) {
                let delete = exchange_name(name).map(Operation::DeleteExchange);
                self.add(object(name), delete, Purpose::Prepares)?;
            }
            self.add(object(name), exchange(name, saved, wanted), Purpose::Restores)?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        object: Object,
        operation: Result<Operation, Failure>,
        purpose: Purpose,
    ) -> Result<(), Failure> {
        let operation = match operation {
            Err(Failure::Usage(why)) => return Err(Failure::Usage(format!("{object}: {why}"))),
            operation => operation?,
        };
        self.all.push((Step { object, operation }, purpose));
        Ok(())
    }
}

fn exchange(name: &str, saved: &Exchange, wanted: &Definitions) -> Result<Operation, Failure> {
    let amqp = wanted.amqp.exchanges.get(name).map(DeclarationJson::declaration);
    Ok(Operation::Exchange { options: saved.options()?, name: exchange_name(name)?, amqp })
}

fn queue(name: &str, saved: &Options, wanted: &Definitions) -> Result<Operation, Failure> {
    let amqp = wanted.amqp.queues.get(name).map(DeclarationJson::declaration);
    let options = saved.options()?;
    let earlier = wanted.earlier_values.get(name).cloned();
    let update = earlier.map(|all| Box::new(QueueUpdate::of_json(Default::default(), Some(all))));
    let name = QueueName::new(name).map_err(Failure::usage)?;
    Ok(Operation::Queue { name, options, amqp, update })
}

fn policy(name: &str, saved: &PolicyJson) -> Result<Operation, Failure> {
    if saved.has_details() {
        return Ok(Put::Policy(saved.details(name)?).into());
    }
    Ok(Operation::SetPolicy(saved.policy(name)?))
}

pub fn exchange_name(name: &str) -> Result<ExchangeName, Failure> {
    ExchangeName::new(name).map_err(Failure::usage)
}
