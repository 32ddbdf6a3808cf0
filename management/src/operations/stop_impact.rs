//! The queues that would stop confirming if a broker were stopped now. `cluster drain`, the web
//! UI's Drain dialog and the health check `node-is-quorum-critical` all ask here.

use bellwether_client::stats::{QueueQuery, QueueStats};
use bellwether_client::{BrokerId, Client, QueryError};
use bellwether_protocol::topic_log::is_topic_log;

use super::conditions::Conditions;
use super::text::{counted, qualified_name, some_of};

/// Maximum number of queues that a warning names. The rest are only counted.
const NAMED_MAX: usize = 10;

/// The queues that have too few live in-sync replicas, or racks, without `broker`.
pub async fn queues_needing(
    client: &Client,
    broker: BrokerId,
) -> Result<Vec<QueueStats>, QueryError> {
    let status = client.cluster_status().await?;
    let live: Vec<BrokerId> = status.brokers.iter().map(|one| one.address.broker).collect();
    let conditions = Conditions::query(client, None, 0).await?;
    let mut query = QueueQuery::default();
    let mut queues = client.queue_stats(&query).await?.items;
    // Only this query lists topic logs.
    query.unhealthy = true;
    let unhealthy = client.queue_stats(&query).await?.items.into_iter();
    queues.extend(unhealthy.filter(|queue| is_topic_log(queue.summary.name.as_str())));
    queues.retain(|queue| {
        // A dead broker stays in the ISR until the leader has removed it.
        let mut in_sync = queue.summary.in_sync.clone();
        in_sync.retain(|member| live.contains(member));
        let is_needed = in_sync.len() <= queue.summary.min_isr.into()
            || conditions.is_needed_for_min_racks(broker, &in_sync);
        !queue.exclusive && in_sync.contains(&broker) && is_needed
    });
    Ok(queues)
}

/// The warning about the result of [`queues_needing`], unless that is empty.
#[must_use]
pub fn warning(broker: BrokerId, queues: &[QueueStats]) -> Option<String> {
    if queues.is_empty() {
        return None;
    }
    let name = |one: &QueueStats| qualified_name(&one.virtual_host, one.summary.name.as_str());
    let named: Vec<String> = queues.iter().take(NAMED_MAX).map(name).collect();
    let count = queues.len() as u64;
    Some(format!(
        "stopping broker {broker} now would take {}{} below min-isr or min-racks, which halts \
         publishing and delivery there. First start the brokers that are down and let their \
         replicas catch up, or move this broker's replicas too",
        counted(count, "queue", "queues"),
        some_of(&named, count)
    ))
}
