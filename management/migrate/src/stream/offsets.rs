//! The offsets of copies. They keep the source's offsets where they can, because AMQP readers save
//! their own positions. Placeholders fill the source's gaps. Another message in the target shifts
//! later copies.

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError, QueueName};
use bellwether_protocol::client::RESTORE_HOLDER;
use bellwether_protocol::ids::Offset;

use super::Lineage;
use super::position::{Copies, MORE_ROOM};
use crate::target::Problem;

/// Makes `first` the next offset of an unused stream. Returns `false` if the stream has cursors or
/// the broker refuses, as it does once the stream has readers or messages.
pub(crate) async fn begin_at(
    client: &Client,
    stream: &QueueName,
    first: u64,
) -> Result<bool, QueryError> {
    if !client.describe_stream(stream).await?.cursors.is_empty() {
        return Ok(false);
    }
    let mut backup = QueueBackup::new(client, &client.describe(stream).await?.queue);
    let outcome = match backup.pause(RESTORE_HOLDER).await {
        Ok(_) => {
            let prepared = backup.prepare_stream(Offset(first), Vec::new()).await;
            backup.resume(RESTORE_HOLDER).await?;
            prepared
        }
        Err(error) => Err(error),
    };
    match outcome {
        Ok(()) => Ok(true),
        Err(error @ (QueryError::Unavailable { .. } | QueryError::Unknown { .. })) => Err(error),
        // `warnings` reports the shifted offsets.
        Err(_) => Ok(false),
    }
}

/// Says if retention has removed the start of a target stream, and if copies have new offsets.
pub(crate) async fn warnings(
    client: &Client,
    stream: &QueueName,
    lineage: Lineage,
) -> Result<Vec<String>, Problem> {
    let report = client.describe_stream(stream).await?;
    let copies = Copies { client, stream, lineage, report: &report };
    let mut warnings = Vec::new();
    let first = copies.mark_at(report.first).await?;
    let removed = first.map_or(report.first, |first| first.number);
    if removed > 0 {
        warnings.push(format!(
            "stream {stream}: its retention has removed the oldest {removed} messages, which the \
             source may still have. {MORE_ROOM}"
        ));
    }
    let Some(last) = copies.last_from(report.first).await? else { return Ok(warnings) };
    let are_kept = first.is_some_and(|first| {
        let has_only_copies = last.number + first.offset == last.offset + first.number;
        has_only_copies && [first, last].iter().all(|copy| copy.offset == copy.source_offset)
    });
    if !are_kept {
        let ends = first.filter(|first| *first != last).into_iter().chain([last]);
        let pairs: Vec<String> =
            ends.map(|copy| format!("{} is now {}", copy.source_offset, copy.offset)).collect();
        warnings.push(format!(
            "stream {stream}: copies have other offsets than at the source ({}). A reader that \
             saves its own offset would skip or repeat messages; translate that with --saved-offset",
            pairs.join(", and ")
        ));
    }
    Ok(warnings)
}
