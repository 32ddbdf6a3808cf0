//! The JSON form of policies.

use std::collections::BTreeSet;

use bellwether_protocol::client::{
    ApplyTo, DeadLetters, Policy, PolicyDetails, PolicyOptions, QueueLimits,
};
use bellwether_protocol::names::{ExchangeName, PolicyName};
use serde::{Deserialize, Serialize};

use super::document;
use crate::records::{
    ParametersRecord, PoliciesRecord, StagedPolicies, UnknownEntryFields, UnknownFields,
};

#[derive(Serialize, Deserialize)]
struct PoliciesJson {
    policies: Vec<PolicyJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    staged: Option<Box<StagedJson>>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct StagedJson {
    queues: BTreeSet<String>,
    policies: PoliciesJson,
    parameters: ParametersRecord,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct PolicyJson {
    name: String,
    pattern: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    priority: i16,
    #[serde(flatten)]
    limits: QueueLimits,
    #[serde(flatten)]
    dead_letters: DeadLetters,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    alternate: Option<ExchangeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    apply_to: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    counts_backlog: bool,
    #[serde(flatten)]
    unknown: UnknownFields,
}

fn is_zero(number: &i16) -> bool {
    *number == 0
}

document!(PoliciesRecord as PoliciesJson, "record of policies");

impl From<&PoliciesRecord> for PoliciesJson {
    fn from(record: &PoliciesRecord) -> Self {
        let json = |details: &PolicyDetails| PolicyJson {
            apply_to: details.apply_to.map(|apply_to| apply_to.name().to_owned()),
            source: details.source.clone(),
            counts_backlog: record.counting_backlog.contains(&details.policy.name),
            unknown: record.entry_fields.get(details),
            ..PolicyJson::from(&details.policy)
        };
        let policies = record.policies.iter().map(json).collect();
        let staged = record.staged.as_ref().map(|staged| {
            Box::new(StagedJson {
                queues: staged.queues.clone(),
                policies: PoliciesJson::from(&staged.policies),
                parameters: staged.parameters.clone(),
                unknown: staged.unknown.clone(),
            })
        });
        Self { policies, staged, unknown: record.unknown.clone() }
    }
}

impl TryFrom<PoliciesJson> for PoliciesRecord {
    type Error = String;
    fn try_from(json: PoliciesJson) -> Result<Self, String> {
        let mut entry_fields = UnknownEntryFields::default();
        let mut counting_backlog = BTreeSet::new();
        let policy = |mut json: PolicyJson| {
            let counts_backlog = json.counts_backlog;
            let unknown = std::mem::take(&mut json.unknown);
            let parse = |name: String| {
                ApplyTo::from_name(&name).ok_or_else(|| format!("apply_to {name:?} is not known"))
            };
            let (apply_to, source) = (json.apply_to.take(), json.source.take());
            let mut details = PolicyDetails::from(Policy::try_from(json)?);
            details.apply_to = apply_to.map(parse).transpose()?;
            details.source = source;
            if counts_backlog {
                counting_backlog.insert(details.policy.name.clone());
            }
            entry_fields.insert(details.clone(), unknown);
            Ok(details)
        };
        let policies = json.policies.into_iter().map(policy).collect::<Result<_, String>>()?;
        let mut staged = None;
        if let Some(json) = json.staged {
            let StagedJson { queues, policies, parameters, unknown } = *json;
            let policies = PoliciesRecord::try_from(policies)?;
            staged = Some(Box::new(StagedPolicies { queues, policies, parameters, unknown }));
        }
        Ok(Self { policies, counting_backlog, entry_fields, staged, unknown: json.unknown })
    }
}

impl From<&Policy> for PolicyJson {
    fn from(policy: &Policy) -> Self {
        let PolicyOptions { limits, dead_letters, expires_ms, alternate } = &policy.options;
        Self {
            name: policy.name.to_string(),
            pattern: policy.pattern.clone(),
            priority: policy.priority,
            limits: *limits,
            dead_letters: dead_letters.clone(),
            expires_ms: *expires_ms,
            alternate: alternate.clone(),
            apply_to: None,
            source: None,
            counts_backlog: false,
            unknown: UnknownFields::new(),
        }
    }
}

impl TryFrom<PolicyJson> for Policy {
    type Error = String;
    fn try_from(json: PolicyJson) -> Result<Self, String> {
        let PolicyJson { limits, dead_letters, expires_ms, alternate, .. } = json;
        let options = PolicyOptions { limits, dead_letters, expires_ms, alternate };
        Ok(Self {
            name: PolicyName::new(json.name).map_err(|error| error.to_string())?,
            pattern: json.pattern,
            priority: json.priority,
            options,
        })
    }
}
