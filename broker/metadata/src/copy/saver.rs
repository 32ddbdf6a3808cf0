//! Saves the metadata copy in the background, and releases the replicas that wait for it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::QueueId;
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::input::{QueueUpdate, ShardInput};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tracing::{error, info};

use super::MetadataCopy;

/// How long own writes gather for one sync, unless a new replica waits.
const SAVE_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub async fn run(copy: Arc<MetadataCopy>, shards: Arc<dyn ShardPort>) {
    let mut failures = LogRateLimiter::default();
    let mut has_failed = false;
    loop {
        let gathered = async {
            if !has_failed {
                copy.changed.notified().await;
            }
            tokio::time::sleep(if has_failed { RETRY_DELAY } else { SAVE_DELAY }).await;
        };
        tokio::select! {
            () = gathered => {}
            () = copy.pinned.notified() => {}
        }
        let held = std::mem::take(&mut copy.state().held);
        let saved = copy.save().await;
        match &saved {
            Err(error) if failures.record(Instant::now()).is_some() => {
                error!(
                    %error,
                    "the metadata copy cannot be saved: until it can, `bellwether cluster rebuild` \
                     depends on the other brokers' copies. Check the disk"
                );
            }
            Ok(()) if has_failed => info!("the metadata copy is saved again"),
            Ok(()) | Err(_) => {}
        }
        has_failed = saved.is_err();
        for id in held {
            let update = ShardInput::Queues(vec![outcome(id, &saved)]);
            shards.send(shards.shard_of(id), update).await;
        }
    }
}

/// A replica on a full disk goes on, because a leader must commit before it can hand over (G18).
/// That leader refuses publishes, so whichever leader confirms one has saved the definition (G1).
pub(super) fn outcome(id: QueueId, saved: &io::Result<()>) -> QueueUpdate {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    match saved {
        Err(error) if !matches!(error.kind(), StorageFull | QuotaExceeded) => {
            QueueUpdate::DefinitionFailed(id, format!("the metadata copy cannot be saved: {error}"))
        }
        Ok(()) | Err(_) => QueueUpdate::DefinitionSaved(id),
    }
}
