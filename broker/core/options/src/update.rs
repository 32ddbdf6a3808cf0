//! An update of a queue's declaration: new values for the options that can change in place. The
//! broker and the preview both apply it with this code.

use bellwether_protocol::client::{DeadLetters, QueueLimits, QueueOptions, RetryDelays};
use serde_json::{Map, Value, json};

use super::{ARGUMENT_PREFIX, DEFAULT_EXPIRES_ARGUMENT, RETRY_KEYS, Settings, Spec, key};

/// The key of the native retry delays, whose value is an object with the fields of [`RetryDelays`].
pub const RETRIES: &str = "retries";

/// The options that an update can change.
pub const UPDATABLE_KEYS: [&str; 12] = [
    key::MESSAGE_TTL,
    key::EXPIRES,
    key::MAX_LENGTH,
    key::MAX_BYTES,
    key::OVERFLOW,
    key::DELIVERY_LIMIT,
    key::DEAD_LETTER_EXCHANGE,
    key::DEAD_LETTER_KEY,
    key::DEAD_LETTER_STRATEGY,
    key::CACHE_TTL,
    key::CACHE_SIZE,
    RETRIES,
];

/// The longest JSON text of an update. One with the longest names takes about a quarter of it.
pub(super) const TEXT_BYTES_MAX: usize = 16 * 1024;

/// The defaults of an exponential backoff. The longest delay is at least the first.
pub const DEFAULT_RETRIES: RetryDelays =
    RetryDelays { first_ms: 0, factor_percent: 200, jitter_percent: 10, most_ms: 600_000 };

type Arguments = Map<String, Value>;

/// Valid new values by key. `null` removes an option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    values: Vec<(&'static str, Value)>,
    retries: Option<Value>,
}

impl Update {
    /// Like [`Update::read`], for JSON text.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub fn parse(text: &str) -> Result<Update, String> {
        Update::read(&parse_object(text)?)
    }

    /// # Errors
    /// What is wrong with the first invalid entry.
    pub fn read(entries: &Map<String, Value>) -> Result<Update, String> {
        let mut values = Vec::new();
        for (name, value) in entries.iter().filter(|(name, _)| *name != RETRIES) {
            let spec = Spec::of_key(name).filter(|spec| UPDATABLE_KEYS.contains(&spec.key));
            let spec = spec.ok_or_else(|| not_updatable(name))?;
            let value = match value {
                Value::Null => Value::Null,
                value => spec.kind.read(value).map_err(|problem| format!("{name} {problem}"))?,
            };
            values.push((spec.key, value));
        }
        let update = Update { values, retries: entries.get(RETRIES).cloned() };
        match (update.get(key::DEAD_LETTER_EXCHANGE), update.get(key::DEAD_LETTER_KEY)) {
            // The permission to send dead letters depends on both.
            (Some(_), None) | (None, Some(_)) => {
                Err("dead-letter-exchange and dead-letter-routing-key change together; give both"
                    .to_owned())
            }
            (Some(Value::Null), Some(Value::String(_))) => {
                Err("dead-letter-routing-key needs a dead-letter-exchange; set one".to_owned())
            }
            _ => Ok(update),
        }
    }

    /// Whether the update sets or removes the option, which is not [`RETRIES`].
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The route of dead letters that the update sets, if any.
    #[must_use]
    pub fn dead_letters(&self) -> DeadLetters {
        let mut settings = Settings::default();
        self.set_in(&mut settings);
        settings.dead_letters()
    }

    /// Changes a queue's options, and its `arguments` if it has an AMQP declaration. The caller
    /// validates the result as it would a declaration.
    ///
    /// # Errors
    /// Why this queue cannot have a value. The options may then be partly changed.
    pub fn apply(
        &self,
        options: &mut QueueOptions,
        mut arguments: Option<&mut Arguments>,
    ) -> Result<(), String> {
        if let Some(given) = &self.retries {
            options.limits.retries = merged_retries(options.limits.retries, given)?;
            if let Some(arguments) = arguments.as_deref_mut() {
                for key in RETRY_KEYS {
                    arguments.remove(&argument(key));
                }
            }
        }
        if self.values.is_empty() {
            return Ok(());
        }
        let mut settings = declared_settings(options, arguments.as_deref());
        self.set_in(&mut settings);
        self.check_deduplication(&settings)?;
        let limits = match arguments {
            Some(arguments) => {
                self.write_arguments(arguments);
                settings.stored_limits()
            }
            None => native_limits(&settings)?,
        };
        let QueueLimits { max_priority, retries, .. } = options.limits;
        options.limits = QueueLimits { max_priority, retries, ..limits };
        options.dead_letters = settings.dead_letters();
        options.lifetime.expires_ms = settings.count(key::EXPIRES);
        Ok(())
    }

    fn get(&self, key: &str) -> Option<&Value> {
        self.values.iter().find(|(name, _)| *name == key).map(|(_, value)| value)
    }

    fn set_in(&self, settings: &mut Settings) {
        for (key, value) in &self.values {
            settings.set(key, value.clone());
        }
    }

    fn check_deduplication(&self, updated: &Settings) -> Result<(), &'static str> {
        if !self.has(key::CACHE_TTL) && !self.has(key::CACHE_SIZE) {
            Ok(())
        } else if !updated.flag(key::DEDUPLICATION) {
            Err("the queue was not declared to deduplicate; set the window with a policy")
        } else if updated.has(key::CACHE_SIZE) && !updated.has(key::CACHE_TTL) {
            Err("cache-size needs cache-ttl; set both, or remove both")
        } else {
            Ok(())
        }
    }

    fn write_arguments(&self, arguments: &mut Arguments) {
        for (key, value) in &self.values {
            match value {
                Value::Null => arguments.remove(&argument(key)),
                value => arguments.insert(argument(key), value.clone()),
            };
        }
    }
}

/// Whether an update can change or remove the queue argument of this name.
#[must_use]
pub fn is_updatable_argument(name: &str) -> bool {
    let is_updatable = |key| UPDATABLE_KEYS.contains(&key) || RETRY_KEYS.contains(&key);
    name == DEFAULT_EXPIRES_ARGUMENT
        || Spec::of_argument(name).is_some_and(|it| is_updatable(it.key))
}

/// The declared values of the [`UPDATABLE_KEYS`] that are set, in the form of an update.
#[must_use]
pub fn updatable_values(options: &QueueOptions, arguments: Option<&Arguments>) -> Arguments {
    let mut values = declared_settings(options, arguments).to_json();
    values.retain(|key, _| UPDATABLE_KEYS.contains(&key.as_str()));
    if let Some(delays) = options.limits.retries {
        values.insert(RETRIES.to_owned(), retries_json(delays));
    }
    values
}

/// The value of [`RETRIES`] for these delays.
#[must_use]
pub fn retries_json(delays: RetryDelays) -> Value {
    let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
    json!({
        "first_ms": first_ms, "factor_percent": factor_percent,
        "jitter_percent": jitter_percent, "most_ms": most_ms,
    })
}

pub(super) fn parse_object(text: &str) -> Result<Map<String, Value>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("the update has {} bytes; {TEXT_BYTES_MAX} are allowed", text.len()));
    }
    serde_json::from_str(text).map_err(|error| format!("the update is no JSON object: {error}"))
}

pub(super) fn not_updatable(name: &str) -> String {
    format!("{name:?} cannot be updated; these can: {}", UPDATABLE_KEYS.join(", "))
}

pub(super) fn argument(key: &str) -> String {
    format!("{ARGUMENT_PREFIX}{key}")
}

/// The options that somebody chose. The default delivery limit is not among them, so that it ends
/// with the dead-letter exchange instead of discarding messages.
fn declared_settings(options: &QueueOptions, arguments: Option<&Arguments>) -> Settings {
    let Some(arguments) = arguments else { return Settings::of_options(options) };
    let settings = Settings::of_declaration(options, arguments);
    match arguments.contains_key(&argument(key::DELIVERY_LIMIT)) {
        true => settings,
        false => settings.without_implied_delivery_limit(),
    }
}

/// Refuses the values that only arguments can state.
fn native_limits(settings: &Settings) -> Result<QueueLimits, &'static str> {
    if settings.count(key::DELIVERY_LIMIT) == Some(0) {
        return Err("delivery-limit is 0; a native queue needs at least 1, or -1 for no limit");
    }
    if settings.text(key::OVERFLOW) == Some("reject-publish-dlx") {
        return Err("a native queue cannot have reject-publish-dlx; use reject-publish");
    }
    if settings.text(key::DEAD_LETTER_STRATEGY) == Some("at-most-once") {
        return Err("a native queue keeps its dead letters, so it cannot have at-most-once");
    }
    Ok(settings.limits())
}

/// A field that `given` omits keeps its current value. A default maximum follows the first delay,
/// so that a declaration with only that delay matches the result.
fn merged_retries(
    current: Option<RetryDelays>,
    given: &Value,
) -> Result<Option<RetryDelays>, String> {
    let fields = match given {
        Value::Null => return Ok(None),
        Value::Object(fields) => fields,
        _ => return Err("retries must be an object or null".to_owned()),
    };
    if current.is_none() && !fields.contains_key("first_ms") {
        return Err("the queue has no retry delays yet; also give the first delay".to_owned());
    }
    let mut delays = current.unwrap_or(DEFAULT_RETRIES);
    if delays.most_ms == delays.first_ms.max(DEFAULT_RETRIES.most_ms) {
        delays.most_ms = DEFAULT_RETRIES.most_ms;
    }
    for (name, value) in fields {
        match name.as_str() {
            "first_ms" => delays.first_ms = retry_field(name, value)?,
            "factor_percent" => delays.factor_percent = retry_field(name, value)?,
            "jitter_percent" => delays.jitter_percent = retry_field(name, value)?,
            "most_ms" => delays.most_ms = retry_field(name, value)?,
            _ => {
                return Err(format!(
                    "retries has no field {name:?}; use first_ms, factor_percent, jitter_percent \
                     or most_ms"
                ));
            }
        }
    }
    if !fields.contains_key("most_ms") {
        delays.most_ms = delays.most_ms.max(delays.first_ms);
    }
    Ok(Some(delays))
}

fn retry_field<N: TryFrom<u64>>(name: &str, value: &Value) -> Result<N, String> {
    let number = value.as_u64().and_then(|number| N::try_from(number).ok());
    number.ok_or_else(|| format!("retries.{name} is {value}; it must be an integer in its range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(
        options: &mut QueueOptions,
        arguments: Option<&mut Arguments>,
        values: &Value,
    ) -> Result<(), String> {
        Update::parse(&values.to_string())?.apply(options, arguments)
    }

    fn dead_letters_to(exchange: Option<&str>) -> Value {
        json!({"dead-letter-exchange": exchange, "dead-letter-routing-key": null})
    }

    #[test]
    fn retry_fields_that_are_omitted_keep_their_values() {
        let mut options = QueueOptions::default();
        apply(&mut options, None, &json!({"retries": {"first_ms": 5, "jitter_percent": 0}}))
            .unwrap();
        apply(&mut options, None, &json!({"retries": {"first_ms": 900_000}})).unwrap();
        let expected = RetryDelays {
            first_ms: 900_000,
            most_ms: 900_000,
            jitter_percent: 0,
            ..DEFAULT_RETRIES
        };
        assert_eq!(options.limits.retries, Some(expected));
    }

    #[test]
    fn default_maximum_follows_the_first_delay_and_a_chosen_one_stays() {
        let mut options = QueueOptions::default();
        for (retries, most_ms) in [
            (json!({"first_ms": 3_600_000}), 3_600_000),
            (json!({"jitter_percent": 0}), 3_600_000),
            (json!({"first_ms": 30_000}), 600_000),
            (json!({"most_ms": 900_000}), 900_000),
            (json!({"first_ms": 5}), 900_000),
        ] {
            apply(&mut options, None, &json!({"retries": retries})).unwrap();
            assert_eq!(options.limits.retries.unwrap().most_ms, most_ms, "{retries}");
        }
    }

    #[test]
    fn stored_queue_gains_a_strategy_and_loses_the_default_limit_with_its_exchange() {
        let mut options = QueueOptions::default();
        let mut arguments = Map::new();
        let strategy = json!({"dead-letter-strategy": "at-least-once"});
        apply(&mut options, Some(&mut arguments), &strategy).unwrap();
        apply(&mut options, Some(&mut arguments), &dead_letters_to(Some("dead"))).unwrap();
        assert_eq!(options.limits.delivery_limit, Some(20));
        assert_eq!(arguments["x-dead-letter-strategy"], "at-least-once");
        apply(&mut options, Some(&mut arguments), &dead_letters_to(None)).unwrap();
        assert_eq!(options, QueueOptions::default());
    }

    #[test]
    fn invalid_updates_are_refused_with_the_reason() {
        for (values, reason) in [
            (json!([]), "no JSON object"),
            (json!({"max-priority": 3}), "cannot be updated"),
            (json!({"max-length": "many"}), "must be an integer"),
            (json!({"dead-letter-routing-key": "k"}), "change together"),
            (json!({"cache-ttl": 5}), "not declared to deduplicate"),
            (json!({"dead-letter-strategy": "at-most-once"}), "keeps its dead letters"),
            (json!({"delivery-limit": 0}), "-1 for no limit"),
            (json!({"retries": {"most_ms": 5}}), "the first delay"),
            (json!({"retries": {"first_ms": 5, "jitter_percent": 256}}), "in its range"),
            (json!({"overflow": "x".repeat(TEXT_BYTES_MAX)}), "are allowed"),
        ] {
            let error = apply(&mut QueueOptions::default(), None, &values).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
