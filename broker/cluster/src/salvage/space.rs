//! Checks that a salvage fits on the disk, before it changes anything, and waits for space if the
//! disk fills afterwards.

use std::time::Duration;

use bellwether_journal::ENTRY_COST;
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::shard::salvage::SalvageStep;
use tokio::time::{Instant, sleep};

use super::Reading;
use super::local::LocalReplica;
use super::merge::NeededBatches;

/// The space of one placeholder, with its share of a batch.
const PLACEHOLDER_BYTES: u64 = 5;

/// How long compaction gets to free dead data, such as what an interrupted salvage has staged.
const COMPACTION_WAIT: Duration = Duration::from_secs(3);
/// The same during staging. The salvage then frees what it has staged, and starts again.
const STAGING_WAIT: Duration = Duration::from_mins(1);
const RESTART_PAUSE: Duration = Duration::from_secs(5);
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
    match retry_while_full(COMPACTION_WAIT, || fits(bytes)).await {
        Err(error) if error.code == ErrorCode::DiskFull => {
            let message = format!(
                "a salvage would keep {} messages, but {}. Nothing was changed",
                salvaged.report.messages, error.message
            );
            Err(ErrorBody { message, ..error })
        }
        result => result,
    }
}

/// Stages `batches` once they fit.
pub(super) async fn stage(
    local: &LocalReplica,
    ticket: u64,
    batches: Vec<Batch>,
) -> Result<(), ErrorBody> {
    // A journal that cannot write has no capacity either.
    local.wait_for("the disk", |status| status.has_capacity).await.map_err(timeout_as_full)?;
    let attempt = || local.step(SalvageStep::Stage { ticket, batches: batches.clone() });
    retry_while_full(STAGING_WAIT, attempt).await
}

/// Repeats `attempt` for as long as the disk is full, because giving up would leave the queue stopped.
pub(super) async fn outlast_full_disk<T, F>(
    queue: QueueId,
    mut attempt: impl FnMut() -> F,
) -> Result<T, ErrorBody>
where
    F: Future<Output = Result<T, ErrorBody>>,
{
    loop {
        match attempt().await {
            Err(error) if error.code == ErrorCode::DiskFull => {
                tracing::warn!(queue.id = %queue, "a salvage waits for disk space; free some");
            }
            result => return result,
        }
        sleep(RESTART_PAUSE).await;
    }
}

fn timeout_as_full(error: ErrorBody) -> ErrorBody {
    if error.code == ErrorCode::TimedOut {
        ErrorBody::not_done(ErrorCode::DiskFull, error.message)
    } else {
        error
    }
}

async fn retry_while_full<T, F>(wait: Duration, attempt: impl Fn() -> F) -> Result<(), ErrorBody>
where
    F: Future<Output = Result<T, ErrorBody>>,
{
    let deadline = Instant::now() + wait;
    while let Err(error) = attempt().await {
        if error.code != ErrorCode::DiskFull || Instant::now() >= deadline {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn salvage_outlasts_any_lack_of_space_and_no_other_error() {
        for (code, lasts, succeeds) in [
            (ErrorCode::DiskFull, STAGING_WAIT / 2, true),
            (ErrorCode::DiskFull, STAGING_WAIT * 10, true),
            (ErrorCode::Changed, POLL_INTERVAL, false),
        ] {
            let until = Instant::now() + lasts;
            let refusal = || Err(ErrorBody::not_done(code, "refused"));
            let attempt = || ready(if Instant::now() < until { refusal() } else { Ok(()) });
            let staging = || retry_while_full(STAGING_WAIT, attempt);
            let result = outlast_full_disk(QueueId(uuid::Uuid::nil()), staging).await;
            assert_eq!(result.is_ok(), succeeds, "{code:?} for {lasts:?}");
        }
    }
}
