//! Saves a paused queue with its state: first the messages in transfer, then all others up to the
//! end that the queue had when its turn began.

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, Offset, QueryError, QueueSummary};
use bellwether_protocol::ids::{OffsetRange, POSITION_MAX};
use bellwether_shard::names::QueueKind;

use super::format::QueueBegin;
use super::outline::Outline;
use super::write::{BackupWriter, Turn};
use crate::outcome::Failure;
use crate::progress::Meter;

pub async fn save(
    client: &Client,
    summary: &QueueSummary,
    part: &mut BackupWriter,
    meter: &mut Meter,
) -> Result<Turn, Failure> {
    let QueueSummary { name, id, .. } = summary;
    let failed = |error: QueryError| Failure::NotDone(format!("queue {name}: {error}"));
    let mut queue = QueueBackup::new(client, summary);
    let outline = match queue.outline().await {
        Err(QueryError::NoSuchQueue { .. }) => return Ok(Turn::Deleted),
        Err(QueryError::QueueStopped { .. }) => return Ok(Turn::Stopped),
        outline => outline.map_err(failed)?,
    };
    let end = outline.end;
    let outline = Some(Outline::of(outline, QueueKind::of(*id).is_stream()));
    part.queue(QueueBegin { name: name.to_string(), id: id.to_string(), until: end.0, outline })?;
    for (in_transfer, end) in [(true, Offset(POSITION_MAX)), (false, end)] {
        let mut page =
            queue.export(in_transfer, OffsetRange::new(Offset(0), end)).await.map_err(failed)?;
        while let Some(last) = page.0.last() {
            meter.add(page.count());
            let rest = OffsetRange { first: last.first.plus(last.count()), end };
            // Fetch the next page while writing this one.
            let write = async { tokio::task::block_in_place(|| part.page(&page)) };
            let (next, written) = tokio::join!(queue.export(in_transfer, rest), write);
            written?;
            page = next.map_err(failed)?;
        }
    }
    part.end_queue().map(Turn::Saved)
}
