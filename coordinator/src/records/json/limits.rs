//! The JSON form of queue limits, shared by queue definitions and their backups.

use bellwether_protocol::client::{Overflow, QueueLimits, RetryDelays};
use serde::{Deserialize, Serialize};

/// The JSON form of [`QueueLimits`]. Unset limits are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitsJson {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_ttl_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_limit: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_length: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "drops_the_oldest")]
    pub overflow: OverflowJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<RetriesJson>,
}

/// The JSON form of [`Overflow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OverflowJson {
    #[default]
    DropHead,
    RejectPublish,
}

fn drops_the_oldest(overflow: &OverflowJson) -> bool {
    *overflow == OverflowJson::DropHead
}

/// The JSON form of [`RetryDelays`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetriesJson {
    pub first_ms: u64,
    pub factor_percent: u32,
    pub jitter_percent: u8,
    pub most_ms: u64,
}

impl From<QueueLimits> for LimitsJson {
    fn from(limits: QueueLimits) -> LimitsJson {
        LimitsJson {
            message_ttl_ms: limits.message_ttl_ms,
            delivery_limit: limits.delivery_limit,
            max_length: limits.max_length,
            max_bytes: limits.max_bytes,
            overflow: match limits.overflow {
                Overflow::DropHead => OverflowJson::DropHead,
                Overflow::RejectPublish => OverflowJson::RejectPublish,
            },
            max_priority: limits.max_priority,
            retries: limits.retries.map(|delays| {
                let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
                RetriesJson { first_ms, factor_percent, jitter_percent, most_ms }
            }),
        }
    }
}

impl From<LimitsJson> for QueueLimits {
    fn from(json: LimitsJson) -> QueueLimits {
        QueueLimits {
            message_ttl_ms: json.message_ttl_ms,
            delivery_limit: json.delivery_limit,
            max_length: json.max_length,
            max_bytes: json.max_bytes,
            overflow: match json.overflow {
                OverflowJson::DropHead => Overflow::DropHead,
                OverflowJson::RejectPublish => Overflow::RejectPublish,
            },
            max_priority: json.max_priority,
            retries: json.retries.map(|delays| {
                let RetriesJson { first_ms, factor_percent, jitter_percent, most_ms } = delays;
                RetryDelays { first_ms, factor_percent, jitter_percent, most_ms }
            }),
        }
    }
}
