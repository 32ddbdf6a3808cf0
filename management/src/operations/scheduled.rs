//! Scheduled messages: a page of them by due time, with enough of each to recognize it.

use bellwether_client::admin::{BrowsedMessage, QueueId, ScheduledMessage};
use bellwether_client::{Client, QueryError, QueueName};
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;

/// How many messages are read at once. Each may have 16 MiB.
const CONCURRENT_READS: usize = 4;

/// How much of a body a preview holds.
const PREVIEW_BYTES_MAX: usize = 240;

/// A page of a queue's scheduled messages.
#[derive(Debug)]
pub struct Listing {
    /// The queue that the offsets belong to.
    pub queue: QueueId,
    /// The number of scheduled messages in the queue.
    pub total: u64,
    pub entries: Vec<Entry>,
    /// What the next page follows, if there is one.
    pub next: Option<ScheduledMessage>,
}

/// One scheduled message.
#[derive(Debug, Serialize)]
pub struct Entry {
    pub offset: u64,
    pub due_ms: u64,
    pub message_id: Option<String>,
    pub exchange: String,
    pub routing_key: String,
    /// The size of the body.
    pub bytes: usize,
    /// The start of the body. Bytes that are not UTF-8 are replaced.
    pub preview: String,
}

/// Reads the `limit` earliest scheduled messages that follow `after`. `limit` must be below 1,000.
/// A message that leaves the queue meanwhile is left out.
///
/// # Errors
/// Returns [`QueryError`].
pub async fn list(
    client: &Client,
    queue: &QueueName,
    after: Option<ScheduledMessage>,
    limit: u32,
) -> Result<Listing, QueryError> {
    // One more than the limit tells whether there is a next page.
    let mut page = client.scheduled(queue, after, limit + 1).await?;
    let has_more = page.messages.len() > limit as usize;
    page.messages.truncate(limit as usize);
    let next = page.messages.last().copied().filter(|_| has_more);
    let reads: Vec<_> = page.messages.into_iter().map(|one| read(client, queue, one)).collect();
    let entries: Vec<_> =
        futures::stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
    let entries = entries.into_iter().flatten().collect();
    Ok(Listing { queue: page.queue, total: page.total, entries, next })
}

async fn read(
    client: &Client,
    queue: &QueueName,
    scheduled: ScheduledMessage,
) -> Result<Option<Entry>, QueryError> {
    let message = client.peek(queue, scheduled.offset).await?;
    Ok(message.map(|message| entry(scheduled.due_ms, &message)))
}

fn entry(due_ms: u64, message: &BrowsedMessage) -> Entry {
    let body = message.body();
    Entry {
        offset: message.offset(),
        due_ms,
        // Headers that cannot be decoded hold no id to cancel the message by.
        message_id: message.properties().ok().and_then(|properties| properties.message_id),
        exchange: message.exchange().to_owned(),
        routing_key: message.routing_key().to_owned(),
        bytes: body.len(),
        preview: String::from_utf8_lossy(&body[..body.len().min(PREVIEW_BYTES_MAX)]).into_owned(),
    }
}
