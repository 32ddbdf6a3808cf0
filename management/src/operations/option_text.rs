//! Formats the options of queues and policies as the command line takes them.

use std::time::Duration;

use bellwether_client::{PolicyOptions, RetryDelays};

/// Largest unit first, so that formatting picks the largest one that divides evenly.
const UNITS: [(&str, u64); 4] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// The options that a policy sets, as pairs of flag name and value.
pub fn policy_options(options: &PolicyOptions) -> Vec<(&'static str, String)> {
    let PolicyOptions { limits, dead_letters, expires_ms, alternate } = options;
    let quoted = |name: &str| if name.is_empty() { "''".to_owned() } else { name.to_owned() };
    let has_length = limits.max_length.is_some() || limits.max_bytes.is_some();
    [
        ("message-ttl", limits.message_ttl_ms.map(duration)),
        ("delivery-limit", limits.delivery_limit.map(|limit| limit.to_string())),
        ("max-length", limits.max_length.map(|most| most.to_string())),
        ("max-bytes", limits.max_bytes.map(exact_size)),
        ("overflow", has_length.then(|| limits.overflow.to_string())),
        ("max-priority", limits.max_priority.map(|most| most.to_string())),
        ("retry-delay", limits.retries.map(retries_text)),
        ("dead-letter-exchange", dead_letters.exchange.as_ref().map(|name| quoted(name.as_str()))),
        (
            "dead-letter-routing-key",
            dead_letters.routing_key.as_ref().map(|key| quoted(key.as_str())),
        ),
        ("expires", expires_ms.map(duration)),
        ("alternate", alternate.as_ref().map(ToString::to_string)),
    ]
    .into_iter()
    .filter_map(|(what, value)| Some((what, value?)))
    .collect()
}

/// Formats retry delays as human-readable text.
pub fn retries_text(delays: RetryDelays) -> String {
    let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
    let longer = match factor_percent {
        100 => "each time".to_owned(),
        _ => format!(
            "then {} times as long each time, {} at most",
            f64::from(factor_percent) / 100.0,
            duration(most_ms)
        ),
    };
    let chance = if jitter_percent > 0 { format!(", ±{jitter_percent} %") } else { String::new() };
    format!("{}, {longer}{chance}", duration(first_ms))
}

/// A size without rounding, such as `64MiB` or `1025B`.
pub fn exact_size(bytes: u64) -> String {
    match UNITS.iter().find(|(_, scale)| bytes > 0 && bytes.is_multiple_of(*scale)) {
        Some((unit, scale)) => format!("{}{unit}", bytes / scale),
        None => format!("{bytes}B"),
    }
}

fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}
