//! Short forms of rates, sizes and ages for table cells.

use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_client::stats::Rate;
pub use bellwether_management::operations::text::size;

use crate::commands::table::grouped;

/// The cell of a figure that no broker supplied. It is never shown as 0.
pub const UNKNOWN: &str = "?";
/// The cell of a value that does not exist, such as the age in an empty queue.
pub const NONE: &str = "-";

pub fn or_unknown(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| UNKNOWN.to_owned())
}

pub fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| value.to_string())
}

/// Events per second. A slow trickle is not rounded down to 0.
pub fn rate(rate: Rate) -> String {
    match rate.per_second() {
        0.0 => "0".to_owned(),
        slow if slow < 9.95 => format!("{:.1}", slow.max(0.1)),
        fast => grouped(fast.round() as u64),
    }
}

/// A duration in one unit, rounded down, such as `90s` or `3h`.
pub fn age(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7_200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Milliseconds since `unix_ms`, or 0 if this machine's clock is behind it.
pub fn ms_since(unix_ms: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX).saturating_sub(unix_ms)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn numbers_are_short_and_a_low_rate_is_not_shown_as_zero() {
        let rates = [0, 1, 250, 999, 123_456_700];
        let rates = rates.map(|events| rate(Rate::of(events, Duration::from_secs(100))));
        assert_eq!(rates, ["0", "0.1", "2.5", "10", "1,234,567"]);
        let sizes = [0, 1_023, 1_536, 300 << 20, u64::MAX].map(size);
        assert_eq!(sizes, ["0B", "1023B", "1.5KiB", "300MiB", "16EiB"]);
        let ages = [0, 119, 120, 7_200, 172_800].map(|seconds| age(seconds * 1_000));
        assert_eq!(ages, ["0s", "119s", "2m", "2h", "2d"]);
        assert_eq!(ms_since(u64::MAX), 0);
    }
}
