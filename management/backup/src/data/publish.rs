//! Restores messages by publishing them, which needs neither an administrator nor a recent broker,
//! but loses their state.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::{Client, Producer};

use super::contents::Contents;
use super::format::BackupMessage;
use super::preflight::Target;
use super::progress::Progress;
use super::read::Part;
use super::republish::{Route, without_state};
use crate::{Failure, RestoreOptions};

/// Progress is saved after this many messages.
const CHECKPOINT_MESSAGES: u64 = 50_000;
/// Progress is also saved after this many bytes.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum number of unconfirmed messages.
const WINDOW_MESSAGES: usize = 10_000;

/// Effectively disables the per-message deadline. If one message timed out and later ones were
/// stored, the restore could not resume in order. `--timeout` limits how long the restore may stall
/// instead.
const NO_DEADLINE: Duration = Duration::from_hours(365 * 24);

/// Publishes the messages that are not yet confirmed.
pub async fn publish(
    options: RestoreOptions<'_>,
    client: &Client,
    found: &Contents,
    targets: &BTreeMap<String, Target>,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut meter = options.console.meter("published", Some(found.messages()));
    let mut reader = found.reader()?;
    let mut queue: Option<QueuePublisher> = None;
    let changed = |why: String| {
        Failure::NotDone(format!(
            "{}: the file changed during the restore: {why}",
            found.file.display()
        ))
    };
    while let Some(part) = tokio::task::block_in_place(|| reader.next()).map_err(changed)? {
        let (messages, queue) = match (part, &mut queue) {
            (Part::Queue(begin), queue) => {
                let Some(Target { route, .. }) = targets.get(&begin.name) else { continue };
                let known = &progress.queues[&begin.name];
                let (producer, confirmed) = (progress.producer(known), known.confirmed);
                *queue = Some(
                    QueuePublisher::start(
                        options.timeout,
                        client,
                        begin.name,
                        *route,
                        producer,
                        confirmed,
                    )
                    .await?,
                );
                meter.add(confirmed);
                continue;
            }
            (Part::QueueEnd(_), queue) => {
                let Some(mut queue) = queue.take() else { continue };
                queue.checkpoint(progress).await?;
                queue.producer.close().await?;
                continue;
            }
            (Part::Messages(messages), Some(queue)) => (messages, queue),
            (Part::Saved(page), Some(queue)) => (without_state(&page, &queue.name), queue),
            (Part::Messages(_) | Part::Saved(_), None) | (Part::Keys(_), _) => continue,
        };
        for message in messages {
            meter.add(u64::from(queue.send(message).await?));
            if queue.needs_checkpoint() {
                queue.checkpoint(progress).await?;
            }
        }
    }
    Ok(())
}

/// Publishes the messages of one queue and saves its progress.
struct QueuePublisher {
    name: String,
    route: Route,
    producer: Producer,
    timeout: Duration,
    /// Messages confirmed by an earlier run, which are not resent.
    skipped: u64,
    /// Messages read from the backup, including skipped ones.
    read: u64,
    pending_messages: u64,
    pending_bytes: u64,
}

impl QueuePublisher {
    async fn start(
        timeout: Duration,
        client: &Client,
        name: String,
        route: Route,
        producer: String,
        confirmed: u64,
    ) -> Result<QueuePublisher, Failure> {
        // A message's sequence number is its position in the backup, so every retry uses the same
        // number.
        let producer = route
            .producer(client, &name)
            .named(producer, confirmed + 1)
            .allow_added_headers()
            .window(WINDOW_MESSAGES)
            .deadline(NO_DEADLINE)
            .start()
            .await?;
        let (read, pending_messages, pending_bytes) = (0, 0, 0);
        Ok(QueuePublisher {
            name,
            route,
            producer,
            timeout,
            skipped: confirmed,
            read,
            pending_messages,
            pending_bytes,
        })
    }

    /// Sends a message, or returns `false` if an earlier run confirmed it. Waits while the window
    /// is full.
    async fn send(&mut self, kept: BackupMessage) -> Result<bool, Failure> {
        self.read += 1;
        if self.read <= self.skipped {
            return Ok(false);
        }
        self.pending_messages += 1;
        self.pending_bytes += kept.size();
        let message = self.route.message(&kept).map_err(|error| {
            Failure::NotDone(format!("queue {}, offset {}: {error}", self.name, kept.offset))
        })?;
        let sent = tokio::time::timeout(self.timeout, self.producer.send(message)).await;
        // Drop the receipt: `checkpoint` waits for all confirms at once.
        drop(sent.map_err(|_| self.stalled_error())??);
        Ok(true)
    }

    fn needs_checkpoint(&self) -> bool {
        self.pending_messages >= CHECKPOINT_MESSAGES || self.pending_bytes >= CHECKPOINT_BYTES
    }

    /// Waits for all outstanding confirms, then saves the progress.
    async fn checkpoint(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let flushed = tokio::time::timeout(self.timeout, self.producer.flush()).await;
        flushed.map_err(|_| self.stalled_error())??;
        (self.pending_messages, self.pending_bytes) = (0, 0);
        if let Some(queue) = progress.queues.get_mut(&self.name) {
            queue.confirmed = queue.confirmed.max(self.read);
        }
        tokio::task::block_in_place(|| progress.save())
    }

    fn stalled_error(&self) -> Failure {
        Failure::Unknown(format!(
            "queue {} has confirmed nothing for {:?} (see `bellwether queue explain {}`); run \
             the same command again to resume",
            self.name, self.timeout, self.name
        ))
    }
}
