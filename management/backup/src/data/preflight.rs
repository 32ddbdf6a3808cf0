//! The checks before a data restore, so that a refused restore stores nothing and a dry run refuses
//! the same.

use std::collections::BTreeMap;

use bellwether_client::admin::{Backlog, DryRun, DryRunAnswer};
use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, Described, ErrorCode, QueryError, QueueSummary};
use bellwether_management::operations::text::counted;
use bellwether_protocol::client::QueueOutline;
use bellwether_protocol::saved::PAGE_BYTES;
use bellwether_shard::names::QueueKind;

use super::contents::{Contents, SavedQueue, Volume};
use super::now_ms;
use super::progress::{Progress, QueueProgress};
use super::republish::Route;
use super::still_kept::{StillKept, count_kept};
use crate::Failure;

/// A queue that accepts its part of the backup.
pub struct Target {
    pub queue: QueueSummary,
    /// For a restore that publishes.
    pub route: Route,
    /// For a restore that imports.
    pub page_bytes: usize,
}

/// Describes the target queues. All must already exist, for example from a definitions restore.
pub async fn describe(
    client: &Client,
    found: &Contents,
) -> Result<BTreeMap<String, Described>, Failure> {
    let mut there = BTreeMap::new();
    let mut missing = Vec::new();
    for name in found.queues.keys() {
        match client.describe(name).await {
            Ok(described) => {
                there.insert(name.clone(), described);
            }
            Err(QueryError::NoSuchQueue { .. }) => missing.push(name.as_str()),
            Err(error) => return Err(Failure::NotDone(format!("queue {name}: {error}"))),
        }
    }
    if missing.is_empty() {
        return Ok(there);
    }
    Err(Failure::NotDone(format!(
        "nothing was published because these queues do not exist: {}. Declare them, restore a \
         definitions backup first, or select other queues with --queue",
        missing.join(", ")
    )))
}

/// Refuses queues that hold other messages, before their definitions are restored. The remaining
/// checks need those definitions.
pub async fn check_existing_queues(client: &Client, found: &Contents) -> Result<(), Failure> {
    let cluster = client.cluster_id().await?.to_string();
    let host = client.virtual_host().as_str();
    let (progress, _) =
        Progress::load_or_new(&found.file, found.begin.backup, &cluster, host, now_ms())?;
    for queue in client.queues().await? {
        let name = queue.name.as_str();
        let has_begun = progress.queues.contains_key(name);
        let Some(saved) = found.queues.get(name).filter(|_| !has_begun) else { continue };
        let there = match client.describe(name).await {
            // The restore declares the queue, or grants itself the permission and checks it then.
            Err(
                QueryError::NoSuchQueue { .. }
                | QueryError::Refused { code: ErrorCode::AccessRefused, .. },
            ) => continue,
            there => there.map_err(|error| Failure::NotDone(format!("queue {name}: {error}")))?,
        };
        let kept = count_kept(client, saved, &there).await?;
        if let Some((what, remedy)) = obstacle(saved, &there, kept) {
            return Err(Failure::NotDone(format!(
                "nothing was restored: queue {name} in virtual host {host} holds {what}. {remedy}"
            )));
        }
    }
    Ok(())
}

/// Checks one queue after another, and adds each to the progress.
pub struct Preflight<'a> {
    pub client: &'a Client,
    pub progress: &'a mut Progress,
    pub append: bool,

    /// Collects the ways in which restored queues will differ from the originals.
    pub warnings: &'a mut Vec<String>,
}

impl Preflight<'_> {
    pub async fn check(
        &mut self,
        found: &Contents,
        there: BTreeMap<String, Described>,
    ) -> Result<BTreeMap<String, Target>, Failure> {
        self.progress.check_writable()?;
        let mut targets = BTreeMap::new();
        let mut keeping = BTreeMap::new();
        for (name, there) in there {
            let saved = &found.queues[&name];
            let outline = match self.progress.imports {
                true => Some(QueueBackup::new(self.client, &there.queue).outline().await?),
                false => None,
            };
            let kept = count_kept(self.client, saved, &there).await?;
            let is_new = self.begin(saved, &there, kept, outline.as_ref())?;
            if is_new && kept > 0 && self.progress.imports {
                keeping.insert(name.clone(), there.clone());
            }
            let route = self.route(saved, &there).await?;
            self.dry_run(saved, &there, Volume::default()).await?;
            // A restore that has begun had its space checked then. A stream is never full.
            if is_new && !is_stream(&there) {
                self.check_length(saved, &there, outline.as_ref()).await?;
            }
            let page_bytes = outline.map_or(PAGE_BYTES, |it| it.page_bytes_max as usize);
            targets.insert(name, Target { queue: there.queue, route, page_bytes });
        }
        for (name, still_kept) in StillKept::find(self.client, found, &keeping).await? {
            self.leave_out(&name, still_kept);
        }
        Ok(targets)
    }

    fn leave_out(&mut self, name: &str, still_kept: StillKept) {
        let Some(begun) = self.progress.queues.get_mut(name) else { return };
        if !still_kept.is_empty() {
            self.warnings.push(format!(
                "queue {name} still keeps {} of the backup, which the restore does not store again",
                counted(still_kept.count(), "message", "messages")
            ));
        }
        begun.still_kept = still_kept;
    }

    /// Notes where the restore of a queue begins. Returns `false` if an earlier run did.
    fn begin(
        &mut self,
        saved: &SavedQueue,
        there: &Described,
        kept: u64,
        outline: Option<&QueueOutline>,
    ) -> Result<bool, Failure> {
        let Described { queue, counts } = there;
        let name = queue.name.to_string();
        let id = queue.id.to_string();
        match self.progress.queues.get(&name) {
            Some(begun) if begun.id == id => return Ok(false),
            Some(_) => {
                let file = self.progress.path().display();
                let why = format!(
                    " was deleted and redeclared after this restore started. To start over, purge \
                     the messages restored so far and delete {file}"
                );
                return Err(refused(there, &why));
            }
            None if self.append => {}
            None => check_empty(saved, there, kept)?,
        }
        // A stream's offsets count only its messages.
        let from = if is_stream(there) { counts.enqueued } else { counts.high_watermark.0 };
        let first = saved.outline.as_ref().and_then(|it| it.first);
        let begun = QueueProgress {
            id,
            from: outline.map_or(from, |it| it.end.0),
            enqueued_before: counts.enqueued,
            gone_before: counts.gone(),
            confirmed: 0,
            finished: false,
            still_kept: StillKept::default(),
            keeps_offsets: match outline {
                Some(outline) => self.keeps_offsets(first, there, outline)?,
                None => false,
            },
        };
        self.progress.queues.insert(name, begun);
        Ok(true)
    }

    /// Whether the target is a stream that can begin at the saved offset `first`.
    fn keeps_offsets(
        &mut self,
        first: Option<u64>,
        there: &Described,
        outline: &QueueOutline,
    ) -> Result<bool, Failure> {
        let why = match first {
            None if !is_stream(there) => return Ok(false),
            None => " is a stream, but was saved as a queue. Delete it and restore its definition",
            Some(_) if !is_stream(there) => {
                " was saved as a stream. Delete it and restore its definition"
            }
            Some(first) if outline.first == outline.end && outline.end.0 <= first => {
                match there.counts.consumers {
                    0 => return Ok(true),
                    _ => " has readers. Stop them, so that its offsets and cursors can be restored",
                }
            }
            Some(_) if self.append => {
                let name = &there.queue.name;
                self.warnings.push(format!(
                    "stream {name} is in use, so its saved offsets, times and cursors are not kept"
                ));
                return Ok(false);
            }
            Some(_) => {
                " has used the saved offsets already. Delete the stream and declare it again, or \
                 pass --append to give the messages new offsets"
            }
        };
        Err(refused(there, why))
    }

    async fn route(&self, saved: &SavedQueue, there: &Described) -> Result<Route, Failure> {
        let QueueSummary { name, in_sync, min_isr, .. } = &there.queue;
        if let Some(why) = &saved.invalid {
            return Err(refused(there, &format!(": {why}")));
        }
        let in_sync = in_sync.len();
        if saved.end.messages > 0 && in_sync < usize::from(*min_isr) {
            let why = format!(
                ": it cannot confirm messages with {in_sync} in-sync replicas and min_isr {min_isr}"
            );
            return Err(refused(there, &why));
        }
        if saved.end.messages == 0 || self.progress.imports {
            return Ok(Route::Publish);
        }
        let route = Route::of(self.client, name, saved.has_ttls).await?;
        if route == Route::Import {
            let started = route.producer(self.client, name.as_str()).start().await;
            let importer = started.map_err(|error| {
                let why =
                    format!(": its messages must be imported with their routing keys: {error}");
                refused(there, &why)
            })?;
            importer.close().await?;
        }
        Ok(route)
    }

    /// A queue can be over its limit, for example by the messages that consumers hold. An import
    /// into an empty queue with the same limit restores that state.
    async fn check_length(
        &mut self,
        saved: &SavedQueue,
        there: &Described,
        outline: Option<&QueueOutline>,
    ) -> Result<(), Failure> {
        let Some((was, is)) = saved.outline.as_ref().zip(outline) else {
            return self.dry_run(saved, there, saved.ready.plus(saved.leaving)).await;
        };
        if !was.fits_into(is) || there.counts.ready > 0 {
            return self.dry_run(saved, there, saved.ready).await;
        }
        if let DryRunAnswer::Refused(_) = self.ask(saved, there, saved.ready).await? {
            let name = &there.queue.name;
            self.warnings.push(format!(
                "queue {name} was saved with more messages than its length limit; unless it \
                 rejects publishes, it drops or dead-letters the oldest"
            ));
        }
        Ok(())
    }

    /// Fails if the broker would refuse the messages.
    async fn dry_run(
        &self,
        saved: &SavedQueue,
        there: &Described,
        volume: Volume,
    ) -> Result<(), Failure> {
        match self.ask(saved, there, volume).await? {
            DryRunAnswer::Accepted(_) => Ok(()),
            DryRunAnswer::Refused(why) => Err(refused(there, &format!(": {why}"))),
            _ => Err(refused(there, ": the broker cannot check whether it takes the messages")),
        }
    }

    async fn ask(
        &self,
        saved: &SavedQueue,
        there: &Described,
        volume: Volume,
    ) -> Result<DryRunAnswer, QueryError> {
        if saved.end.messages == 0 {
            return Ok(DryRunAnswer::Accepted(Vec::new()));
        }
        let Volume { messages, bytes, body_bytes } = volume;
        let backlog = Backlog {
            queue: there.queue.name.clone(),
            messages,
            bytes,
            body_bytes,
            size_limit_needed: saved.size_limit_needed,
        };
        self.client.dry_run(DryRun::Publish(backlog)).await
    }
}

fn check_empty(saved: &SavedQueue, there: &Described, kept: u64) -> Result<(), Failure> {
    let Some((what, remedy)) = obstacle(saved, there, kept) else { return Ok(()) };
    let why = format!(
        " holds {what}. {remedy}, select other queues with --queue, or pass --append to add the \
         backup's messages after them"
    );
    Err(refused(there, &why))
}

/// What the queue holds if that keeps a restore out, and the remedy. Its `kept` messages never do.
fn obstacle(saved: &SavedQueue, there: &Described, kept: u64) -> Option<(String, &'static str)> {
    let held = there.counts.ready + there.counts.delivered;
    let dead = there.counts.dead_letters_waiting.saturating_sub(kept);
    let what = match held {
        0 if dead == 0 || saved.leaving.messages == 0 => return None,
        0 => counted(dead, "dead letter", "dead letters"),
        _ => counted(held, "message", "messages"),
    };
    let remedy = if held == 0 || is_stream(there) { "Delete and redeclare it" } else { "Purge it" };
    Some((what, remedy))
}

fn is_stream(there: &Described) -> bool {
    QueueKind::of(there.queue.id).is_stream()
}

/// `rest` directly follows the queue's name.
fn refused(there: &Described, rest: &str) -> Failure {
    Failure::NotDone(format!("nothing was published: queue {}{rest}", there.queue.name))
}
