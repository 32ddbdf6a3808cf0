//! Checks that a salvage fits on the disk, before it changes anything.

use std::time::Duration;

use bellwether_journal::ENTRY_COST;
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::shard::salvage::SalvageStep;
use tokio::time::{Instant, sleep};

use super::Reading;
use super::local::LocalReplica;
use super::merge::NeededBatches;

/// The space of one placeholder, with its share of a batch.
const PLACEHOLDER_BYTES: u64 = 5;

/// How long compaction gets to free dead data, such as what an interrupted salvage has staged.
const COMPACTION_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The space that a batch takes in the journal.
pub(super) fn stored_bytes(batch: &Batch) -> u64 {
    batch.bytes().len() as u64 + ENTRY_COST
}

pub(super) async fn check(local: &LocalReplica, reading: &Reading) -> Result<(), ErrorBody> {
    let Reading { sources, history, salvaged, replayed_bytes } = reading;
    let mut files = 0;
    for source in sources {
        files += source.local_bytes_to_keep().await?;
    }
    let state = salvaged.queue.checkpoint().len() as u64;
    let fixed = state + salvaged.placeholders.len() * PLACEHOLDER_BYTES;
    let fits =
        |messages: u64| local.step(SalvageStep::CheckSpace { staged: fixed + messages, files });
    if fits(*replayed_bytes).await.is_ok() {
        return Ok(());
    }
    // The replay has also read settled messages. Only another pass gives the exact size.
    let mut needed = NeededBatches::new(sources, history, &salvaged.messages);
    let mut bytes = 0;
    while let Some(batch) = needed.next().await? {
        bytes += stored_bytes(&batch);
    }
    let deadline = Instant::now() + COMPACTION_WAIT;
    while let Err(error) = fits(bytes).await {
        if error.code != ErrorCode::DiskFull {
            return Err(error);
        }
        if Instant::now() >= deadline {
            let message = format!(
                "a salvage would keep {} messages, but {}. Nothing was changed",
                salvaged.report.messages, error.message
            );
            return Err(ErrorBody { message, ..error });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
