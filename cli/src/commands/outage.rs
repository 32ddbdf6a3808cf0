//! Queue outages as a consuming command sees them. A leader that lacks in-sync replicas accepts
//! consumers but delivers nothing, so the command has to ask why nothing arrives.

use std::time::{Duration, Instant};

use bellwether_client::admin::BrokerAddress;
use bellwether_client::{Client, ConsumeError, PurgeError, QueueName};
use indicatif::ProgressBar;

use super::table::print_notice;
use super::waiting;
use crate::outcome::Failure;

/// Timeout of each query for the cause.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds of the interval between checks while nothing is delivered.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(200);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Awaits the start of a consumer, with a notice if it is slow and the cause if it times out.
pub async fn attach<T>(
    client: &Client,
    queue: &QueueName,
    start: impl Future<Output = Result<T, ConsumeError>>,
) -> Result<T, Failure> {
    explained(client, queue, waiting::for_the_queue(queue, start)).await
}

/// Awaits `request`. If it times out during an outage, the error states the cause.
pub async fn explained<T>(
    client: &Client,
    queue: &QueueName,
    request: impl Future<Output = Result<T, ConsumeError>>,
) -> Result<T, Failure> {
    match request.await {
        Err(error @ (ConsumeError::Unavailable { .. } | ConsumeError::Unknown { .. })) => {
            Err(cause(client, queue).await.map_or_else(|| error.into(), Failure::NotDone))
        }
        result => Ok(result?),
    }
}

/// Purges `queue`. If that times out during an outage, the error states the cause.
pub async fn purge(client: &Client, queue: &QueueName) -> Result<u64, Failure> {
    match client.purge(queue).await {
        Err(error @ (PurgeError::Unavailable { .. } | PurgeError::Unknown { .. })) => {
            Err(with_cause(client, queue, error.into(), "the purge was not confirmed").await)
        }
        result => Ok(result?),
    }
}

/// During an outage, rewords `failure` as `summary` and the cause. Keeps the outcome (G11).
pub async fn with_cause(
    client: &Client,
    queue: &QueueName,
    failure: Failure,
    summary: &str,
) -> Failure {
    match (cause(client, queue).await, failure) {
        (Some(cause), Failure::NotDone(_)) => Failure::NotDone(format!("{summary}: {cause}")),
        (Some(cause), Failure::Unknown(_)) => Failure::Unknown(format!("{summary}: {cause}")),
        (_, failure) => failure,
    }
}

/// Prints a notice for each outage, and returns once one has lasted for `timeout`, if there is one.
pub async fn watch(
    client: &Client,
    queue: &QueueName,
    timeout: Option<Duration>,
    bar: &ProgressBar,
) -> Failure {
    let interval = timeout.map_or(CHECK_INTERVAL_MAX, |timeout| timeout / 3);
    let (mut available_at, mut announced) = (Instant::now(), false);
    loop {
        tokio::time::sleep(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
        let Some(cause) = cause(client, queue).await else {
            (available_at, announced) = (Instant::now(), false);
            continue;
        };
        if timeout.is_some_and(|timeout| available_at.elapsed() >= timeout) {
            return Failure::NotDone(cause);
        }
        if !std::mem::replace(&mut announced, true) {
            bar.suspend(|| print_notice(&format!("Waiting: {cause}.")));
        }
    }
}

/// Why the queue cannot deliver. `None` if it can, or if the brokers do not say.
pub async fn cause(client: &Client, queue: &QueueName) -> Option<String> {
    let condition = tokio::time::timeout(QUERY_TIMEOUT, client.queue_condition(queue));
    let condition = condition.await.ok()?.ok()?;
    let advice = waiting::explain_advice(queue);
    let Some(leader) = condition.live.iter().find(|live| Some(live.life) == condition.leader)
    else {
        return condition.fresh.then(|| format!("queue {queue} has no leader; {advice}"));
    };
    let leader = BrokerAddress { broker: leader.life.broker, address: leader.address.clone() };
    let status = client.replica_status(&leader, queue, false, None, QUERY_TIMEOUT).await;
    status.ok()?.copy?.starved.then(|| {
        format!(
            "queue {queue} is led by broker {} but cannot deliver: it has fewer live in-sync \
             replicas than min-isr ({}); {advice}",
            leader.broker, condition.queue.min_isr
        )
    })
}
