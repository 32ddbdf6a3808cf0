//! An update of a queue's declaration: new values for the options that can change in place. The
//! broker and the preview both apply it with this code.

use std::collections::BTreeMap;

use bellwether_protocol::client::{DeadLetters, QueueLimits, QueueOptions};
use serde_json::{Value, json};

use super::native::further_object;
use super::{
    ARGUMENT_PREFIX, DEFAULT_EXPIRES_ARGUMENT, Object, RETRIES, RETRY_KEYS, SPECS, Settings, Spec,
    is_further, key, value_text,
};

/// The longest JSON text of an update. One with the longest names takes about a quarter of it.
const TEXT_BYTES_MAX: usize = 16 * 1024;

/// Valid new values by key. `null` removes an option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    values: BTreeMap<&'static str, Value>,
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
    pub fn read(entries: &Object) -> Result<Update, String> {
        let mut values = BTreeMap::new();
        for (name, value) in entries.iter().filter(|(name, _)| *name != RETRIES) {
            let spec = Spec::of_key(name).filter(|spec| spec.is_updatable);
            let spec = spec.ok_or_else(|| not_updatable(name))?;
            let value = match value {
                Value::Null => Value::Null,
                value => spec.kind.read(value).map_err(|problem| format!("{name} {problem}"))?,
            };
            values.insert(spec.key, value);
        }
        match (values.get(key::DEAD_LETTER_EXCHANGE), values.get(key::DEAD_LETTER_KEY)) {
            // The permission to send dead letters depends on both.
            (Some(_), None) | (None, Some(_)) => {
                Err("dead-letter-exchange and dead-letter-routing-key change together; give both"
                    .to_owned())
            }
            (Some(Value::Null), Some(Value::String(_))) => {
                Err("dead-letter-routing-key needs a dead-letter-exchange; set one".to_owned())
            }
            _ => Ok(Update { values, retries: entries.get(RETRIES).cloned() }),
        }
    }

    /// Whether the update sets or removes the option, which is not [`RETRIES`].
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.values.contains_key(key)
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
        mut arguments: Option<&mut Object>,
    ) -> Result<(), String> {
        let mut settings = declared_settings(options, arguments.as_deref());
        if let Some(given) = &self.retries {
            settings.merge_retries(given)?;
        }
        self.set_in(&mut settings);
        self.check_deduplication(&settings)?;
        let limits = match arguments {
            Some(_) => settings.stored_limits(),
            None => native_limits(&settings)?,
        };
        let QueueLimits { max_priority, mut retries, .. } = options.limits;
        let mut changed = Vec::from_iter(self.values.keys().copied());
        if self.retries.is_some() || changed.iter().any(|key| RETRY_KEYS.contains(key)) {
            changed.extend(RETRY_KEYS);
            retries = settings.whole_backoff();
            if retries.is_some() {
                settings.set_backoff(None);
            }
        }
        for key in changed {
            store(key, settings.values.get(key), options, arguments.as_deref_mut());
        }
        options.limits = QueueLimits { max_priority, retries, ..limits };
        options.dead_letters = settings.dead_letters();
        options.lifetime.expires_ms = settings.count(key::EXPIRES);
        Ok(())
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
}

/// Checks the `further` options of a declaration, and moves each to where an update would put it.
///
/// # Errors
/// What is wrong with the first invalid one.
pub fn settle_further(
    options: &mut QueueOptions,
    arguments: Option<&mut Object>,
) -> Result<(), String> {
    let further = further_object(&std::mem::take(&mut options.further));
    if let Some(name) = further.keys().find(|name| !is_further(name)) {
        let known = Vec::from_iter(updatable_keys().filter(|key| is_further(key))).join(", ");
        return Err(format!("the option '{name:.80}' cannot be set by name; these can: {known}"));
    }
    if further.is_empty() { Ok(()) } else { Update::read(&further)?.apply(options, arguments) }
}

/// Whether an update can change or remove the queue argument of this name.
#[must_use]
pub fn is_updatable_argument(name: &str) -> bool {
    name == DEFAULT_EXPIRES_ARGUMENT || Spec::of_argument(name).is_some_and(|it| it.is_updatable)
}

/// The declared values that an update can change, in the form of an update.
#[must_use]
pub fn updatable_values(options: &QueueOptions, arguments: Option<&Object>) -> Object {
    let mut settings = declared_settings(options, arguments);
    settings.values.retain(|key, _| updatable_keys().any(|updatable| updatable == *key));
    settings.set(RETRIES, json!(settings.backoff()));
    settings.to_json()
}

pub(super) fn updatable_keys() -> impl Iterator<Item = &'static str> {
    SPECS.iter().filter(|spec| spec.is_updatable).map(|spec| spec.key).chain([RETRIES])
}

pub(super) fn parse_object(text: &str) -> Result<Object, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("the update has {} bytes; {TEXT_BYTES_MAX} are allowed", text.len()));
    }
    serde_json::from_str(text).map_err(|error| format!("the update is no JSON object: {error}"))
}

pub(super) fn not_updatable(name: &str) -> String {
    let known = Vec::from_iter(updatable_keys()).join(", ");
    format!("{name:?} cannot be updated; these can: {known}")
}

/// Sets or removes an option where no field holds it.
fn store(key: &str, value: Option<&Value>, options: &mut QueueOptions, all: Option<&mut Object>) {
    let name = format!("{ARGUMENT_PREFIX}{key}");
    match (all, value) {
        (Some(arguments), Some(value)) => drop(arguments.insert(name, value.clone())),
        (Some(arguments), None) => drop(arguments.remove(&name)),
        (None, Some(value)) if is_further(key) => {
            *options = std::mem::take(options).with_option(key, value_text(value));
        }
        (None, _) => options.further.retain(|(name, _)| name != key),
    }
}

/// The options that somebody chose. The default delivery limit is not among them, so that it ends
/// with the dead-letter exchange instead of discarding messages.
fn declared_settings(options: &QueueOptions, arguments: Option<&Object>) -> Settings {
    let settings = Settings::of_declaration(options, arguments);
    match arguments.is_none_or(|all| all.contains_key("x-delivery-limit")) {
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

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::RetryDelays;
    use serde_json::json;

    use super::*;
    use crate::DEFAULT_RETRIES;

    fn apply(
        options: &mut QueueOptions,
        arguments: Option<&mut Object>,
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
        let mut arguments = Object::new();
        let strategy = json!({"dead-letter-strategy": "at-least-once"});
        apply(&mut options, Some(&mut arguments), &strategy).unwrap();
        apply(&mut options, Some(&mut arguments), &dead_letters_to(Some("dead"))).unwrap();
        assert_eq!(options.limits.delivery_limit, Some(20));
        assert_eq!(arguments["x-dead-letter-strategy"], "at-least-once");
        apply(&mut options, Some(&mut arguments), &dead_letters_to(None)).unwrap();
        assert_eq!(options, QueueOptions::default());
    }

    #[test]
    fn retry_keys_and_a_backoff_replace_each_other() {
        let mut options = QueueOptions::default();
        apply(&mut options, None, &json!({"retries": {"first_ms": 5}})).unwrap();
        apply(&mut options, None, &json!({"delayed-retry-min": 7})).unwrap();
        assert_eq!(options.limits.retries, Some(RetryDelays { first_ms: 7, ..DEFAULT_RETRIES }));
        assert!(options.further.is_empty());
        apply(&mut options, None, &json!({"delayed-retry-type": "failed"})).unwrap();
        assert_eq!((options.limits.retries, options.further.len()), (None, RETRY_KEYS.len()));
        apply(&mut options, None, &json!({"retries": {"first_ms": 9}})).unwrap();
        apply(&mut options, None, &json!({"delayed-retry-factor": null})).unwrap();
        apply(&mut options, None, &json!({"retries": {"most_ms": 90}})).unwrap();
        let linear = json!({
            "delayed-retry-type": "failed", "delayed-retry-min": 9, "delayed-retry-max": 90,
            "delayed-retry-jitter": 0.1,
        });
        assert_eq!(json!(updatable_values(&options, None)), linear);
        let (before, values) = (options.clone(), updatable_values(&options, None));
        apply(&mut options, None, &values.into()).unwrap();
        assert_eq!(options, before);
        apply(&mut options, None, &json!({"retries": null})).unwrap();
        assert_eq!(options, QueueOptions::default());
    }

    #[test]
    fn only_options_without_a_field_are_set_by_name() {
        let named = |key, value| QueueOptions::default().with_option(key, value);
        let (mut options, mut arguments) = (named("consumer-timeout", "5"), Object::new());
        settle_further(&mut options, Some(&mut arguments)).unwrap();
        assert_eq!(json!(arguments), json!({"x-consumer-timeout": 5}));
        assert_eq!(options, QueueOptions::default());
        for (key, reason) in [("dead-letter-exchange", "by name"), ("consumer-timeout", "integer")]
        {
            let error = settle_further(&mut named(key, "dead"), None).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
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
