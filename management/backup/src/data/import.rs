//! Restores messages with their state, page by page. Each queue counts the messages that it has
//! from this restore, so a failover or a repeated command continues exactly there (guarantee G7).

use std::collections::BTreeMap;

use bellwether_client::admin::Offset;
use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError};
use bellwether_protocol::client::SavedCursor;
use bellwether_protocol::saved::SavedPage;
use bytes::Bytes;

use super::contents::Contents;
use super::format::QueueBegin;
use super::live_publishers::LivePublishers;
use super::preflight::Target;
use super::progress::Progress;
use super::read::Part;
use super::still_kept::StillKept;
use crate::{Console, Failure};

/// Imports what the paused `targets` lack.
pub async fn import(
    client: &Client,
    found: &Contents,
    targets: &BTreeMap<String, Target>,
    progress: &Progress,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut meter = console.meter("restored", Some(found.messages()));
    let mut reader = found.reader()?;
    let mut importer = None;
    while let Some(part) =
        tokio::task::block_in_place(|| reader.next()).map_err(Failure::NotDone)?
    {
        match (part, &mut importer) {
            (Part::Queue(begin), _) => {
                importer = match targets.get(&begin.name) {
                    Some(target) => Some(Importer::start(client, target, &begin, progress).await?),
                    None => None,
                };
            }
            (Part::Saved(page), Some(importer)) => {
                meter.add(page.count());
                importer.send(page).await?;
            }
            (Part::Keys(page), Some(importer)) => {
                let sent = importer.send_keys(page).await;
                sent.map_err(|error| failed(&importer.queue, &error))?;
            }
            (Part::Saved(_) | Part::Keys(_) | Part::Messages(_) | Part::QueueEnd(_), _) => {}
        }
    }
    Ok(())
}

struct Importer {
    queue: QueueBackup,
    restore: u64,
    keeps_offsets: bool,
    page_bytes: usize,
    /// The messages that the queue has.
    stored: u64,
    /// The messages of the pages so far, without those in `still_kept`.
    read: u64,
    /// The same, with them.
    position: u64,
    still_kept: StillKept,
    /// Read before the first page of keys.
    live_publishers: Option<LivePublishers>,
}

impl Importer {
    async fn start(
        client: &Client,
        target: &Target,
        begin: &QueueBegin,
        progress: &Progress,
    ) -> Result<Importer, Failure> {
        let mut queue = QueueBackup::new(client, &target.queue);
        let restore = progress.import_id();
        let keeps_offsets = progress.queues[&begin.name].keeps_offsets;
        let stored = queue.imported(restore).await.map_err(|error| failed(&queue, &error))?;
        if let Some(outline) = begin.outline.as_ref().filter(|_| keeps_offsets) {
            let first = Offset(outline.first.unwrap_or(0));
            let cursors = outline.saved_cursors()?;
            if stored == 0 {
                let prepared = queue.prepare_stream(first, cursors).await;
                prepared.map_err(|error| failed(&queue, &error))?;
            } else {
                raise_cursors(&mut queue, first.plus(stored), cursors).await?;
            }
        }
        Ok(Importer {
            queue,
            restore,
            keeps_offsets,
            page_bytes: target.page_bytes,
            stored,
            read: 0,
            position: 0,
            still_kept: progress.queues[&begin.name].still_kept.clone(),
            live_publishers: None,
        })
    }

    async fn send_keys(&mut self, page: Bytes) -> Result<(), QueryError> {
        let live = match &mut self.live_publishers {
            Some(live) => live,
            unread => unread.insert(LivePublishers::of(&mut self.queue).await?),
        };
        self.queue.import_keys(live.leave_out(page)).await
    }

    async fn send(&mut self, page: SavedPage) -> Result<(), Failure> {
        let position = self.position;
        self.position += page.count();
        let mut page = self.still_kept.leave_out(page, position);
        self.read += page.count();
        while self.stored < self.read {
            page.skip(page.count() - (self.read - self.stored));
            let front = page.front(self.page_bytes);
            let stored =
                self.queue.import(self.restore, self.stored, self.keeps_offsets, front).await;
            let stored = stored.map_err(|error| failed(&self.queue, &error))?;
            if stored <= self.stored {
                let name = self.queue.name();
                return Err(Failure::NotDone(format!(
                    "queue {name} has lost restored messages; see `bellwether queue explain`"
                )));
            }
            self.stored = stored;
        }
        Ok(())
    }
}

/// A stream lowers its cursors to its end when a restore is not resumed in time. This sets them
/// again, unless other messages have followed the restored ones, which end at `restored_end`.
async fn raise_cursors(
    stream: &mut QueueBackup,
    restored_end: Offset,
    saved: Vec<SavedCursor>,
) -> Result<(), Failure> {
    let outline = stream.outline().await.map_err(|error| failed(stream, &error))?;
    if outline.end != restored_end {
        return Ok(());
    }
    let current: BTreeMap<_, _> = outline.cursors.iter().map(|it| (&it.name, it.offset)).collect();
    for SavedCursor { name, offset, .. } in saved {
        if offset > restored_end && current.get(&name) == Some(&restored_end) {
            stream.restore_cursor(name, offset).await.map_err(|error| failed(stream, &error))?;
        }
    }
    Ok(())
}

fn failed(queue: &QueueBackup, error: &QueryError) -> Failure {
    let text = format!("queue {}: {error}", queue.name());
    if matches!(error, QueryError::Unknown { .. }) {
        Failure::Unknown(text)
    } else {
        Failure::NotDone(text)
    }
}
