//! Overridden keys: what a policy sets in vain, because another value applies to the queue.

use bellwether_protocol::client::QueueOptions;

use super::spec::Rule;
use super::{Ignored, PolicySettings, Settings, Spec, key};

/// Starts the name under which a queue lists an overridden key among what it ignores.
pub const OVERRIDDEN_PREFIX: &str = "policy key ";

/// The argument of a queue whose `x-expires` is the broker's default, which a policy may also raise.
pub const DEFAULT_EXPIRES_ARGUMENT: &str = "x-bellwether-default-expires";

/// A native policy's retry delays have no key, so they go by their flag.
const RETRY_DELAY: &str = "retry-delay";

const BY_OWN_VALUE: &str = "the queue's own value overrides it";
const BY_OWN_LIMIT: &str = "the queue's own lower limit overrides it";

/// The keys of `policy` that have lost to another value. `options` and `declared` are the queue's
/// own, and `effective` already lists the keys that it has disabled.
#[must_use]
pub fn overridden_keys(
    options: &QueueOptions,
    declared: &Settings,
    policy: &PolicySettings,
    effective: &Settings,
) -> Vec<Ignored> {
    let mut found = Vec::new();
    let mut add = |key: &str, reason: &str| {
        found.push(Ignored { name: key.to_owned(), reason: reason.to_owned() });
    };
    for (&key, given) in &policy.settings.values {
        let is_limit = Spec::of_key(key)
            .is_some_and(|spec| matches!(spec.rule, Rule::Smaller | Rule::PolicyOnStream));
        match effective.values.get(key) {
            Some(value) if value == given => {}
            Some(value) if declared.values.get(key) == Some(value) => {
                add(key, if is_limit { BY_OWN_LIMIT } else { BY_OWN_VALUE });
            }
            Some(_) => add(key, "an operator policy overrides it"),
            None if key == key::DEAD_LETTER_KEY && declared.has(key::DEAD_LETTER_EXCHANGE) => {
                add(key, "the queue's own dead-letter exchange overrides it");
            }
            None => {}
        }
    }
    if let Some(given) = policy.retries {
        match options.limits.retries {
            Some(own) if own != given => add(RETRY_DELAY, BY_OWN_VALUE),
            None if options.single_active_consumer => {
                add(RETRY_DELAY, "a single active consumer receives messages in order");
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{QueueType, cap, resolve};

    #[test]
    fn only_keys_that_lose_to_another_value_are_listed() {
        let policy = |all: Value| PolicySettings::of_definition(all.as_object().unwrap());
        let own = json!({
            "max-length": 5, "message-ttl": 9, "expires": 7, "dead-letter-exchange": "mine",
        });
        let declared = policy(own).settings;
        let given = policy(json!({
            "max-length": 6, "message-ttl": 8, "expires": 7, "max-length-bytes": 99,
            "dead-letter-exchange": "other", "dead-letter-routing-key": "k",
        }));
        let mut effective = resolve(QueueType::Native, &declared, &given);
        cap(QueueType::Native, &declared, &policy(json!({"max-length-bytes": 1})), &mut effective);
        let found = overridden_keys(&QueueOptions::default(), &declared, &given, &effective);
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
