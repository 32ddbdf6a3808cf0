//! Overridden keys: what a policy sets in vain, because another value applies to the queue.

use super::spec::Rule;
use super::{Declaration, Ignored, PolicySettings, Settings, Spec, key};

/// Starts the name under which a queue lists an overridden key among what it ignores.
pub const OVERRIDDEN_PREFIX: &str = "policy key ";

impl Declaration {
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
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::QueueType;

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
