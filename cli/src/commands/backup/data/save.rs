//! Data backup creation: browses each queue page by page, up to the end offset that the queue had
//! at its first page.

use std::collections::HashSet;

use bellwether_client::{BrowsedMessage, Client, ErrorCode, QueryError, QueueName};
use bellwether_protocol::delayed_exchange::{DELAY_HEADER, delay_ms, exchange_of_delay_queue};
use bellwether_protocol::headers::find_header;
use bytes::Bytes;
use serde_json::{Value, json};
use uuid::Uuid;

use super::format::{BackupMessage, Begin, QueueBegin, QueueEnd};
use super::now_ms;
use super::write::BackupWriter;
use crate::commands::backup::{BackupArgs, is_selected};
use crate::commands::table::{counted, grouped, print_json, print_line};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

/// Runs `backup --data`.
pub async fn backup(args: &BackupArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    tokio::select! {
        written = write(args) => written,
        // Dropping the writer deletes the partial file.
        () = signals.next() => Err(Failure::Interrupted),
    }
}

async fn write(args: &BackupArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let names = selected_queues(&client, &args.queues).await?;
    if names.is_empty() {
        return Err(Failure::Usage(match args.queues.is_empty() {
            true => format!("there are no queues in virtual host {}", args.client.vhost),
            false => format!("no queue in virtual host {} matches --queue", args.client.vhost),
        }));
    }
    let begin = Begin {
        backup: Uuid::new_v4(),
        cluster: client.cluster_id().await?.to_string(),
        virtual_host: args.client.vhost.to_string(),
        made_at_ms: now_ms(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let bar = progress::bar(&progress::multi_bar(), "read", None);
    let mut part = BackupWriter::begin(&args.file, begin)?;
    let mut kept: Vec<(QueueName, QueueEnd)> = Vec::with_capacity(names.len());
    let mut left_out: Vec<QueueName> = Vec::new();
    for name in names {
        match save(&client, &name, &mut part, &bar).await {
            Ok(end) => kept.push((name, end)),
            // Skip a deleted queue, unless the user selected it by its exact name.
            Err(SaveError::Deleted(_)) if !args.queues.iter().any(|one| one == name.as_str()) => {
                left_out.push(name);
            }
            Err(SaveError::Deleted(failure) | SaveError::Failed(failure)) => return Err(failure),
        }
    }
    if kept.is_empty() {
        return Err(Failure::NotDone(format!(
            "nothing was written: all selected queues were deleted during the backup ({})",
            join_names(&left_out)
        )));
    }
    let end = part.finish()?;
    bar.finish_and_clear();
    if args.client.json {
        let queues: Vec<Value> = kept.iter().map(|(name, end)| as_json(name, end)).collect();
        return print_json(&json!({
            "file": args.file, "virtual_host": args.client.vhost.as_str(), "messages": end.messages, "queues": queues,
            "left_out": left_out.iter().map(QueueName::as_str).collect::<Vec<_>>(),
        }));
    }
    for (name, end) in &kept {
        print_line(&format!(
            "queue {name}: {}, {} bytes, sha256 {}",
            counted(end.messages, "message", "messages"),
            grouped(end.bytes),
            end.sha256
        ))?;
    }
    if !left_out.is_empty() {
        print_line(&format!("skipped, deleted during the backup: {}", join_names(&left_out)))?;
    }
    print_line(&format!(
        "{} from {} written to {}. Definitions are not included: back them up separately.",
        counted(end.messages, "message", "messages"),
        counted(end.queues, "queue", "queues"),
        args.file.display()
    ))
}

/// The queues that match `patterns`, except ephemeral queues, which end with their connection and
/// so cannot be restored into.
async fn selected_queues(client: &Client, patterns: &[String]) -> Result<Vec<QueueName>, Failure> {
    let mut queues = client.queues().await?;
    queues.retain(|queue| is_selected(patterns, queue.name.as_str()));
    // An ephemeral queue has one replica and is missing from the definitions.
    if queues.iter().any(|queue| queue.replicas.len() == 1) {
        match client.definitions().await {
            Ok(definitions) => {
                let defined: HashSet<_> = definitions.into_iter().map(|(name, _)| name).collect();
                queues.retain(|queue| queue.replicas.len() > 1 || defined.contains(&queue.name));
            }
            // A user without a tag cannot tell them apart, and gets every queue.
            Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(queues.into_iter().map(|queue| queue.name).collect())
}

fn join_names(queues: &[QueueName]) -> String {
    queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(", ")
}

/// Why a queue could not be backed up.
enum SaveError {
    /// The queue was deleted between the listing and its first page. Nothing was written for it.
    Deleted(Failure),
    Failed(Failure),
}

impl From<Failure> for SaveError {
    fn from(failure: Failure) -> SaveError {
        SaveError::Failed(failure)
    }
}

async fn save(
    client: &Client,
    name: &QueueName,
    part: &mut BackupWriter,
    bar: &indicatif::ProgressBar,
) -> Result<QueueEnd, SaveError> {
    let within = |error: QueryError| Failure::NotDone(format!("queue {name}: {error}"));
    let mut browser = client.browse(name.as_str()).map_err(within)?;
    let mut page = match browser.next_page().await {
        Ok(page) => page,
        Err(gone @ QueryError::NoSuchQueue { .. }) => return Err(SaveError::Deleted(within(gone))),
        Err(error) => return Err(within(error).into()),
    };
    let id = browser.queue_id().map(|id| id.to_string()).unwrap_or_default();
    let until = browser.until().unwrap_or_default();
    part.queue(QueueBegin { name: name.to_string(), id, until })?;
    let is_delay_queue = exchange_of_delay_queue(name.as_str()).is_some();
    while let Some(messages) = page {
        bar.inc(messages.len() as u64);
        // Fetch the next page while writing this one.
        let (next, written) = tokio::join!(browser.next_page(), async {
            tokio::task::block_in_place(|| {
                messages.iter().try_for_each(|message| part.message(&kept(message, is_delay_queue)))
            })
        });
        written?;
        page = next.map_err(within)?;
    }
    Ok(part.end_queue()?)
}

fn kept(message: &BrowsedMessage, is_delay_queue: bool) -> BackupMessage {
    let due_ms = due_ms(message, is_delay_queue);
    BackupMessage {
        offset: message.offset(),
        time_ms: message.time_ms(),
        returns: message.requeue_count(),
        redelivered: message.redelivered(),
        exchange: Bytes::copy_from_slice(message.exchange().as_bytes()),
        routing_key: Bytes::copy_from_slice(message.routing_key().as_bytes()),
        headers: message.encoded_headers().cloned(),
        body: message.body().clone(),
        due_ms,
        ttl_ms: due_ms.and(message.ttl()).map(|ttl| ttl.as_millis() as u64),
    }
}

/// The due time to restore the message with. In a delay queue every message needs one, even a past
/// one, or its `x-delay` would start again.
fn due_ms(message: &BrowsedMessage, is_delay_queue: bool) -> Option<u64> {
    if !is_delay_queue {
        return message.due_ms().filter(|due_ms| *due_ms > now_ms());
    }
    message.due_ms().or_else(|| {
        let header = message.encoded_headers().and_then(|all| find_header(all, DELAY_HEADER));
        Some(message.time_ms().saturating_add(header.as_ref().and_then(delay_ms).unwrap_or(0)))
    })
}

fn as_json(name: &QueueName, end: &QueueEnd) -> Value {
    json!({ "queue": name.as_str(), "messages": end.messages, "bytes": end.bytes, "sha256": end.sha256 })
}
