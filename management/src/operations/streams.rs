//! Streams: the JSON form of a stream's offsets and cursors, and positions as operators write them.

use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_client::StreamPosition;
use bellwether_client::admin::{CursorSummary, StreamReport};
use serde_json::{Value, json};

/// The retained offsets, and each cursor with its lag.
#[must_use]
pub fn to_json(report: &StreamReport) -> Value {
    let cursor = |one: &CursorSummary| json!({ "name": one.name.as_str(), "offset": one.offset, "lag": one.lag, "readers": one.readers });
    json!({
        "first_offset": report.first,
        "next_offset": report.end,
        "messages": report.end - report.first,
        "bytes": report.bytes,
        "readers": report.readers,
        "cursors": report.cursors.iter().map(cursor).collect::<Value>(),
    })
}

/// The position of the first message that was stored at or after `time`.
#[must_use]
pub fn position_at(time: SystemTime) -> StreamPosition {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    StreamPosition::Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
