//! The messages that a queue keeps instead of dropping them, as the HTTP API and the CLI show them.

use bellwether_client::stats::{KeptStats, QueueStats};
use bellwether_client::{Client, QueryError, QueueName};
use serde_json::{Value, json};

use super::diagnosis::Explanation;
use super::text::{counted, quote_for_shell};

#[must_use]
pub fn to_json(kept: KeptStats) -> Value {
    json!({
        "messages": kept.messages(),
        "bytes": kept.bytes,
        "rejected": kept.rejected,
        "delivery_limit": kept.delivery_limit,
        "delayed": kept.delayed,
        "retries": kept.retries,
    })
}

/// The number of kept messages in a queue.
pub async fn count(client: &Client, queue: &QueueName) -> Result<u64, QueryError> {
    let activity = client.queue_detail(queue).await?.stats.activity;
    Ok(activity.and_then(|activity| activity.kept).map_or(0, |kept| kept.messages()))
}

/// Adds a queue's kept messages to its diagnosis. They do not change its verdict.
pub(super) fn add_to(explanation: &mut Explanation, queue: &QueueStats) {
    let Some(kept) = queue.activity.and_then(|activity| activity.kept) else { return };
    let exchange = queue.summary.dead_letters.exchange.as_ref().map_or("", |name| name.as_str());
    let unroutable = format!("because exchange {exchange:?} routes them to no queue");
    let causes = [
        (kept.rejected, format!("that consumers rejected, {unroutable}")),
        (kept.delivery_limit, format!("that exceeded the delivery limit, {unroutable}")),
        (kept.delayed, format!("that are mandatory and due, {unroutable}")),
        (kept.retries, "that repeat the key of a job which their publisher held".to_owned()),
    ];
    for (messages, cause) in causes.into_iter().filter(|(messages, _)| *messages > 0) {
        let messages = counted(messages, "message", "messages");
        explanation.missing.push(format!("The queue keeps {messages} {cause}."));
    }
    if kept.messages() > kept.retries {
        explanation.advice.push(format!(
            "Declare exchange {exchange:?} if it is missing, and bind a queue with a matching key. \
             The kept messages then arrive there."
        ));
    }
    if kept.messages() > kept.delayed {
        explanation.advice.push(format!(
            "`bellwether queue redrive {}` returns the kept messages to the queue. Otherwise the \
             queue drops them after seven days, or earlier if it runs out of room.",
            quote_for_shell(queue.summary.name.as_str())
        ));
    }
    if kept.retries > 0 {
        explanation.advice.push(super::deduplication::HOW_TO_RETRY.to_owned());
    }
}
