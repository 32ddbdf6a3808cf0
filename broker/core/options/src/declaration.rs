//! A queue's declaration, and how it combines with the policies into the options in effect.

use bellwether_protocol::client::{QueueOptions, RetryDelays};
use bellwether_protocol::unroutable::Unroutable;
use serde_json::Value;

use super::spec::Rule;
use super::{
    BY_MESSAGE_ID, DEDUPLICATION_KEYS, DEFAULT_DELIVERY_LIMIT, Ignored, Object, PolicySettings,
    QueueType, RETRY_KEYS, Settings, Spec, UPSTREAM_KEYS, key,
};

/// The argument of a queue whose `x-expires` is the broker's default, which a policy may also raise.
pub const DEFAULT_EXPIRES_ARGUMENT: &str = "x-bellwether-default-expires";

/// Starts the name under which a queue lists an overridden key among what it ignores.
pub const OVERRIDDEN_PREFIX: &str = "policy key ";

const IN_ORDER: &str = "a single active consumer receives messages in order";

/// What a queue does follows from its declaration and its policies alone.
#[derive(Clone, Debug)]
pub struct Declaration {
    pub kind: QueueType,
    pub settings: Settings,
    has_default_expiry: bool,
}

impl Declaration {
    /// Reads the stored form. A native queue has no `arguments`.
    #[must_use]
    pub fn new(kind: QueueType, options: &QueueOptions, arguments: Option<&Object>) -> Declaration {
        Declaration {
            kind,
            settings: Settings::of_declaration(options, arguments),
            has_default_expiry: arguments
                .is_some_and(|it| it.contains_key(DEFAULT_EXPIRES_ARGUMENT)),
        }
    }

    /// The options in effect, key by key, without defaults. The caller has chosen policies that
    /// apply to the queue: see [`PolicySettings::foreign_key`].
    #[must_use]
    pub fn in_effect(&self, policy: &PolicySettings, operator: &PolicySettings) -> Settings {
        let mut effective = self.under_policy(policy);
        effective.disable_incomplete_deduplication(self.kind);
        // An operator policy never raises a limit. Its `overflow` takes the place of the policy's.
        for (&key, given) in &operator.settings.values {
            let operator_wins = if key == key::OVERFLOW {
                self.kind == QueueType::Quorum || !self.settings.has(key)
            } else {
                effective.values.get(key).is_none_or(|own| size(given) < size(own))
            };
            if operator_wins {
                effective.set(key, given.clone());
                effective.origins.insert(key, "operator policy");
            }
        }
        effective.ignored.extend_from_slice(&operator.settings.ignored);
        effective
    }

    /// The first step of [`Declaration::in_effect`].
    #[must_use]
    pub fn under_policy(&self, policy: &PolicySettings) -> Settings {
        let mut effective = self.settings.clone();
        let replaces_delays = self.keeps_delays(policy).is_none() && policy.backoff().is_some();
        if replaces_delays {
            effective.set_backoff(None);
        }
        for (&key, given) in &policy.settings.values {
            let own = effective.values.get(key);
            match self.declines(key, policy) {
                Some(reason) if own.is_none() => effective.ignore(key, reason),
                None if self.policy_wins(key, own, given, policy) => {
                    effective.set(key, given.clone());
                    effective.origins.insert(key, "policy");
                }
                Some(_) | None => {}
            }
        }
        effective.ignored.extend_from_slice(&policy.settings.ignored);
        disable_incomplete(self.kind, &mut effective);
        effective
    }

    /// The keys of `policy` that have lost to another value. `effective` already lists the keys that
    /// it has disabled.
    #[must_use]
    pub fn overridden_keys(&self, policy: &PolicySettings, effective: &Settings) -> Vec<Ignored> {
        let declared = &self.settings;
        let overridden = policy.settings.values.iter().filter_map(|(&key, given)| {
            let is_limit = Spec::of_key(key)
                .is_some_and(|spec| matches!(spec.rule, Rule::Smaller | Rule::PolicyOnStream));
            let reason = match effective.values.get(key) {
                Some(value) if value == given => return None,
                Some(value) if declared.values.get(key) != Some(value) => "an operator policy",
                Some(_) if is_limit => "the queue's own lower limit",
                Some(_) => "the queue's own value",
                None if key == key::DEAD_LETTER_KEY && declared.has(key::DEAD_LETTER_EXCHANGE) => {
                    "the queue's own dead-letter exchange"
                }
                None => return None,
            };
            Some(Ignored { name: key.to_owned(), reason: format!("{reason} overrides it") })
        });
        overridden.collect()
    }

    /// The backoff in effect. A policy's also delays the requeues that the queue's own type of
    /// retry leaves out.
    #[must_use]
    pub fn backoff(&self, policy: &PolicySettings, effective: &Settings) -> Option<RetryDelays> {
        let is_ordered = self.settings.flag(key::SINGLE_ACTIVE_CONSUMER);
        effective.backoff().or(policy.backoff().filter(|_| !is_ordered))
    }

    /// The delivery limit of a queue that sets none, given its options in effect.
    #[must_use]
    pub fn default_delivery_limit(&self, effective: &Settings) -> Option<u32> {
        let applies = self.kind != QueueType::Classic
            && effective.has(key::DEAD_LETTER_EXCHANGE)
            && !effective.has(key::DELIVERY_LIMIT);
        applies.then_some(DEFAULT_DELIVERY_LIMIT)
    }

    /// The fate of a dead letter without a route. A classic queue takes `at-most-once` even from a
    /// policy that it skips.
    #[must_use]
    pub fn unroutable(&self, effective: &Settings, skips_at_most_once: bool) -> Unroutable {
        if self.kind == QueueType::Native || !effective.has(key::DEAD_LETTER_EXCHANGE) {
            return Unroutable::Wait;
        }
        match effective.text(key::DEAD_LETTER_STRATEGY) {
            Some("at-least-once") => Unroutable::Wait,
            None if !skips_at_most_once => Unroutable::KeepFailures,
            Some(_) | None => Unroutable::Drop,
        }
    }

    /// Why the queue takes this key of the policy in no case.
    fn declines(&self, key: &str, policy: &PolicySettings) -> Option<&'static str> {
        if RETRY_KEYS.contains(&key) {
            return self.keeps_delays(policy);
        }
        // A window that is meant for resends would drop new messages that reuse a header's key.
        let is_by_id = |all: &Settings| all.text(key::DEDUPLICATE_BY) == Some(BY_MESSAGE_ID);
        let keeps_header_keys = DEDUPLICATION_KEYS.contains(&key)
            && self.settings.flag(key::DEDUPLICATION)
            && !is_by_id(&self.settings)
            && is_by_id(&policy.settings);
        keeps_header_keys.then_some("the queue was declared to deduplicate by a header")
    }

    /// A backoff is one option, so it mixes with no other retry options.
    fn keeps_delays(&self, policy: &PolicySettings) -> Option<&'static str> {
        let (own, gives_backoff) = (&self.settings, policy.backoff().is_some());
        if own.backoff().is_some() || gives_backoff && own.retry_delays().is_some() {
            return Some("the queue was declared with retry delays");
        }
        (gives_backoff && own.flag(key::SINGLE_ACTIVE_CONSUMER)).then_some(IN_ORDER)
    }

    fn policy_wins(
        &self,
        key: &str,
        own: Option<&Value>,
        given: &Value,
        policy: &PolicySettings,
    ) -> bool {
        // Natively, the dead-letter exchange and its routing key are one option.
        let keeps_own_key = (self.kind == QueueType::Native || policy.is_native)
            && self.settings.has(key::DEAD_LETTER_EXCHANGE);
        match (own, Spec::of_key(key).map(|spec| spec.rule)) {
            _ if key == key::EXPIRES && self.has_default_expiry => true,
            (None, _) => !(key == key::DEAD_LETTER_KEY && keeps_own_key),
            (Some(_), Some(Rule::PolicyOnStream)) if self.kind == QueueType::Stream => true,
            (Some(own), Some(Rule::Smaller | Rule::PolicyOnStream)) => size(given) < size(own),
            (Some(_), Some(Rule::PolicyOnQuorum)) => self.kind == QueueType::Quorum,
            (Some(_), Some(Rule::Declared) | None) => false,
        }
    }
}

/// A negative limit is no limit.
fn size(limit: &Value) -> u64 {
    limit.as_u64().unwrap_or(u64::MAX)
}

/// Disables the options that depend on a missing one, or that conflict with the queue's type.
fn disable_incomplete(kind: QueueType, settings: &mut Settings) {
    if kind != QueueType::Stream {
        settings.disable(key::MAX_AGE, "the queue is not a stream");
    } else {
        for key in UPSTREAM_KEYS {
            settings.disable(key, "a stream cannot be federated; use a shovel");
        }
    }
    if kind != QueueType::Quorum {
        settings.disable(key::IGNORE_PRIORITIES, "the queue is not a quorum queue");
    } else if settings.has(key::MAX_PRIORITY) {
        settings.disable(key::IGNORE_PRIORITIES, "the queue has a highest priority of its own");
    }
    if !settings.has(key::DEAD_LETTER_EXCHANGE) {
        for key in [key::DEAD_LETTER_KEY, key::DEAD_LETTER_STRATEGY] {
            settings.disable(key, "the queue has no dead-letter exchange");
        }
    }
    if kind == QueueType::Native {
        if settings.text(key::DEAD_LETTER_STRATEGY) == Some("at-most-once") {
            settings.disable(key::DEAD_LETTER_STRATEGY, "a native queue keeps its dead letters");
        }
        if settings.flag(key::SINGLE_ACTIVE_CONSUMER) {
            settings.disable(key::RETRY_TYPE, IN_ORDER);
            settings.disable(key::RETRY_FACTOR, IN_ORDER);
        }
    }
    if settings.enables_retries() && !settings.has(key::RETRY_MIN) {
        settings.disable(key::RETRY_TYPE, "delayed-retry-min is not set");
        settings.disable(key::RETRY_FACTOR, "delayed-retry-min is not set");
    }
    if !settings.enables_retries() {
        for key in RETRY_KEYS.into_iter().filter(|key| *key != key::RETRY_TYPE) {
            settings.disable(key, "delayed retry is not enabled");
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::{Policy, PolicyDetails, PolicyOptions};
    use serde_json::json;

    use super::*;
    use crate::DEFAULT_RETRIES;

    const OWN: RetryDelays = RetryDelays { first_ms: 5, ..DEFAULT_RETRIES };
    const GIVEN: RetryDelays = RetryDelays { first_ms: 9, jitter_percent: 0, ..DEFAULT_RETRIES };

    fn native_policy() -> PolicySettings {
        let mut options = PolicyOptions::default();
        options.limits.retries = Some(GIVEN);
        let (name, pattern) = ("p".parse().unwrap(), ".*".to_owned());
        PolicySettings::of(&PolicyDetails::from(Policy { name, pattern, priority: 0, options }))
    }

    fn classic(arguments: &Value, retries: Option<RetryDelays>) -> Declaration {
        let mut options = QueueOptions::default();
        options.limits.retries = retries;
        options.single_active_consumer = arguments["x-single-active-consumer"] == true;
        Declaration::new(QueueType::Classic, &options, arguments.as_object())
    }

    #[test]
    fn a_backoff_mixes_with_no_other_retry_options() {
        let linear = json!({"x-delayed-retry-type": "failed", "x-delayed-retry-min": 7});
        let failed = json!({"delayed-retry-type": "failed", "delayed-retry-min": 7});
        let linear_policy = PolicySettings::of_definition(failed.as_object().unwrap());
        for (declaration, policy, backoff, retry_type) in [
            (classic(&json!({}), Some(OWN)), linear_policy, Some(OWN), None),
            (classic(&json!({}), Some(OWN)), native_policy(), Some(OWN), None),
            (classic(&json!({}), None), native_policy(), Some(GIVEN), None),
            (classic(&json!({"x-delayed-retry-min": 7}), None), native_policy(), Some(GIVEN), None),
            (classic(&linear, None), native_policy(), Some(GIVEN), Some("failed")),
            (
                classic(&json!({"x-single-active-consumer": true}), None),
                native_policy(),
                None,
                None,
            ),
        ] {
            let effective = declaration.under_policy(&policy);
            assert_eq!(declaration.backoff(&policy, &effective), backoff, "{declaration:?}");
            assert_eq!(effective.text(key::RETRY_TYPE), retry_type, "{declaration:?}");
            assert_eq!(effective.has(key::RETRY_FACTOR), backoff.is_some() && retry_type.is_none());
        }
    }

    #[test]
    fn each_inherited_value_names_its_origin() {
        let policy = |all: Value| PolicySettings::of_definition(all.as_object().unwrap());
        let effective = classic(&json!({"x-consumer-timeout": 5}), None).in_effect(
            &policy(json!({"consumer-timeout": 9, "max-length": 9, "expires": 9})),
            &policy(json!({"max-length": 1})),
        );
        let expected = json!({"expires": "policy", "max-length": "operator policy"});
        assert_eq!(json!(effective.origins()), expected);
    }

    #[test]
    fn only_keys_that_lose_to_another_value_are_listed() {
        let policy = |all: Value| PolicySettings::of_definition(all.as_object().unwrap());
        let own = json!({
            "max-length": 5, "message-ttl": 9, "expires": 7, "dead-letter-exchange": "mine",
        });
        let mut declared = Declaration::new(QueueType::Native, &Default::default(), None);
        declared.settings = policy(own).settings;
        let given = policy(json!({
            "max-length": 6, "message-ttl": 8, "expires": 7, "max-length-bytes": 99,
            "dead-letter-exchange": "other", "dead-letter-routing-key": "k",
        }));
        let effective = declared.in_effect(&given, &policy(json!({"max-length-bytes": 1})));
        let found = declared.overridden_keys(&given, &effective);
        assert_eq!(
            Vec::from_iter(found.iter().map(|one| format!("{}: {}", one.name, one.reason))),
            [
                "dead-letter-exchange: the queue's own value overrides it",
                "dead-letter-routing-key: the queue's own dead-letter exchange overrides it",
                "max-length: the queue's own lower limit overrides it",
                "max-length-bytes: an operator policy overrides it",
            ]
        );
    }
}
