//! JSON representation of policies in a definitions backup.

use std::collections::BTreeMap;

use bellwether_client::admin::{ApplyTo, PolicyDetails};
use bellwether_client::{
    Client, DeadLetters, ExchangeName, Policy, PolicyName, PolicyOptions, QueueLimits, RoutingKey,
};
use bellwether_management::operations::option_text::policy_options;
use serde::{Deserialize, Serialize};

use crate::Failure;

/// A [`Policy`] without its name, which is the key in the enclosing map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyJson {
    pub pattern: String,
    #[serde(default)]
    pub priority: i16,
    #[serde(flatten)]
    pub limits: QueueLimits,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_exchange: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_routing_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_to: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

impl PolicyJson {
    /// Reads the policies of the client's virtual host.
    pub async fn read(client: &Client) -> Result<BTreeMap<String, PolicyJson>, Failure> {
        let policies = client.policy_details().await.map_err(Failure::not_done)?;
        Ok(policies.into_iter().map(PolicyJson::of).collect())
    }

    pub fn of(details: impl Into<PolicyDetails>) -> (String, PolicyJson) {
        let PolicyDetails { policy, apply_to, source, .. } = details.into();
        let PolicyOptions { limits, dead_letters, expires_ms, alternate } = policy.options;
        let given = PolicyJson {
            pattern: policy.pattern,
            priority: policy.priority,
            limits,
            dead_letter_exchange: dead_letters.exchange.map(|name| name.to_string()),
            dead_letter_routing_key: dead_letters.routing_key.map(|key| key.to_string()),
            expires_ms,
            alternate: alternate.map(|name| name.to_string()),
            apply_to: apply_to.map(|apply_to| apply_to.name().to_owned()),
            source,
        };
        (policy.name.to_string(), given)
    }

    /// Whether the policy has more than a [`Policy`] holds.
    pub fn has_details(&self) -> bool {
        self.apply_to.is_some() || self.source.is_some()
    }

    pub fn details(&self, name: &str) -> Result<PolicyDetails, Failure> {
        let unknown = || Failure::usage(format!("policy {name:?} has an unknown apply_to"));
        let apply_to =
            self.apply_to.as_deref().map(|to| ApplyTo::from_name(to).ok_or_else(unknown));
        let mut details = PolicyDetails::from(self.policy(name)?);
        details.apply_to = apply_to.transpose()?;
        details.source.clone_from(&self.source);
        Ok(details)
    }

    pub fn policy(&self, name: &str) -> Result<Policy, Failure> {
        let exchange = |name: &Option<String>| {
            name.as_ref().map(ExchangeName::new).transpose().map_err(Failure::usage)
        };
        let routing_key = self.dead_letter_routing_key.as_ref().map(RoutingKey::new).transpose();
        let dead_letters = DeadLetters {
            exchange: exchange(&self.dead_letter_exchange)?,
            routing_key: routing_key.map_err(Failure::usage)?,
        };
        let options = PolicyOptions {
            limits: self.limits,
            dead_letters,
            expires_ms: self.expires_ms,
            alternate: exchange(&self.alternate)?,
        };
        let name = PolicyName::new(name).map_err(Failure::usage)?;
        Ok(Policy { name, pattern: self.pattern.clone(), priority: self.priority, options })
    }
}

impl std::fmt::Display for PolicyJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "pattern {:?}, priority {}", self.pattern, self.priority)?;
        if let Some(apply_to) = &self.apply_to {
            write!(f, ", apply-to {apply_to}")?;
        }
        let Ok(policy) = self.policy("any") else {
            return f.write_str(", with invalid names");
        };
        for (what, value) in policy_options(&policy.options) {
            write!(f, ", {what} {value}")?;
        }
        Ok(())
    }
}
