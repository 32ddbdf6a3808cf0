//! Data restore: validates the entire backup file, republishes its messages in order, and then
//! verifies the queues against the file.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_broker::names::QueueKind;
use bellwether_client::{Client, Described, Producer, QueryError};
use serde_json::{Value, json};

use super::format::{BackupMessage, Begin, QueueEnd};
use super::now_ms;
use super::preflight::{self, Totals};
use super::progress::{Progress, QueueProgress};
use super::read::{Part, Reader};
use super::republish::Route;
use super::verify::{Verdict, verify};
use crate::commands::backup::{RestoreArgs, is_selected};
use crate::commands::table::{counted, print_json, print_line};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

/// Progress is saved after this many messages.
const CHECKPOINT_MESSAGES: u64 = 50_000;
/// Progress is also saved after this many bytes.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum number of unconfirmed messages.
const WINDOW_MESSAGES: usize = 10_000;

/// Effectively disables the per-message deadline. If one message timed out and later ones were
/// stored, the restore could not resume in order. `--timeout` limits how long the restore may stall
/// instead.
const NO_DEADLINE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Runs `restore --data`.
pub async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let found = tokio::task::block_in_place(|| inspect(args))?;
    tokio::select! {
        restored = run(args, found) => restored,
        () = signals.next() => {
            eprintln!("Run the same command again to resume.");
            Err(Failure::Interrupted)
        }
    }
}

/// The header of a validated backup, and the totals of its selected queues.
struct BackupContents {
    begin: Begin,
    queues: BTreeMap<String, QueueEnd>,
    totals: BTreeMap<String, Totals>,
}

/// Validates the whole file before anything is published.
fn inspect(args: &RestoreArgs) -> Result<BackupContents, Failure> {
    let in_file = |why: String| Failure::Usage(format!("{}: {why}", args.file.display()));
    let reader = Reader::open(&args.file).map_err(Failure::Usage)?;
    let begin = reader.begin().clone();
    let host = args.client.vhost.as_str();
    if begin.virtual_host != host {
        return Err(in_file(format!(
            "the backup is of virtual host {}, not {host}: pass --vhost {}",
            begin.virtual_host, begin.virtual_host
        )));
    }
    let (mut queues, mut name) = (BTreeMap::new(), String::new());
    let mut totals: BTreeMap<String, Totals> = BTreeMap::new();
    reader
        .check(|part| match part {
            Part::Queue(queue) => name.clone_from(&queue.name),
            Part::Messages(messages) => {
                let totals = totals.entry(name.clone()).or_default();
                messages.iter().for_each(|message| totals.add(message));
            }
            Part::QueueEnd(end) if is_selected(&args.queues, &name) => {
                queues.insert(name.clone(), end.clone());
            }
            Part::QueueEnd(_) => {}
        })
        .map_err(|why| in_file(format!("{why}. Nothing was published.")))?;
    if queues.is_empty() {
        return Err(in_file("the backup contains no matching queue".to_owned()));
    }
    Ok(BackupContents { begin, queues, totals })
}

async fn run(args: &RestoreArgs, found: BackupContents) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let cluster = client.cluster_id().await?.to_string();
    let (mut progress, resumed) = Progress::load_or_new(
        &args.file,
        found.begin.backup,
        &cluster,
        args.client.vhost.as_str(),
        now_ms(),
    )?;
    let there = describe_targets(&client, &found).await?;
    check_targets(args, &there, &progress)?;
    let routes = preflight::check(&client, &found.totals, &there, &progress).await?;
    if args.dry_run {
        return print_report(args, &found, &BTreeMap::new(), resumed, &[]);
    }
    for (name, Described { queue, counts }) in &there {
        // A stream's offsets count only its messages.
        let is_stream = QueueKind::of(queue.id).is_stream();
        let fresh = || QueueProgress {
            id: queue.id.to_string(),
            from: if is_stream { counts.enqueued } else { counts.high_watermark.0 },
            enqueued_before: counts.enqueued,
            gone_before: counts.gone(),
            confirmed: 0,
            finished: false,
        };
        progress.queues.entry(name.clone()).or_insert_with(fresh);
    }
    // Persist the producer names before publishing. Deduplication on resume depends on reusing
    // them.
    progress.save()?;
    publish(args, &client, &found, &routes, &mut progress).await?;
    let verdicts = verify(args, &client, &found.queues, &progress).await?;
    let unfinished = progress.finish(found.queues.keys())?;
    print_report(args, &found, &verdicts, resumed, &unfinished)
}

/// Describes the target queues. All must already exist, for example from a definitions restore.
async fn describe_targets(
    client: &Client,
    found: &BackupContents,
) -> Result<BTreeMap<String, Described>, Failure> {
    let (mut there, mut missing) = (BTreeMap::new(), Vec::new());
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

/// Rejects a target queue that was recreated since the restore started, or that is not empty when
/// `--append` is absent.
fn check_targets(
    args: &RestoreArgs,
    there: &BTreeMap<String, Described>,
    progress: &Progress,
) -> Result<(), Failure> {
    for (name, Described { queue, counts }) in there {
        match progress.queues.get(name) {
            Some(begun) if begun.id != queue.id.to_string() => {
                return Err(Failure::NotDone(format!(
                    "nothing was published: queue {name} was deleted and redeclared after this \
                     restore started. To start over, purge the messages restored so far and \
                     delete {}.restoring",
                    args.file.display()
                )));
            }
            Some(_) => {}
            None if args.append || counts.ready + counts.delivered == 0 => {}
            None => {
                return Err(Failure::NotDone(format!(
                    "nothing was published: queue {name} holds {}. Purge it, select other queues \
                     with --queue, or pass --append to add the backup's messages after them",
                    counted(counts.ready + counts.delivered, "message", "messages")
                )));
            }
        }
    }
    Ok(())
}

/// Publishes the messages that are not yet confirmed.
async fn publish(
    args: &RestoreArgs,
    client: &Client,
    found: &BackupContents,
    routes: &BTreeMap<String, Route>,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let total = found.queues.values().map(|end| end.messages).sum();
    let bar = progress::bar(&progress::multi_bar(), "published", Some(total));
    let mut reader = Reader::open(&args.file).map_err(Failure::NotDone)?;
    let mut queue: Option<QueuePublisher> = None;
    let changed = |why: String| {
        Failure::NotDone(format!(
            "{}: the file changed during the restore: {why}",
            args.file.display()
        ))
    };
    while let Some(part) = tokio::task::block_in_place(|| reader.next()).map_err(changed)? {
        match part {
            Part::Queue(begin) => {
                if let Some(known) = progress.queues.get(&begin.name)
                    && found.queues.contains_key(&begin.name)
                {
                    let (producer, confirmed) = (progress.producer(known), known.confirmed);
                    let route = routes.get(&begin.name).copied().unwrap_or(Route::Publish);
                    queue = Some(
                        QueuePublisher::start(args, client, begin.name, route, producer, confirmed)
                            .await?,
                    );
                    bar.inc(confirmed);
                }
            }
            Part::Messages(messages) => {
                let Some(queue) = &mut queue else { continue };
                for message in messages {
                    bar.inc(u64::from(queue.send(message).await?));
                    if queue.needs_checkpoint() {
                        queue.checkpoint(progress).await?;
                    }
                }
            }
            Part::QueueEnd(_) => {
                if let Some(mut queue) = queue.take() {
                    queue.checkpoint(progress).await?;
                    queue.producer.close().await?;
                }
            }
        }
    }
    bar.finish_and_clear();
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
        args: &RestoreArgs,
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
        let timeout = args.client.timeout.0;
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

fn print_report(
    args: &RestoreArgs,
    found: &BackupContents,
    verdicts: &BTreeMap<String, Verdict>,
    resumed: bool,
    unfinished: &[String],
) -> Result<(), Failure> {
    let messages: u64 = found.queues.values().map(|end| end.messages).sum();
    if args.client.json {
        let queue = |(name, end): (&String, &QueueEnd)| -> Value {
            json!({
                "queue": name, "messages": end.messages, "bytes": end.bytes, "sha256": end.sha256,
                "verified": verdicts.get(name).map(Verdict::name),
            })
        };
        return print_json(&json!({
            "dry_run": args.dry_run, "resumed": resumed, "messages": messages, "unfinished": unfinished,
            "queues": found.queues.iter().map(queue).collect::<Vec<_>>(),
        }));
    }
    for (name, end) in &found.queues {
        let verdict = match verdicts.get(name) {
            Some(verdict) => format!(", {}", verdict.description()),
            None => String::new(),
        };
        print_line(&format!(
            "queue {name}: {}{verdict}",
            counted(end.messages, "message", "messages")
        ))?;
    }
    let verb = match (args.dry_run, resumed) {
        (true, false) => "would be published",
        (true, true) => {
            "would be published, except those already published by an interrupted restore"
        }
        (false, false) => "published and confirmed",
        (false, true) => "published and confirmed, including those from the interrupted restore",
    };
    print_line(&format!(
        "{} in {} {verb}",
        counted(messages, "message", "messages"),
        counted(found.queues.len() as u64, "queue", "queues")
    ))?;
    if unfinished.is_empty() {
        return Ok(());
    }
    print_line(&format!(
        "An interrupted restore of this backup is unfinished for these queues: {}. Restore them \
         too; {}.restoring is kept until then",
        unfinished.join(", "),
        args.file.display()
    ))
}
