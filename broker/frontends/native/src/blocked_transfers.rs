//! Lists the blocked transfer targets of the queues that this broker leads.

use bellwether_cluster::metadata::Catalog;
use bellwether_protocol::client::stats::BlockedTransfer;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::shard::dead_letter_port::BlockedTarget;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::statistics::StatisticsQuery;
use tokio::sync::oneshot;

use super::Service;
use super::shard_requests::SHARD_REPLY_TIMEOUT;

/// The most entries in one response. Each carries a few hundred bytes of text.
const ENTRIES_MAX: u32 = 1_000;

pub(super) async fn list(service: &Service, limit: u32) -> Result<Vec<BlockedTransfer>, ErrorBody> {
    let (limit, mut all) = (limit.min(ENTRIES_MAX) as usize, Vec::new());
    for shard in 0..service.shards.shards() {
        let (reply, answered) = oneshot::channel();
        let query = StatisticsQuery::BlockedTargets(limit - all.len(), reply);
        service.shards.send(shard, ShardInput::Statistics(query)).await;
        let silent =
            |_| ErrorBody::not_done(ErrorCode::TimedOut, "a shard of this broker did not respond");
        let answer = tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await.map_err(silent)?;
        let blocked = answer.map_err(|_| super::shutting_down())?;
        all.extend(blocked.into_iter().filter_map(|one| named(&service.catalog, one)));
    }
    Ok(all)
}

/// `None` if either queue has just been deleted.
fn named(catalog: &Catalog, blocked: BlockedTarget) -> Option<BlockedTransfer> {
    let (source, target) =
        (catalog.effective_queue(blocked.source)?, catalog.queue_name(blocked.target)?);
    let mut named = BlockedTransfer::new(source.virtual_host.clone(), source.name.clone(), target);
    named.blocked_ms = u64::try_from(blocked.blocked_for.as_millis()).unwrap_or(u64::MAX);
    (named.messages, named.why) = (blocked.messages, blocked.why);
    Some(named)
}
