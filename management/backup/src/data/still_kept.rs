//! Kept messages in a restore. A purge leaves them in their queue, so they must neither refuse the
//! restore nor be stored a second time.

use std::collections::BTreeMap;

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, Described, ErrorCode, QueryError};
use bellwether_management::operations::kept;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::saved::{SavedPage, SavedRun};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::contents::{Contents, SavedQueue};
use super::read::Part;
use crate::Failure;

/// The saved messages that their queue still has, as ascending ranges of their positions in the
/// queue's part of the backup. A resumed restore must leave out the same ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StillKept(Vec<(u64, u64)>);

impl StillKept {
    /// Compares the backup's unrouted dead letters with those of the same `queues`, by offset and
    /// body.
    pub async fn find(
        client: &Client,
        found: &Contents,
        queues: &BTreeMap<String, Described>,
    ) -> Result<BTreeMap<String, StillKept>, Failure> {
        let mut all: BTreeMap<String, StillKept> = BTreeMap::new();
        if queues.is_empty() {
            return Ok(all);
        }
        let mut reader = found.reader()?;
        let mut current = None;
        let mut position = 0;
        while let Some(part) =
            tokio::task::block_in_place(|| reader.next()).map_err(Failure::NotDone)?
        {
            match (part, &mut current) {
                (Part::Queue(begin), _) => {
                    let same =
                        queues.get(&begin.name).filter(|it| it.queue.id.to_string() == begin.id);
                    current = same.map(|it| (begin.name, QueueBackup::new(client, &it.queue)));
                    position = 0;
                }
                (Part::Saved(page), Some((name, queue))) => {
                    let there = unrouted_bodies(queue, &page).await?;
                    all.entry(name.clone()).or_default().add(&page, position, &there);
                    position += page.count();
                }
                (Part::Saved(_) | Part::Keys(_) | Part::Messages(_) | Part::QueueEnd(_), _) => {}
            }
        }
        Ok(all)
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|(first, end)| end - first).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `page`, which begins at `position`, without these messages.
    pub fn leave_out(&self, page: SavedPage, mut position: u64) -> SavedPage {
        if self.is_empty() {
            return page;
        }
        let mut rest = Vec::new();
        for run in page.0 {
            let is_kept: Vec<_> =
                (position..position + run.count()).map(|at| self.has(at)).collect();
            position += run.count();
            let mut index = 0;
            for same in is_kept.chunk_by(|one, next| one == next) {
                let count = same.len() as u32;
                if !same[0] {
                    let messages = run.messages.slice(index, count);
                    rest.push(SavedRun {
                        first: run.first.plus(index.into()),
                        messages,
                        ..run.clone()
                    });
                }
                index += count;
            }
        }
        SavedPage(rest)
    }

    fn has(&self, position: u64) -> bool {
        let index = self.0.partition_point(|(_, end)| *end <= position);
        self.0.get(index).is_some_and(|(first, _)| *first <= position)
    }

    fn add(&mut self, page: &SavedPage, mut position: u64, there: &BTreeMap<Offset, Bytes>) {
        for run in &page.0 {
            for (index, message) in (0..).zip(run.messages.iter()) {
                if is_unrouted(run) && there.get(&run.first.plus(index)) == Some(&message.body) {
                    match self.0.last_mut() {
                        Some((_, end)) if *end == position => *end += 1,
                        _ => self.0.push((position, position + 1)),
                    }
                }
                position += 1;
            }
        }
    }
}

/// The queue's kept messages, if they matter for restoring `saved`.
pub async fn count_kept(
    client: &Client,
    saved: &SavedQueue,
    there: &Described,
) -> Result<u64, Failure> {
    if saved.leaving.messages == 0 || there.counts.dead_letters_waiting == 0 {
        return Ok(0);
    }
    match kept::count(client, &there.queue.name).await {
        // They then count as pending dead letters, which `--append` passes.
        Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => Ok(0),
        count => Ok(count?),
    }
}

/// The unrouted dead letters that `queue` has among the offsets of those in `page`.
async fn unrouted_bodies(
    queue: &mut QueueBackup,
    page: &SavedPage,
) -> Result<BTreeMap<Offset, Bytes>, QueryError> {
    let mut bodies = BTreeMap::new();
    let saved = || page.0.iter().filter(|run| is_unrouted(run));
    let first = saved().map(|run| run.first).min();
    let end = saved().map(|run| run.first.plus(run.count())).max();
    let Some((mut first, end)) = first.zip(end) else { return Ok(bodies) };
    while first < end {
        let there = queue.export(false, OffsetRange::new(first, end)).await?;
        let Some(last) = there.0.last() else { break };
        first = last.first.plus(last.count());
        for run in there.0.iter().filter(|run| is_unrouted(run)) {
            let messages = (0..).zip(run.messages.iter());
            bodies.extend(messages.map(|(index, message)| (run.first.plus(index), message.body)));
        }
    }
    Ok(bodies)
}

fn is_unrouted(run: &SavedRun) -> bool {
    run.state.departure.as_ref().is_some_and(|departure| departure.targets.is_empty())
}
