//! Applies a restore plan that has passed the preflight checks.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_definitions::steps::{Failed, Operation, Retry};
use tokio::time::Instant;

use super::document::Definitions;
use super::pauses;
use super::plan::Plan;
use super::steps::{Purpose, Steps};
use crate::{Console, Failure};

/// How long brokers may take to apply a setting after it was recorded.
const SETTING_DELAY_MAX: Duration = Duration::from_secs(10);

/// An interrupted restore can be run again, because existing objects are left alone. Adds a warning
/// for each pause or placement that the cluster refuses.
pub async fn apply(
    client: &Client,
    plan: &Plan,
    wanted: &Definitions,
    warnings: &mut Vec<String>,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut retry = Retry::Never;
    let mut steps = Steps::of(plan, wanted, client)?;
    steps.batch_policies(client).await?;
    for (step, purpose) in steps.all {
        if let Some(warning) = step.apply(client, retry).await.map_err(failure)? {
            console.notice(&warning);
        }
        if let Operation::Setting { .. } = step.operation {
            retry = Retry::RefusedUntil(Instant::now() + SETTING_DELAY_MAX);
        }
        // At once, because a repeated restore neither pauses nor moves an existing queue.
        if let (Operation::Queue { name, options, .. }, Purpose::Restores) =
            (step.operation, purpose)
        {
            let name = name.as_str();
            if wanted.paused.contains(name) {
                warnings.extend(pauses::restore(client, name).await?);
            }
            if let Some(placement) = wanted.placements.get(name) {
                warnings.extend(placement.restore(client, name, options.replicas).await?);
            }
        }
    }
    Ok(())
}

fn failure(failed: Failed) -> Failure {
    if failed.is_unknown { Failure::Unknown(failed.why) } else { Failure::NotDone(failed.why) }
}
