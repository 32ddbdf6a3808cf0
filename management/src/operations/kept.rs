//! The messages that a queue keeps instead of dropping them, as the HTTP API and the CLI show them.

use bellwether_client::stats::{KeptStats, QueueStats};
use bellwether_client::{Client, QueryError, QueueName};
use serde_json::{Value, json};

use super::dead_letter_queues::is_dead_letter_queue;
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

/// The kept messages of a queue.
pub async fn stats(client: &Client, queue: &QueueName) -> Result<KeptStats, QueryError> {
    let activity = client.queue_detail(queue).await?.stats.activity;
    Ok(activity.and_then(|activity| activity.kept).unwrap_or_default())
}

/// The number of kept messages in a queue.
pub async fn count(client: &Client, queue: &QueueName) -> Result<u64, QueryError> {
    Ok(stats(client, queue).await?.messages())
}

/// Whether a redrive must leave `kept` in `queue`, unless it asks for them by name. What the
/// consumers of a dead-letter queue have rejected was given up, and the next routine redrive would
/// send it to the workers.
pub async fn are_given_up(
    client: &Client,
    queue: &QueueName,
    kept: KeptStats,
) -> Result<bool, QueryError> {
    Ok(has_failures(kept) && is_dead_letter_queue(client, queue).await?)
}

pub(super) fn has_failures(kept: KeptStats) -> bool {
    kept.rejected + kept.delivery_limit > 0
}

/// The command that returns only the kept messages, also to a dead-letter queue.
#[must_use]
pub fn explicit_redrive(queue: &QueueName) -> String {
    let name = quote_for_shell(queue.as_str());
    format!("bellwether queue redrive {name} --died-in {name}")
}

/// What the advice to redrive depends on. The default is for a queue whose broker does not say.
#[derive(Debug, Default)]
pub(super) struct RedriveFacts {
    is_plain_redrive_enough: bool,
}

impl RedriveFacts {
    pub async fn gather(client: &Client, queue: &QueueStats) -> RedriveFacts {
        let Some(kept) = queue.activity.and_then(|activity| activity.kept) else {
            return RedriveFacts::default();
        };
        let given_up = are_given_up(client, &queue.summary.name, kept).await;
        RedriveFacts { is_plain_redrive_enough: matches!(given_up, Ok(false)) }
    }

    fn advice(&self, queue: &QueueName) -> String {
        let command = match self.is_plain_redrive_enough {
            true => format!("bellwether queue redrive {}", quote_for_shell(queue.as_str())),
            false => explicit_redrive(queue),
        };
        format!(
            "`{command}` returns the kept messages to the queue. Otherwise the queue \
             drops them after seven days, or earlier if it runs out of room."
        )
    }
}

/// Adds a queue's kept messages to its diagnosis. They do not change its verdict.
pub(super) fn add_to(explanation: &mut Explanation, queue: &QueueStats, facts: &RedriveFacts) {
    let Some(kept) = queue.activity.and_then(|activity| activity.kept) else { return };
    let exchange = queue.summary.dead_letters.exchange.as_ref().map_or("", |name| name.as_str());
    let unroutable = format!("because exchange {exchange:?} has no route to a queue with room");
    let causes = [
        (kept.rejected, format!("that consumers rejected, {unroutable}")),
        (kept.delivery_limit, format!("that exceeded the delivery limit, {unroutable}")),
        (kept.delayed, format!("with the mandatory flag past the delay, {unroutable}")),
        (kept.retries, "with the key of a job that the publisher held".to_owned()),
    ];
    for (messages, cause) in causes.into_iter().filter(|(messages, _)| *messages > 0) {
        let messages = counted(messages, "message", "messages");
        explanation.missing.push(format!("The queue keeps {messages} {cause}."));
    }
    if kept.messages() > kept.retries {
        explanation.advice.push(format!(
            "Declare exchange {exchange:?} if it is missing, and bind a queue with a matching key. \
             The kept messages then arrive there. If a bound queue is at its length limit, consume \
             from it or raise the limit."
        ));
    }
    if kept.messages() > kept.delayed {
        explanation.advice.push(facts.advice(&queue.summary.name));
    }
    if kept.retries > 0 {
        explanation.advice.push(super::deduplication::HOW_TO_RETRY.to_owned());
    }
}
