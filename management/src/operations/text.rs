//! Formats numbers, times, broker ids, names and headers for operators.

use std::time::{Duration, UNIX_EPOCH};

use bellwether_client::{BrokerId, HeaderValue, VirtualHost};
pub use bellwether_definitions::wording::{counted, grouped};
use serde_json::{Value, json};

/// Minimum similarity, from 0 to 1, for a "did you mean" suggestion.
const SUGGESTION_THRESHOLD: f64 = 0.75;

/// A size with at most four digits, such as `512B` or `1.5MiB`.
pub fn size(bytes: u64) -> String {
    let (mut value, mut unit) = (bytes as f64, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"] {
        if value < 1024.0 {
            break;
        }
        (value, unit) = (value / 1024.0, larger);
    }
    let decimals = usize::from(unit != "B" && value < 9.95);
    format!("{value:.decimals$}{unit}")
}

/// Formats ids as "broker 1", "brokers 1 and 2" or "brokers 1, 2 and 3".
pub fn brokers(ids: &[BrokerId]) -> String {
    let names: Vec<String> = ids.iter().map(ToString::to_string).collect();
    match names.as_slice() {
        [] => "no broker".to_owned(),
        [one] => format!("broker {one}"),
        [first @ .., last] => format!("brokers {} and {last}", first.join(", ")),
    }
}

/// Formats a Unix time in milliseconds as RFC 3339, in UTC.
pub fn time(unix_ms: u64) -> String {
    let at = UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    at.map_or_else(|| "-".to_owned(), |at| humantime::format_rfc3339_seconds(at).to_string())
}

/// A header's value as JSON. Bytes become `{"hex": ...}`.
pub fn header_json(header: &HeaderValue) -> Value {
    match header {
        HeaderValue::Nil => Value::Null,
        HeaderValue::Bool(truth) => json!(truth),
        HeaderValue::UInt(number) => json!(number),
        HeaderValue::Int(number) => json!(number),
        HeaderValue::Float(number) => json!(number),
        HeaderValue::Text(text) => json!(text),
        HeaderValue::Binary(bytes) => json!({ "hex": hex(bytes) }),
        HeaderValue::List(values) => values.iter().map(header_json).collect(),
        HeaderValue::Map(values) => {
            values.iter().map(|(name, value)| (name.clone(), header_json(value))).collect()
        }
    }
}

/// Formats bytes as lower-case hex digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The end of an error about the unknown key `given`: the most similar known key, or all of them.
pub fn suggestion(given: &str, known: &[String]) -> String {
    let alike = |key: &&String| strsim::jaro_winkler(&given.replace('_', "-").to_lowercase(), key);
    let best = known.iter().max_by(|a, b| alike(a).total_cmp(&alike(b)));
    match best {
        Some(key) if alike(&key) >= SUGGESTION_THRESHOLD => format!("; did you mean {key:?}?"),
        _ => format!("; known keys are {}", known.join(", ")),
    }
}

/// Quotes a name as the last word of a suggested command.
pub(crate) fn quote_for_shell(name: &str) -> String {
    if name.starts_with('-') { format!("-- {}", quote(name)) } else { quote(name) }
}

/// A queue's name, after its virtual host unless that is the default one.
pub fn qualified_name(host: &VirtualHost, name: &str) -> String {
    match host.as_str() {
        "/" => quote_for_shell(name),
        host => format!("{}:{}", quote_for_shell(host), quote_for_shell(name)),
    }
}

/// The first names of `count`, in parentheses and after a space. Nothing if there are none.
pub fn some_of(named: &[String], count: u64) -> String {
    let rest = if (named.len() as u64) < count { ", …" } else { "" };
    if named.is_empty() { String::new() } else { format!(" ({}{rest})", named.join(", ")) }
}

/// The `--vhost` flag with a space before it, or nothing for the default virtual host.
pub(crate) fn vhost_flag(host: &VirtualHost) -> String {
    match host.as_str() {
        "/" => String::new(),
        host => format!(" --vhost={}", quote(host)),
    }
}

fn quote(word: &str) -> String {
    // Only NUL cannot be quoted, and names contain no control characters.
    shlex::try_quote(word).map_or_else(|_| format!("{word:?}"), String::from)
}
