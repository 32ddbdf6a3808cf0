//! Saves a queue by browsing it, which brokers of every release allow. It finds the unsettled
//! messages up to the end that the queue had at its first page, but not their state.

use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{Client, QueryError, QueueName};
use bellwether_protocol::delayed_exchange::{DELAY_HEADER, delay_ms, exchange_of_delay_queue};
use bellwether_protocol::headers::find_header;
use bytes::Bytes;

use super::format::{BackupMessage, QueueBegin};
use super::now_ms;
use super::write::{BackupWriter, Turn};
use crate::{Failure, Meter};

pub async fn save(
    client: &Client,
    name: &QueueName,
    part: &mut BackupWriter,
    meter: &mut dyn Meter,
) -> Result<Turn, Failure> {
    let within = |error: QueryError| Failure::NotDone(format!("queue {name}: {error}"));
    let mut browser = client.browse(name.as_str()).map_err(within)?;
    let mut page = match browser.next_page().await {
        Ok(page) => page,
        Err(error) => return part.leave_out(name, &error),
    };
    let id = browser.queue_id().map(|id| id.to_string()).unwrap_or_default();
    let until = browser.until().unwrap_or_default();
    part.queue(QueueBegin { name: name.to_string(), id, until, outline: None })?;
    let is_delay_queue = exchange_of_delay_queue(name.as_str()).is_some();
    while let Some(messages) = page {
        meter.add(messages.len() as u64);
        // Fetch the next page while writing this one.
        let (next, written) = tokio::join!(browser.next_page(), async {
            tokio::task::block_in_place(|| {
                messages.iter().try_for_each(|message| part.message(&kept(message, is_delay_queue)))
            })
        });
        written?;
        page = match next {
            Ok(page) => page,
            Err(error) => return part.leave_out(name, &error),
        };
    }
    part.end_queue().map(Turn::Saved)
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
