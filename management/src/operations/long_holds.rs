//! Long holds: messages that a consumer has held long enough to suggest a hung handler. Some jobs
//! do take long, so these are notes, and fail no health check.

use std::cmp::Reverse;
use std::time::Duration;

use bellwether_client::admin::{MessageState, Offset};
use bellwether_client::stats::{QueueQuery, QueueSort, QueueStats};
use bellwether_client::{Client, QueryError};
use tokio::time::timeout;

use super::diagnosis::Explanation;
use super::message_state::{holder_text, whole_seconds};
use super::text::{counted, quote_for_shell, vhost_flag};

/// A hold is mentioned from this duration on.
const LONG: Duration = Duration::from_mins(1);

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The queues that the listing asks for at first. Each further attempt asks for four times as many.
const FIRST_PAGE: u32 = 50;

/// The note for the cluster's status. Brokers that do not answer are an issue of their own.
pub(super) async fn note(client: &Client) -> Option<String> {
    let queues = timeout(QUERY_TIMEOUT, queues_with_long_holds(client)).await.ok()?.ok()?;
    let holds = queues.iter().filter_map(|queue| Some((queue, long_hold(queue)?)));
    let (queue, (_, held)) = holds.min_by_key(|(_, (_, held))| Reverse(*held))?;
    let others = match queues.len() as u64 - 1 {
        0 => String::new(),
        more => format!(
            " {} one held for over a minute.",
            counted(more, "more queue has", "more queues have")
        ),
    };
    let name = queue.summary.name.as_str();
    Some(format!(
        "A consumer has held a message of queue {name} for {}: `bellwether queue explain{} {}` \
         names it.{others}",
        whole_seconds(held),
        vhost_flag(&queue.virtual_host),
        quote_for_shell(name)
    ))
}

/// Adds the queue's longest hold to its diagnosis, with the holder if this user may see it.
pub(super) async fn add_to(explanation: &mut Explanation, client: &Client, queue: &QueueStats) {
    let Some((offset, held)) = long_hold(queue) else { return };
    let name = queue.summary.name.as_str();
    let holder = match timeout(QUERY_TIMEOUT, holder(client, name, offset)).await {
        Ok(Ok(Some(holder))) => holder,
        Ok(Ok(None) | Err(_)) | Err(_) => "an unidentified consumer".to_owned(),
    };
    explanation.missing.push(format!(
        "The message at offset {offset} has been held for {} by {holder}.",
        whole_seconds(held)
    ));
    explanation.advice.push(format!(
        "If that consumer hangs, restart it or close its connection, which requeues its messages. \
         `bellwether queue browse {} --from {offset}` shows the message.",
        quote_for_shell(name)
    ));
}

fn long_hold(queue: &QueueStats) -> Option<(Offset, Duration)> {
    let (offset, ms) = queue.activity?.longest_hold?;
    Some((offset, Duration::from_millis(ms))).filter(|(_, held)| *held >= LONG)
}

/// Lists the queues by their unacked messages, up to the first that has none.
async fn queues_with_long_holds(client: &Client) -> Result<Vec<QueueStats>, QueryError> {
    let mut query = QueueQuery::default();
    (query.sort, query.descending) = (QueueSort::Unacked, true);
    let mut limit = FIRST_PAGE;
    loop {
        query.limit = Some(limit);
        let mut queues = client.queue_stats(&query).await?.items;
        let last = queues.get(limit as usize - 1).and_then(|queue| queue.activity);
        if last.is_none_or(|activity| activity.unacked == 0) {
            queues.retain(|queue| long_hold(queue).is_some());
            return Ok(queues);
        }
        limit = limit.saturating_mul(4);
    }
}

async fn holder(
    client: &Client,
    queue: &str,
    offset: Offset,
) -> Result<Option<String>, QueryError> {
    let mut messages = Vec::from_iter(client.peek(queue, offset).await?);
    client.identify_holders(queue, &mut messages).await?;
    Ok(match messages.first().and_then(|message| message.state()) {
        Some(MessageState::Held(hold)) => hold.consumer().map(holder_text),
        _ => None,
    })
}
