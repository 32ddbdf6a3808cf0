//! Where a policy or an operator policy applies.

use std::cmp::Reverse;
use std::sync::Arc;

use bellwether_client::admin::{ApplyTo, PolicyDetails};
use bellwether_coordinator::users::Pattern;
use bellwether_options::{Ignored, PolicySettings, integer, key, read_operator_definition};
use serde_json::Value;

use super::{DeclaredQueue, winner};
use crate::{Invalid, pattern, policy};

/// A policy or an operator policy, as far as it decides where it applies.
#[derive(Clone)]
pub struct Rule {
    pub name: String,
    pub(super) pattern: Arc<Pattern>,
    priority: i64,
    for_queues: Option<ApplyTo>,
    for_exchanges: bool,
    pub(super) settings: PolicySettings,
    keys: Vec<String>,
    pub is_operators: bool,
}

impl Rule {
    pub fn of_policy(details: &PolicyDetails) -> Result<Rule, Invalid> {
        let PolicyDetails { policy: native, apply_to, .. } = details;
        let implied = native.options.concerns_queues().then_some(ApplyTo::Queues);
        let keys = policy::definition(details).keys().cloned().collect();
        Ok(Rule {
            name: native.name.to_string(),
            pattern: compile(&native.pattern)?,
            priority: native.priority.into(),
            for_queues: apply_to.or(implied),
            for_exchanges: match apply_to {
                Some(apply_to) => matches!(apply_to, ApplyTo::All | ApplyTo::Exchanges),
                None => native.options.concerns_exchanges(),
            },
            settings: PolicySettings::of(details),
            keys,
            is_operators: false,
        })
    }

    /// `body` has RabbitMQ's form.
    pub fn of_operator_policy(name: &str, body: &Value) -> Result<Rule, Invalid> {
        let definition = read_operator_definition(&body["definition"]).map_err(Invalid)?;
        let apply_to = body["apply-to"].as_str().and_then(ApplyTo::from_name);
        Ok(Rule {
            name: name.to_owned(),
            pattern: compile(&pattern::to_native(body["pattern"].as_str().unwrap_or_default())?)?,
            priority: integer(&body["priority"]).unwrap_or(0),
            for_queues: apply_to.or(Some(ApplyTo::Queues)),
            for_exchanges: false,
            settings: PolicySettings::of_definition(&definition),
            keys: definition.keys().cloned().collect(),
            is_operators: true,
        })
    }

    pub fn noun(&self) -> &'static str {
        if self.is_operators { "operator policy" } else { "policy" }
    }

    /// The lowest value applies.
    pub fn rank(&self) -> (Reverse<i64>, &str) {
        (Reverse(self.priority), &self.name)
    }

    /// Whether its pattern matches, whatever it applies to.
    pub fn names(&self, name: &str) -> bool {
        self.pattern.permits(name)
    }

    pub fn matches_exchange(&self, name: &str) -> bool {
        self.for_exchanges && self.pattern.permits(name)
    }

    pub(super) fn sets_alternate_exchange(&self) -> bool {
        self.keys.iter().any(|key| key == "alternate-exchange")
    }

    /// Whether it has a key that can drop stored messages or delete a queue.
    pub fn sets_a_limit(&self) -> bool {
        let limits = [key::MAX_LENGTH, key::MAX_BYTES, key::MAX_AGE, key::EXPIRES, key::OVERFLOW];
        limits.into_iter().any(|key| self.settings.settings.has(key))
    }

    pub fn matches(&self, queue: DeclaredQueue<'_>) -> bool {
        self.selects(queue) && self.settings.foreign_key(queue.kind()).is_none()
    }

    /// A key that makes it skip a queue which it would otherwise match.
    pub fn unsupported_key(&self, queue: DeclaredQueue<'_>) -> Option<&'static str> {
        self.settings.foreign_key(queue.kind()).filter(|_| self.selects(queue))
    }

    /// The keys that have no effect on a queue which gets this policy. `rules` has the operator
    /// policies. Their own keys are caps, which are not meant to change every queue.
    pub fn keys_without_effect(&self, queue: DeclaredQueue<'_>, rules: &[Rule]) -> Vec<Ignored> {
        if self.is_operators {
            return Vec::new();
        }
        let (declaration, none) = (queue.declaration(), PolicySettings::default());
        let caps = winner(rules, true, |rule| rule.matches(queue)).map_or(&none, |it| &it.settings);
        let effective = declaration.in_effect(&self.settings, caps);
        let mut found = declaration.overridden_keys(&self.settings, &effective);
        let is_own = |one: &Ignored| self.settings.settings.has(&one.name);
        found.extend(effective.ignored.into_iter().filter(is_own));
        found
    }

    fn selects(&self, queue: DeclaredQueue<'_>) -> bool {
        let kind = queue.kind();
        self.for_queues.is_some_and(|apply_to| kind.is_among(queue.type_name, apply_to))
            && self.pattern.permits(queue.name.as_str())
            && self.settings.concerns(kind)
    }

    /// Whether setting it would replace `other`.
    pub fn replaces(&self, other: &Rule) -> bool {
        self.is_operators == other.is_operators && self.name == other.name
    }

    /// The keys of `other` that this one lacks, as a list.
    pub fn lacks_of(&self, other: &Rule) -> Option<String> {
        let lacking = other.keys.iter().filter(|key| !self.keys.contains(key));
        Some(lacking.cloned().collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
    }
}

fn compile(native_pattern: &str) -> Result<Arc<Pattern>, Invalid> {
    Pattern::new(native_pattern).map(Arc::new).map_err(|error| Invalid(error.to_string()))
}
