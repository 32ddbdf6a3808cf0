//! The replicas that an ISR names but that cannot lead. A queue has stopped once every member of
//! its ISR has announced such a replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::metadata::Catalog;
use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::UNUSABLE_REPLICAS_MAX;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use bellwether_telemetry::beat;
use tokio::sync::{oneshot, watch};

use super::announce::Condition;

/// Bounds both the wait of a stopped queue's clients and the rate of coordinator writes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps this broker's condition current, until the future is dropped or a shard has ended.
pub(super) async fn report(shards: Shards, catalog: Catalog, condition: watch::Sender<Condition>) {
    loop {
        beat::sleep(POLL_INTERVAL).await;
        let Some(found) = list(&shards).await else { return };
        // A live leader rebuilds the replica, so its queue has not stopped.
        let leaderless = found.into_iter().filter(|(queue, _)| !catalog.has_live_leader(*queue));
        let found = Arc::new(BTreeMap::from_iter(leaderless.take(UNUSABLE_REPLICAS_MAX)));
        condition.send_if_modified(|condition| {
            let before = std::mem::replace(&mut condition.unusable_replicas, found);
            before != condition.unusable_replicas
        });
    }
}

/// Each replica's queue, with the version of its state. `None` if a shard has ended.
pub(super) async fn list(shards: &Shards) -> Option<BTreeMap<QueueId, Version>> {
    let mut found = BTreeMap::new();
    for shard in shards.all() {
        let (reply, answered) = oneshot::channel();
        shard.send(ShardInput::UnusableReplicas { reply }).await;
        found.extend(answered.await.ok()?);
    }
    Some(found)
}
