//! The earlier values of updated queues. Backups and exports keep them, so that applications can
//! still declare a restored queue as they did before the update.

use std::collections::BTreeMap;

use bellwether_client::stats::{QueueQuery, QueueStats};
use bellwether_client::{Client, QueryError, QueueName};
use serde_json::{Map, Value};

/// `[original, previous]` for each option that an update has changed.
pub type EarlierValues = Map<String, Value>;

/// Empty if the queue was never updated.
#[must_use]
pub fn of_queue(queue: &QueueStats) -> EarlierValues {
    let text = queue.earlier_values.as_deref();
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Those of the virtual host's updated queues. Reading them needs no leader.
///
/// # Errors
/// The cluster did not answer.
pub async fn read(client: &Client) -> Result<BTreeMap<QueueName, EarlierValues>, QueryError> {
    let mut query = QueueQuery::default();
    query.virtual_host = Some(client.virtual_host().clone());
    let queues = client.queue_stats(&query).await?.items;
    let updated = queues.iter().filter(|queue| queue.earlier_values.is_some());
    Ok(updated.map(|queue| (queue.summary.name.clone(), of_queue(queue))).collect())
}
