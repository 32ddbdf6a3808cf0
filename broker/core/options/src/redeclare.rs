//! What a redeclare compares. It may also state the earlier values of updated options, so that the
//! old and the new release of an application can run side by side.
//!
//! Earlier values are a JSON object with `[original, previous]` for each option that an update has
//! changed. `null` means that the option was not set.

use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::deduplication::DeduplicateBy;
use bellwether_protocol::stream::STREAM_TYPE;
use serde_json::{Value, json};

use super::update::{not_updatable, parse_object, updatable_keys};
use super::{
    BY_MESSAGE_ID, DEDUPLICATION_KEYS, Object, RETRIES, RETRY_KEYS, Settings, Update, is_further,
    key,
};

/// What every redeclare compares.
const LIMITS: [&str; 9] = [
    key::MESSAGE_TTL,
    key::DEAD_LETTER_EXCHANGE,
    key::DEAD_LETTER_KEY,
    key::MAX_LENGTH,
    key::MAX_BYTES,
    key::OVERFLOW,
    key::MAX_PRIORITY,
    key::DELIVERY_LIMIT,
    key::EXPIRES,
];

/// The kind of a redeclare. Each compares the options that its callers are sure to state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Amqp,
    Native,
    /// A native client's stream, grouped queue or deduplicating queue.
    NativeWithArguments,
}

/// A declaration's values, in the form in which equivalent ones are equal.
pub struct Compared(Object);

/// An option in which a redeclare differs. `null` means that it is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub key: &'static str,
    pub current: Value,
    pub asked: Value,
}

impl Compared {
    #[must_use]
    pub fn new(is_stream: bool, options: &QueueOptions, arguments: Option<&Object>) -> Compared {
        let own = Settings::of_declaration(options, arguments);
        let mut all =
            Settings::of_native(own.stored_limits(), &own.dead_letters(), own.count(key::EXPIRES));
        all.values.extend(own.values.clone().into_iter().filter(|(key, _)| is_further(key)));
        all.set(key::SINGLE_ACTIVE_CONSUMER, options.single_active_consumer.then_some(true));
        all.set(key::GROUP_BY, own.text(key::GROUP_BY));
        all.set(key::QUEUE_TYPE, is_stream.then_some(STREAM_TYPE));
        all.set(key::MAX_AGE, own.text(key::MAX_AGE).filter(|_| is_stream));
        if let Some(deduplication) = own.deduplication() {
            all.set(key::DEDUPLICATION, true);
            all.set(key::CACHE_TTL, deduplication.ttl_ms);
            all.set(key::CACHE_SIZE, deduplication.size);
            match deduplication.by {
                DeduplicateBy::Header(name) => all.set(key::DEDUPLICATION_HEADER, name),
                DeduplicateBy::MessageId => all.set(key::DEDUPLICATE_BY, BY_MESSAGE_ID),
            }
        }
        if let Some(delays) = own.backoff() {
            all.set_backoff(None);
            all.set(RETRIES, json!(delays));
        }
        Compared(all.to_json())
    }

    /// The options for which `asked` has neither the current nor an `earlier` value.
    #[must_use]
    pub fn differences(&self, asked: &Compared, scope: Scope, earlier: &Object) -> Vec<Difference> {
        let stated = updatable_keys().filter(|key| is_further(key) && asked.0.contains_key(*key));
        // A backoff stands for all retry options.
        let stated =
            stated.filter(|key| !(RETRY_KEYS.contains(key) && self.0.contains_key(RETRIES)));
        let mut keys = Vec::from(LIMITS);
        if scope != Scope::Native {
            keys.splice(..0, [key::QUEUE_TYPE, key::GROUP_BY, key::MAX_AGE]);
        }
        if scope != Scope::Amqp {
            keys.extend(stated.chain([RETRIES]));
        }
        match scope {
            Scope::Amqp | Scope::Native => keys.push(key::SINGLE_ACTIVE_CONSUMER),
            Scope::NativeWithArguments => keys.extend(DEDUPLICATION_KEYS),
        }
        keys.retain(|key| {
            let pair = earlier.get(*key).and_then(Value::as_array);
            let is_earlier = pair.is_some_and(|pair| pair.contains(asked.value(key)));
            self.value(key) != asked.value(key) && !is_earlier
        });
        let difference = |key| {
            let (current, asked) = (self.value(key).clone(), asked.value(key).clone());
            Difference { key, current, asked }
        };
        keys.into_iter().map(difference).collect()
    }

    /// Adds the values that `update` has replaced, if it has led to `after`.
    pub fn record(&self, update: &Update, after: &Compared, earlier: &mut Object) {
        // The previous release knows no earlier values of further options.
        for key in updatable_keys().filter(|key| !is_further(key) || update.has(key)) {
            let previous = self.value(key);
            if previous != after.value(key) {
                let original = earlier.get(key).and_then(|pair| pair.get(0)).unwrap_or(previous);
                let pair = json!([original, previous]);
                earlier.insert(key.to_owned(), pair);
            }
        }
    }

    fn value(&self, key: &str) -> &Value {
        self.0.get(key).unwrap_or(&Value::Null)
    }
}

/// Reads earlier values from JSON text.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_earlier_values(text: &str) -> Result<Object, String> {
    let earlier = parse_object(text)?;
    for (name, values) in &earlier {
        if !updatable_keys().any(|key| key == name) {
            return Err(not_updatable(name));
        }
        if !values.as_array().is_some_and(|pair| pair.len() == 2 && pair.iter().all(is_flat)) {
            return Err(format!("the earlier values of {name} must be [original, previous]"));
        }
    }
    Ok(earlier)
}

/// A nested value could make the stored definition too deep to parse.
fn is_flat(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(Value::is_number),
        other => !other.is_array(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capped(max_length: Option<u64>) -> Compared {
        let mut options = QueueOptions::default();
        options.limits.max_length = max_length;
        Compared::new(false, &options, None)
    }

    #[test]
    fn only_the_original_the_previous_and_the_current_value_match() {
        let (mut earlier, update) = (Object::new(), Update::parse("{}").unwrap());
        // The last update is a repetition, which must not displace the previous value.
        for pair in [None, Some(1), Some(2), Some(3), Some(3)].windows(2) {
            capped(pair[0]).record(&update, &capped(pair[1]), &mut earlier);
        }
        assert_eq!(json!(earlier), json!({"max-length": [null, 2]}));
        for (asked, matches) in [(None, true), (Some(1), false), (Some(2), true), (Some(3), true)] {
            let differences = capped(Some(3)).differences(&capped(asked), Scope::Amqp, &earlier);
            assert_eq!(differences.is_empty(), matches, "{asked:?}");
        }
    }

    #[test]
    fn a_further_option_is_compared_if_a_native_redeclare_states_it() {
        let timed = |ms: u64| {
            let options = QueueOptions::default().with_option(key::CONSUMER_TIMEOUT, ms);
            Compared::new(false, &options, None)
        };
        let differing = |asked, scope| timed(5).differences(&asked, scope, &Object::new());
        let expected =
            Difference { key: key::CONSUMER_TIMEOUT, current: json!(5), asked: json!(9) };
        assert_eq!(differing(timed(9), Scope::Native), [expected]);
        assert_eq!(differing(timed(9), Scope::Amqp), []);
        assert_eq!(differing(capped(None), Scope::Native), []);
    }

    #[test]
    fn malformed_earlier_values_are_refused() {
        for text in [r#"{"class":[1,2]}"#, r#"{"expires":[1]}"#, r#"{"expires":[[1],2]}"#] {
            assert!(parse_earlier_values(text).is_err(), "{text}");
        }
    }
}
