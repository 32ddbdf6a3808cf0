//! Paused queues in a definitions backup. A restore pauses the queues that it creates, so that
//! their messages do not reach consumers by surprise.

use std::collections::BTreeSet;

use bellwether_client::Client;
use bellwether_client::admin::PauseError;
use bellwether_client::stats::QueueQuery;

use crate::Failure;

/// The names of the virtual host's paused queues. Reading them needs no leader.
pub async fn read(client: &Client) -> Result<BTreeSet<String>, Failure> {
    let mut query = QueueQuery::default();
    query.virtual_host = Some(client.virtual_host().clone());
    let queues = client.queue_stats(&query).await?.items;
    let paused = queues.iter().filter(|queue| queue.paused);
    Ok(paused.map(|queue| queue.summary.name.to_string()).collect())
}

/// Pauses a queue that was just created. Returns a warning if the cluster cannot.
pub async fn restore(client: &Client, queue: &str) -> Result<Option<String>, Failure> {
    match client.pause(queue).await {
        Ok(()) => Ok(None),
        Err(PauseError::NotAllowed { message }) => Ok(Some(difference(queue, &message))),
        Err(error) => Err(error.into()),
    }
}

/// The warning for a queue that only the backup has as paused.
pub fn difference(queue: &str, why: &str) -> String {
    format!("queue {queue} is paused in the backup, but delivers here ({why})")
}
