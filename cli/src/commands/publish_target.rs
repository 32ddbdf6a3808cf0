//! The target of a `publish` that reads standard input. What it has read is gone from its source,
//! such as a `consume`, so a target that cannot store anything must be found out first.

use std::time::{Duration, Instant};

use bellwether_client::{Client, ErrorCode, ExchangeName, QueryError, QueueName};
use bellwether_shard::names::reply;

use crate::outcome::Failure;

/// How long a new exchange may take to reach the broker that answers.
const EXCHANGE_WAIT: Duration = Duration::from_secs(1);
/// A missing queue is reported at once. The answer for another may wait for a hung ZooKeeper.
const QUEUE_WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn check_queue(client: &Client, queue: &QueueName) -> Result<(), Failure> {
    // Only the broker that holds a reply queue knows it.
    if reply::is_reserved(queue.as_str()) {
        return Ok(());
    }
    let Ok(answer) = tokio::time::timeout(QUEUE_WAIT, client.queue_condition(queue)).await else {
        return Ok(());
    };
    match answer {
        // A user that may only publish learns the truth from its first message.
        Ok(_) | Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn check_exchange(client: &Client, name: &ExchangeName) -> Result<(), Failure> {
    if name.is_default() || name.as_str().starts_with("amq.") {
        return Ok(());
    }
    let until = Instant::now() + EXCHANGE_WAIT;
    while Instant::now() < until {
        match client.exchange_details(Some(name)).await {
            Ok(found) if found.is_empty() => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(_) | Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::NotDone(format!("there is no exchange {name}; see `bellwether exchange list`")))
}
