//! Requests to a queue's shard: finding a queue that this broker leads, and waiting for the reply.

use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::shard::input::ShardInput;
use tokio::sync::oneshot;

use super::Service;
use super::session::CATALOG_REFRESH_TIMEOUT;

/// How long a shard may take to reply. An attach may have to wait for a new leader to start
/// serving.
pub(super) const SHARD_REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Resolves a queue that this broker leads. An unknown name is retried after a catalog refresh,
/// because the queue may have just been declared.
pub(super) async fn find_led_queue(
    service: &Service,
    host: &VirtualHost,
    queue: &QueueName,
) -> Result<QueueId, ErrorBody> {
    match service.catalog.led_here(host, queue) {
        Err(error)
            if matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::CoordinatorUnavailable) =>
        {
            service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT).await;
            service.catalog.led_here(host, queue)
        }
        found => found,
    }
}

/// Sends a request to a queue's shard and waits for the reply.
pub(super) async fn ask_shard<T>(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
    late_outcome: Outcome,
    ask: impl FnOnce(QueueId, oneshot::Sender<Result<T, ErrorBody>>) -> ShardInput,
) -> Result<(QueueId, T), ErrorBody> {
    let queue = find_led_queue(service, host, name).await?;
    let (reply, answered) = oneshot::channel();
    service.shards.send(service.shards.shard_of(queue), ask(queue, reply)).await;
    Ok((queue, await_shard(service, queue, late_outcome, answered).await?))
}

/// Waits for a shard's reply. `late_outcome` is reported if none comes.
pub(super) async fn await_shard<T>(
    service: &Service,
    queue: QueueId,
    late_outcome: Outcome,
    answered: oneshot::Receiver<Result<T, ErrorBody>>,
) -> Result<T, ErrorBody> {
    match tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await {
        Ok(Ok(Ok(answer))) => Ok(answer),
        Ok(Ok(Err(error))) => Err(service.catalog.with_leader(queue, error)),
        Ok(Err(_stopped)) => Err(ErrorBody { outcome: late_outcome, ..super::shutting_down() }),
        Err(_elapsed) => Err(shard_timeout(&service.display_name(queue), late_outcome)),
    }
}

pub(super) fn shard_timeout(queue: &QueueName, outcome: Outcome) -> ErrorBody {
    let text = format!("queue {queue} did not answer within {} s", SHARD_REPLY_TIMEOUT.as_secs());
    ErrorBody { outcome, ..ErrorBody::not_done(ErrorCode::TimedOut, text) }
}
