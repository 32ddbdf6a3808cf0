//! Saves a paused queue with its state: first the messages in transfer, then all others up to the
//! end that the queue had when its turn began.

use bellwether_client::admin::Offset;
use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueueSummary};
use bellwether_protocol::ids::{OffsetRange, POSITION_MAX};
use bellwether_shard::names::QueueKind;

use super::format::QueueBegin;
use super::link_cursors::LinkCursors;
use super::outline::Outline;
use super::write::{BackupWriter, Turn};
use crate::{Failure, Meter};

pub async fn save(
    client: &Client,
    summary: &QueueSummary,
    link_cursors: &LinkCursors,
    part: &mut BackupWriter,
    meter: &mut dyn Meter,
) -> Result<Turn, Failure> {
    let QueueSummary { name, id, .. } = summary;
    let mut queue = QueueBackup::new(client, summary);
    // A key that is newer than the last saved message would drop the resend of a lost one.
    let keys = match queue.export_keys().await {
        Ok(pages) => pages,
        Err(error) => return part.leave_out(name, &error),
    };
    let mut outline = match queue.outline().await {
        Ok(outline) => outline,
        Err(error) => return part.leave_out(name, &error),
    };
    link_cursors.rewind(*id, &mut outline);
    let end = outline.end;
    let outline = Some(Outline::of(outline, QueueKind::of(*id).is_stream()));
    part.queue(QueueBegin { name: name.to_string(), id: id.to_string(), until: end.0, outline })?;
    for (in_transfer, end) in [(true, Offset(POSITION_MAX)), (false, end)] {
        let mut answer = queue.export(in_transfer, OffsetRange::new(Offset(0), end)).await;
        loop {
            let page = match answer {
                Ok(page) => page,
                Err(error) => return part.leave_out(name, &error),
            };
            let Some(last) = page.0.last() else { break };
            meter.add(page.count());
            let rest = OffsetRange { first: last.first.plus(last.count()), end };
            // Fetch the next page while writing this one.
            let write = async { tokio::task::block_in_place(|| part.page(&page)) };
            let (next, written) = tokio::join!(queue.export(in_transfer, rest), write);
            written?;
            answer = next;
        }
    }
    for page in keys {
        tokio::task::block_in_place(|| part.keys(page))?;
    }
    part.end_queue().map(Turn::Saved)
}
