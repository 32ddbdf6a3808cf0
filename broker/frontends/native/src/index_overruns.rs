//! Lists this broker's replicas that overrun their share of the memory for queue indexes.

use bellwether_protocol::client::AffectedQueues;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::statistics::StatisticsQuery;
use bellwether_telemetry::memory::Pool;
use tokio::sync::oneshot;

use super::Service;
use super::shard_requests::SHARD_REPLY_TIMEOUT;

/// The most names in one response.
const NAMES_MAX: u32 = 1_000;

pub(super) async fn list(service: &Service, limit: u32) -> Result<AffectedQueues, ErrorBody> {
    if !service.metrics.memory.is_full(Pool::Queues) {
        return Ok(AffectedQueues::default());
    }
    let mut first = Vec::new();
    for shard in 0..service.shards.shards() {
        let (reply, answered) = oneshot::channel();
        let query = StatisticsQuery::IndexOverruns(reply);
        service.shards.send(shard, ShardInput::Statistics(query)).await;
        let silent =
            |_| ErrorBody::not_done(ErrorCode::TimedOut, "a shard of this broker did not respond");
        let answer = tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await.map_err(silent)?;
        first.extend(answer.map_err(|_| super::shutting_down())?);
    }
    let count = first.len() as u64;
    first.sort_unstable();
    first.truncate(limit.min(NAMES_MAX) as usize);
    Ok(AffectedQueues { count, first })
}
