//! Deduplication by key, as the HTTP API and the CLI show it.

use std::time::Duration;

use bellwether_client::stats::{DeduplicationStats, QueueStats};
use bellwether_options::key;
use serde_json::{Value, json};

use super::diagnosis::Explanation;
use super::text::counted;

const ADVICE: &str = "Raise cache-size if the queue has that many keys, and otherwise \
    memory-limit or segment-bytes. A shorter cache-ttl needs fewer keys.";

/// The condition under which deduplication by message id loses no job.
pub const MESSAGE_ID_CONDITION: &str = "A worker must retry a job with the headers that it \
    received, or on the connection that received it. A job that is rebuilt unchanged without them, on \
    another connection, is confirmed and dropped as a resend.";

pub(super) const HOW_TO_RETRY: &str = "To retry a job, requeue it, or publish it with the headers that the \
    worker received, which include x-deduplication-marks.";

#[must_use]
pub fn to_json(stats: DeduplicationStats) -> Value {
    json!({
        "keys": stats.keys,
        "bytes": stats.bytes,
        "duplicates": stats.duplicates,
        "forgotten_early": stats.forgotten_early,
        "shrunk_window_ms": stats.shrunk_window_ms,
        "dropped_while_held": stats.dropped_while_held,
    })
}

/// Adds to a queue's diagnosis why it may store duplicates, or drop retries.
pub(super) fn add_to(explanation: &mut Explanation, queue: &QueueStats) {
    let Some(stats) = queue.activity.and_then(|activity| activity.deduplication) else {
        let ignored = queue.ignored.iter().filter(|one| one.name == key::DEDUPLICATION);
        let lines = ignored.map(|one| format!("{} has no effect: {}.", one.name, one.reason));
        return explanation.missing.extend(lines);
    };
    if stats.dropped_while_held > 0 {
        explanation.missing.push(format!(
            "The leader has dropped {} while a consumer held the original. If a worker sent one as \
             a retry, that job is lost.",
            counted(stats.dropped_while_held, "copy", "copies"),
        ));
        explanation.advice.push(HOW_TO_RETRY.to_owned());
    }
    if let Some(window_ms) = stats.shrunk_window_ms {
        explanation.missing.push(format!(
            "The deduplication window has shrunk to {}: the queue has {}, and has forgotten {} early.",
            humantime::format_duration(Duration::from_millis(window_ms)),
            counted(stats.keys, "key", "keys"),
            counted(stats.forgotten_early, "key", "keys"),
        ));
        explanation.advice.push(ADVICE.to_owned());
    }
}
