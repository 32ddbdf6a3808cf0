//! Saves a paused queue with its state: first the messages in transfer, then all others up to the
//! end of the cut.

use bellwether_client::admin::Offset;
use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError, QueueSummary};
use bellwether_protocol::client::QueueOutline;
use bellwether_protocol::ids::{OffsetRange, POSITION_MAX};
use bellwether_protocol::saved::SavedPage;
use bellwether_shard::names::QueueKind;
use bytes::Bytes;

use super::cut::QueueCut;
use super::format::QueueBegin;
use super::link_cursors::LinkCursors;
use super::outline::Outline;
use super::write::{BackupWriter, Turn};
use crate::{Failure, Meter};

pub async fn save(
    client: &Client,
    summary: &QueueSummary,
    cut: QueueCut,
    link_cursors: &LinkCursors,
    part: &mut BackupWriter,
    meter: &mut dyn Meter,
) -> Result<Turn, Failure> {
    let QueueSummary { name, id, .. } = summary;
    let mut queue = QueueBackup::new(client, summary);
    let holder = cut.holder;
    let (keys, mut outline) = match keys_and_outline(&mut queue, cut).await {
        Ok(found) => found,
        Err(error) => return part.leave_out(name, &error),
    };
    link_cursors.rewind(*id, &mut outline);
    let end = outline.end;
    let outline = Some(Outline::of(outline, QueueKind::of(*id).is_stream()));
    part.queue(QueueBegin { name: name.to_string(), id: id.to_string(), until: end.0, outline })?;
    for (in_transfer, end) in [(true, Offset(POSITION_MAX)), (false, end)] {
        let all = OffsetRange::new(Offset(0), end);
        let mut answer = read_page(&mut queue, in_transfer, holder, all).await;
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
            let (next, written) =
                tokio::join!(read_page(&mut queue, in_transfer, holder, rest), write);
            written?;
            answer = next;
        }
    }
    for page in keys {
        tokio::task::block_in_place(|| part.keys(page))?;
    }
    part.end_queue().map(Turn::Saved)
}

/// No key is newer than the outline's end. Such a key would drop the resend of a lost message.
async fn keys_and_outline(
    queue: &mut QueueBackup,
    cut: QueueCut,
) -> Result<(Vec<Bytes>, QueueOutline), QueryError> {
    let mut keys = cut.keys;
    if let Some(from) = cut.unread_keys {
        keys.extend(queue.export_keys_from(from).await?);
    }
    keys.extend(cut.publishing_ids);
    Ok((keys, cut.outline))
}

async fn read_page(
    queue: &mut QueueBackup,
    in_transfer: bool,
    cut_holder: u64,
    within: OffsetRange,
) -> Result<SavedPage, QueryError> {
    match in_transfer {
        true => queue.export(in_transfer, within).await,
        false => queue.export_cut(cut_holder, within).await,
    }
}
