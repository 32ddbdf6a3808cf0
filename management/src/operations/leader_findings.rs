//! The part of a queue's diagnosis that comes from its leader's statistics.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::stats::QueueStats;

use super::diagnosis::{Explanation, Verdict};
use super::facts::Facts;
use super::text::{counted, quote_for_shell};
use super::{deduplication, kept, limits, long_holds, starvation};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A leader that reports no statistics adds nothing, because the rest of the diagnosis matters most
/// then.
pub async fn add_to(explanation: &mut Explanation, client: &Client, facts: &Facts) {
    if facts.leader().is_none() || explanation.verdict == Verdict::LeaderUnresponsive {
        return;
    }
    let asking = client.queue_detail(&facts.condition.queue.name);
    let of_limits = limits::add_to(explanation, client, &facts.condition.queue.name);
    let (answer, ()) = tokio::join!(tokio::time::timeout(QUERY_TIMEOUT, asking), of_limits);
    let Ok(Ok(detail)) = answer else { return };
    add_missing_consumer(explanation, &detail.stats);
    add_stranded(explanation, &detail.stats);
    long_holds::add_to(explanation, client, &detail.stats).await;
    starvation::add_to(explanation, &detail.stats);
    deduplication::add_to(explanation, &detail.stats);
    let gathering = kept::RedriveFacts::gather(client, &detail.stats);
    let redrive = tokio::time::timeout(QUERY_TIMEOUT, gathering).await.unwrap_or_default();
    kept::add_to(explanation, &detail.stats, &redrive);
}

/// A stream keeps its messages anyway, and the broker consumes from its own queues.
fn add_missing_consumer(explanation: &mut Explanation, queue: &QueueStats) {
    let name = queue.summary.name.as_str();
    let is_consumed =
        queue.queue_type.as_deref() != Some("stream") && !name.starts_with("amq.bellwether.");
    let unconsumed = queue.activity.filter(|it| is_consumed && it.consumers == 0 && it.due() > 0);
    let Some(activity) = unconsumed else { return };
    explanation.missing.push(format!(
        "{}, and the queue has no consumer.",
        counted(activity.due(), "message is waiting", "messages are waiting")
    ));
    explanation.advice.push(format!(
        "Start the application that consumes from the queue, unless it pulls. `bellwether queue \
         browse {}` shows the messages.",
        quote_for_shell(name)
    ));
}

/// Without a dead-letter exchange, nothing else in the diagnosis accounts for the messages that
/// count as waiting dead letters.
fn add_stranded(explanation: &mut Explanation, queue: &QueueStats) {
    let waiting = queue.activity.map_or(0, |activity| activity.dead_letters_waiting);
    let is_internal = queue.summary.name.as_str().starts_with("amq.bellwether.");
    if waiting == 0 || is_internal || queue.summary.dead_letters.exchange.is_some() {
        return;
    }
    explanation.missing.push(format!(
        "{} for another queue: results of pipeline steps whose target was deleted, moved \
         messages, or dead letters of a former dead-letter exchange.",
        counted(waiting, "message waits", "messages wait")
    ));
    explanation.advice.push(
        "If the target of a step was deleted, declare it again, with its bindings. It then gets \
         the waiting results. Deleting this queue would delete them."
            .to_owned(),
    );
}
