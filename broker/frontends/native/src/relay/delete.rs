//! Relayed queue deletion. AMQP reports how many messages were deleted, and clients commonly delete
//! one queue from several connections at once, so a delete that is already running is not an error.

use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_shard::shard::input::ShardInput;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::Service;
use crate::shard_requests::await_shard;

/// How long a delete waits for an earlier delete of the same queue.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The first delay between attempts. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);
/// See [`RETRY_DELAY_MIN`].
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);

/// How long the count waits for earlier publishes to commit. A queue that cannot commit must still
/// be deletable.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Why an attempt did not delete the queue.
enum Failed {
    /// Another delete may be running.
    Busy(ErrorBody),
    Final(ErrorBody),
}

/// Deletes a queue led here and returns the number of its ready messages, or 0 if it had stopped
/// or a concurrent delete removed it.
pub(crate) async fn delete(
    service: &Service,
    host: &VirtualHost,
    queue: QueueId,
    if_unused: bool,
    if_empty: bool,
) -> Result<u64, ErrorBody> {
    let name = service.catalog.queue_name(queue).ok_or_else(|| not_in_catalog(queue))?;
    let (deadline, mut delay) = (Instant::now() + WAIT_MAX, RETRY_DELAY_MIN);
    loop {
        let failed = match try_delete(service, host, (queue, &name), if_unused, if_empty).await {
            Ok(messages) => return Ok(messages),
            Err(failed) => failed,
        };
        match failed {
            _ if service.catalog.leader(queue) == Leadership::Deleted => return Ok(0),
            Failed::Busy(_) if Instant::now() < deadline => sleep(delay).await,
            Failed::Busy(error) | Failed::Final(error) => return Err(error),
        }
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    }
}

async fn try_delete(
    service: &Service,
    host: &VirtualHost,
    (queue, name): (QueueId, &QueueName),
    if_unused: bool,
    if_empty: bool,
) -> Result<u64, Failed> {
    let catalog = &service.catalog;
    if catalog.leader(queue) == Leadership::Stopped
        && catalog.queue_named(host, name) == Some(queue)
    {
        let deleted = service.declarations.delete_queue(host, name, if_unused, if_empty).await;
        return deleted.map(|()| 0).map_err(Failed::Final);
    }
    check_led_here(service, host, queue, name)?;
    // A leader that has stopped for a delete refuses to count.
    let ready = count_ready(service, queue).await.map_err(Failed::Busy)?;
    // The name may belong to a newer queue by now (guarantee G8).
    check_led_here(service, host, queue, name)?;
    match service.declarations.delete_queue_for_amqp(host, name, if_unused, if_empty).await {
        Ok(()) => Ok(ready),
        // `InUse` is either a failed condition or a delete that began after the count.
        Err(error) if error.code == ErrorCode::InUse => {
            let is_condition = (if_unused || if_empty) && count_ready(service, queue).await.is_ok();
            Err(if is_condition { Failed::Final(error) } else { Failed::Busy(error) })
        }
        Err(error) => Err(Failed::Final(service.catalog.with_leader(queue, error))),
    }
}

fn check_led_here(
    service: &Service,
    host: &VirtualHost,
    queue: QueueId,
    name: &QueueName,
) -> Result<(), Failed> {
    match service.catalog.led_here(host, name) {
        Ok(found) if found == queue => Ok(()),
        Err(error) if error.code != ErrorCode::NoSuchQueue => Err(Failed::Final(error)),
        Ok(_) | Err(_) => Err(Failed::Final(not_in_catalog(queue))),
    }
}

async fn count_ready(service: &Service, queue: QueueId) -> Result<u64, ErrorBody> {
    let (reply, answered) = oneshot::channel();
    service
        .send_to(queue, ShardInput::Counts { queue, touch: false, committed: true, reply })
        .await;
    let counts = await_shard(service, queue, Outcome::NotDone, answered);
    if let Ok(counts) = timeout(COMMIT_WAIT_MAX, counts).await {
        return Ok(counts?.ready);
    }
    let (reply, answered) = oneshot::channel();
    service.send_to(queue, ShardInput::Describe { queue, reply }).await;
    Ok(await_shard(service, queue, Outcome::NotDone, answered).await?.ready)
}

/// The queue is deleted or not loaded yet. The relaying broker retries until its own catalog tells
/// which.
fn not_in_catalog(queue: QueueId) -> ErrorBody {
    let text = format!("queue {queue} is not in this broker's catalog; try again");
    ErrorBody::not_done(ErrorCode::NotLeader, text)
}
