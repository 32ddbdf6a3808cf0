//! Applies a restore plan that has passed the preflight checks.

use std::time::{Duration, Instant};

use bellwether_client::{Client, ExchangeKind, Put, QueueName};
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;

use super::amqp::AmqpJson;
use super::document::{Definitions, Exchange, Options};
use super::pauses;
use super::plan::Plan;
use super::settings::{Setting, lowers_quota};
use crate::commands::table::print_notice;
use crate::outcome::Failure;

/// How long brokers may take to apply a setting after it was recorded.
const SETTING_DELAY_MAX: Duration = Duration::from_secs(10);

/// The pause before a step is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Applies the plan in dependency order: settings first because they may raise quotas, and bindings
/// after both of their ends. An interrupted restore can be rerun, since existing objects are left
/// alone. Adds a warning for each placement that the cluster refuses.
pub async fn apply(
    client: &Client,
    plan: &Plan,
    wanted: &Definitions,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    let mut restore = Restore { client, amqp: &wanted.amqp, last_setting_at: None };
    let (last, first): (Vec<_>, Vec<_>) = plan.settings.iter().partition(|one| lowers_quota(one));
    for setting in first {
        restore.change_setting(setting).await?;
    }
    if let Some(options) = &plan.virtual_host_options {
        client.put(options.put(client)).await?;
    }
    // An exchange adopts its delay queue, whose arguments say which saved keys are that exchange's.
    for (name, options) in &plan.queues {
        if exchange_of_delay_queue(name).is_some() {
            restore.step(async || restore.declare_queue(name, options).await).await?;
        }
    }
    for name in &plan.placeholders {
        restore
            .step(async || Ok(client.declare_exchange(name, ExchangeKind::Fanout).await?))
            .await?;
    }
    for (name, exchange) in &plan.exchanges {
        if plan.placeholders.contains(name) {
            client.delete_exchange(name).await?;
        }
        restore.step(async || restore.declare_exchange(name, exchange).await).await?;
    }
    for (name, policy) in &plan.policies {
        if policy.has_details() {
            client.put(Put::Policy(policy.details(name)?)).await?;
        } else {
            client.set_policy(policy.policy(name)?).await?;
        }
    }
    for (name, options) in &plan.queues {
        restore.step(async || restore.declare_queue(name, options).await).await?;
        if wanted.paused.contains(name) {
            warnings.extend(pauses::restore(client, name).await?);
        }
        if let Some(placement) = wanted.placements.get(name) {
            warnings.extend(placement.restore(client, name, options.replicas).await?);
        }
    }
    for bound in &plan.bindings {
        restore.step(async || Ok(client.bind_with(bound.binding()?).await?)).await?;
    }
    for one in &plan.parameters {
        client.put_parameter(one.parameter()?).await?;
    }
    for setting in last {
        restore.change_setting(setting).await?;
    }
    Ok(())
}

struct Restore<'a> {
    client: &'a Client,
    amqp: &'a AmqpJson,
    last_setting_at: Option<Instant>,
}

impl Restore<'_> {
    /// Runs a step that may depend on a setting, and repeats it while the broker may not have
    /// applied that setting yet.
    async fn step(&self, step: impl AsyncFn() -> Result<(), Failure>) -> Result<(), Failure> {
        let is_recent = |at: Instant| at.elapsed() < SETTING_DELAY_MAX;
        loop {
            match step().await {
                // A refused setting is reported as a usage error.
                Err(Failure::NotDone(_) | Failure::Usage(_))
                    if self.last_setting_at.is_some_and(is_recent) =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn change_setting(&mut self, (key, value): &Setting) -> Result<(), Failure> {
        self.step(async || Ok(self.client.change_setting(key, Some(value)).await?)).await?;
        self.last_setting_at = Some(Instant::now());
        Ok(())
    }

    async fn declare_exchange(&self, name: &str, exchange: &Exchange) -> Result<(), Failure> {
        let (client, options) = (self.client, exchange.options()?);
        match self.amqp.exchanges.get(name) {
            Some(amqp) => client.declare_amqp_exchange(name, options, amqp.declaration()).await?,
            None => client.declare_exchange(name, options).await?,
        }
        Ok(())
    }

    async fn declare_queue(&self, name: &str, options: &Options) -> Result<(), Failure> {
        let (queue, options) = (QueueName::new(name).map_err(Failure::usage)?, options.options()?);
        if let Some(amqp) = self.amqp.queues.get(name) {
            self.client.declare_amqp_queue(queue, options, amqp.declaration()).await?;
        } else if let Some(warning) = self.client.declare_with(queue, options).await?.warning {
            print_notice(&warning);
        }
        Ok(())
    }
}
