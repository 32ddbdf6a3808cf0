//! The earlier values of a queue's updated options. A redeclare may state them, so that the old and
//! the new release of an application can run side by side.
//!
//! They are a JSON object with `[original, previous]` for each option that an update has changed.
//! `null` means that the option was not set.

use bellwether_protocol::client::QueueOptions;
use serde_json::{Map, Value, json};

use super::update::{argument, not_updatable, parse_object, retries_json};
use super::{DEFAULT_DELIVERY_LIMIT, RETRIES, Settings, UPDATABLE_KEYS, key};

type Object = Map<String, Value>;

const WINDOW_KEYS: [&str; 2] = [key::CACHE_TTL, key::CACHE_SIZE];

/// Reads earlier values from JSON text.
///
/// # Errors
/// What is wrong with the text.
pub fn parse(text: &str) -> Result<Object, String> {
    let earlier = parse_object(text)?;
    for (name, values) in &earlier {
        if !UPDATABLE_KEYS.contains(&name.as_str()) {
            return Err(not_updatable(name));
        }
        if !values.as_array().is_some_and(|pair| pair.len() == 2 && pair.iter().all(is_flat)) {
            return Err(format!("the earlier values of {name} must be [original, previous]"));
        }
    }
    Ok(earlier)
}

/// The values that a redeclare compares, by key.
#[must_use]
pub fn compared(options: &QueueOptions, arguments: Option<&Object>) -> Object {
    let mut stored = options.clone();
    stored.limits.delivery_limit = stored_delivery_limit(options);
    let mut values = Settings::of_options(&stored).to_json();
    values.insert(RETRIES.to_owned(), options.limits.retries.map(retries_json).into());
    let sent = arguments.map(Settings::of_arguments).unwrap_or_default();
    for key in WINDOW_KEYS {
        values.insert(key.to_owned(), sent.count(key).into());
    }
    values
}

/// Adds the values that an update has replaced. `before` and `after` come from [`compared`].
pub fn record(earlier: &mut Object, before: &Object, after: &Object) {
    for key in UPDATABLE_KEYS {
        let previous = value(before, key);
        if previous != value(after, key) {
            let original = earlier.get(key).and_then(|pair| pair.get(0)).unwrap_or(previous);
            let pair = json!([original, previous]);
            earlier.insert(key.to_owned(), pair);
        }
    }
}

/// Gives `current` each option of `asked` that has an earlier value, so that only the other options
/// can differ.
pub fn rewind(earlier: &Object, current: &mut QueueOptions, asked: &QueueOptions) {
    let values = compared(asked, None);
    for key in UPDATABLE_KEYS.into_iter().filter(|key| is_earlier(earlier, &values, key)) {
        let (limits, dead_letters) = (&mut current.limits, &mut current.dead_letters);
        match key {
            key::MESSAGE_TTL => limits.message_ttl_ms = asked.limits.message_ttl_ms,
            key::EXPIRES => current.lifetime.expires_ms = asked.lifetime.expires_ms,
            key::MAX_LENGTH => limits.max_length = asked.limits.max_length,
            key::MAX_BYTES => limits.max_bytes = asked.limits.max_bytes,
            key::OVERFLOW => limits.overflow = asked.limits.overflow,
            key::DELIVERY_LIMIT => limits.delivery_limit = stored_delivery_limit(asked),
            key::DEAD_LETTER_EXCHANGE => {
                dead_letters.exchange.clone_from(&asked.dead_letters.exchange);
            }
            key::DEAD_LETTER_KEY => {
                dead_letters.routing_key.clone_from(&asked.dead_letters.routing_key);
            }
            RETRIES => limits.retries = asked.limits.retries,
            // Only arguments state the others.
            _ => {}
        }
    }
}

/// Like [`rewind`], for the deduplication window in the arguments of a declaration.
pub fn rewind_window(earlier: &Object, current: &mut Object, asked: &Object) {
    let values = compared(&QueueOptions::default(), Some(asked));
    for key in WINDOW_KEYS.into_iter().filter(|key| is_earlier(earlier, &values, key)) {
        let name = argument(key);
        match asked.get(&name) {
            Some(value) => current.insert(name, value.clone()),
            None => current.remove(&name),
        };
    }
}

/// A nested value could make the stored definition too deep to parse.
fn is_flat(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(Value::is_number),
        other => !other.is_array(),
    }
}

fn stored_delivery_limit(options: &QueueOptions) -> Option<u32> {
    match options.dead_letters.exchange {
        Some(_) => options.limits.delivery_limit.or(Some(DEFAULT_DELIVERY_LIMIT)),
        None => options.limits.delivery_limit.filter(|limit| *limit > 0),
    }
}

fn is_earlier(earlier: &Object, asked: &Object, key: &str) -> bool {
    let pair = earlier.get(key).and_then(Value::as_array);
    pair.is_some_and(|pair| pair.contains(value(asked, key)))
}

fn value<'a>(values: &'a Object, key: &str) -> &'a Value {
    values.get(key).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capped(max_length: Option<u64>) -> QueueOptions {
        let mut options = QueueOptions::default();
        options.limits.max_length = max_length;
        options
    }

    #[test]
    fn only_the_original_the_previous_and_the_current_value_match() {
        let mut earlier = Object::new();
        // The last update is a repetition, which must not displace the previous value.
        for pair in [None, Some(1), Some(2), Some(3), Some(3)].windows(2) {
            let [before, after] = [pair[0], pair[1]].map(|max| compared(&capped(max), None));
            record(&mut earlier, &before, &after);
        }
        assert_eq!(json!(earlier), json!({"max-length": [null, 2]}));
        for (asked, matches) in [(None, true), (Some(1), false), (Some(2), true), (Some(3), true)] {
            let mut current = capped(Some(3));
            rewind(&earlier, &mut current, &capped(asked));
            assert_eq!(current == capped(asked), matches, "{asked:?}");
        }
    }

    #[test]
    fn malformed_earlier_values_are_refused() {
        for text in [r#"{"class":[1,2]}"#, r#"{"expires":[1]}"#, r#"{"expires":[[1],2]}"#] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
