//! Deprecated JSON keys, which the trials keep because released versions print them.

use std::time::Duration;

use serde_json::{Value, json};

/// The value of a `*_goal` key: whether `measured` is within `most_ms`. No report reads it.
pub fn goal(most_ms: u64, measured: Duration) -> Value {
    json!({ "most_ms": most_ms, "met": measured <= Duration::from_millis(most_ms) })
}
