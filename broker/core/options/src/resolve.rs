//! Combines a declaration and a policy into the options in effect.

use serde_json::Value;

use super::spec::Rule;
use super::{
    BY_MESSAGE_ID, DEDUPLICATION_KEYS, DEFAULT_DELIVERY_LIMIT, PolicySettings, QueueType,
    RETRY_KEYS, Settings, Spec, UPSTREAM_KEYS, key,
};

/// The options in effect, key by key, without defaults. The caller has chosen a policy that applies
/// to the queue: see [`PolicySettings::foreign_key`].
#[must_use]
pub fn resolve(kind: QueueType, declared: &Settings, policy: &PolicySettings) -> Settings {
    // Natively, the dead-letter exchange and its routing key are one option.
    let keeps_own_key =
        (kind == QueueType::Native || policy.is_native) && declared.has(key::DEAD_LETTER_EXCHANGE);
    // A window that is meant for resends would drop new messages that reuse a header's key.
    let is_by_id = |settings: &Settings| settings.text(key::DEDUPLICATE_BY) == Some(BY_MESSAGE_ID);
    let keeps_header_keys =
        declared.flag(key::DEDUPLICATION) && !is_by_id(declared) && is_by_id(&policy.settings);
    let mut effective = declared.clone();
    for (&key, given) in &policy.settings.values {
        if keeps_header_keys && DEDUPLICATION_KEYS.contains(&key) && !declared.has(key) {
            effective.ignore(key, "the queue was declared to deduplicate by a header");
            continue;
        }
        let policy_wins = match (declared.values.get(key), Spec::of_key(key).map(|spec| spec.rule))
        {
            (None, _) => !(key == key::DEAD_LETTER_KEY && keeps_own_key),
            (Some(_), Some(Rule::PolicyOnStream)) if kind == QueueType::Stream => true,
            (Some(own), Some(Rule::Smaller | Rule::PolicyOnStream)) => size(given) < size(own),
            (Some(_), Some(Rule::PolicyOnQuorum)) => kind == QueueType::Quorum,
            (Some(_), Some(Rule::Declared) | None) => false,
        };
        if policy_wins {
            effective.set(key, given.clone());
        }
    }
    effective.ignored.extend_from_slice(&policy.settings.ignored);
    disable_incomplete(kind, &mut effective);
    effective
}

/// Applies an operator policy to the result of [`resolve`]. It never raises a limit that the
/// declaration or the policy has set. Its `overflow` takes the place of the policy's.
pub fn cap(
    kind: QueueType,
    declared: &Settings,
    operator: &PolicySettings,
    effective: &mut Settings,
) {
    for (&key, given) in &operator.settings.values {
        let operator_wins = if key == key::OVERFLOW {
            kind == QueueType::Quorum || !declared.has(key)
        } else {
            effective.values.get(key).is_none_or(|own| size(given) < size(own))
        };
        if operator_wins {
            effective.set(key, given.clone());
        }
    }
    effective.ignored.extend_from_slice(&operator.settings.ignored);
}

/// The delivery limit of a queue that sets none, given its options in effect.
#[must_use]
pub fn default_delivery_limit(kind: QueueType, effective: &Settings) -> Option<u32> {
    let applies = kind != QueueType::Classic
        && effective.has(key::DEAD_LETTER_EXCHANGE)
        && !effective.has(key::DELIVERY_LIMIT);
    applies.then_some(DEFAULT_DELIVERY_LIMIT)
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
    // Like the native backoff, an exponential one delays every requeue.
    if settings.has(key::RETRY_FACTOR) && !settings.has(key::RETRY_TYPE) {
        settings.set(key::RETRY_TYPE, "all");
    }
    if kind == QueueType::Native {
        if settings.text(key::DEAD_LETTER_STRATEGY) == Some("at-most-once") {
            settings.disable(key::DEAD_LETTER_STRATEGY, "a native queue keeps its dead letters");
        }
        if settings.flag(key::SINGLE_ACTIVE_CONSUMER) {
            settings
                .disable(key::RETRY_TYPE, "a single active consumer receives messages in order");
        }
    }
    let is_enabled = |all: &Settings| all.text(key::RETRY_TYPE).is_some_and(|it| it != "disabled");
    if is_enabled(settings) && !settings.has(key::RETRY_MIN) {
        settings.disable(key::RETRY_TYPE, "delayed-retry-min is not set");
    }
    if !is_enabled(settings) {
        for key in RETRY_KEYS.into_iter().filter(|key| *key != key::RETRY_TYPE) {
            settings.disable(key, "delayed retry is not enabled");
        }
    }
}
