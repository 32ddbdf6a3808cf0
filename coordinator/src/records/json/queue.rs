//! The JSON forms of a queue's name and of its definition.

use std::collections::BTreeMap;

use bellwether_protocol::client::{DeadLetters, Lifetime, QueueClass, QueueLimits};
use bellwether_protocol::ids::{BrokerId, Incarnation, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::document;
use crate::coordinator::Version;
use crate::paths;
use crate::records::{
    AbsentStore, AmqpDeclaration, NameRecord, OperatorPlacement, QueueBehavior, QueueDefinition,
    UnknownFields,
};

#[derive(Serialize, Deserialize)]
struct NameJson {
    queue: Uuid,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct DefinitionJson {
    queue: Uuid,
    virtual_host: VirtualHost,
    name: QueueName,
    replicas_wanted: u8,
    min_isr: u8,
    /// Absent in documents of older versions.
    #[serde(default, skip_serializing_if = "is_standard")]
    class: QueueClass,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    single_active_consumer: bool,
    #[serde(flatten)]
    limits: QueueLimits,
    #[serde(flatten)]
    dead_letters: DeadLetters,
    #[serde(flatten)]
    lifetime: Lifetime,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    further: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    used: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amqp: Option<AmqpDeclaration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    default_delivery_limit: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited_type: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    reads_deduplication: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    earlier_values: serde_json::Map<String, serde_json::Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    placement: Option<PlacementJson>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    absent_stores: Vec<AbsentStoreJson>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct AbsentStoreJson {
    broker: u32,
    store: Uuid,
    version: i32,
    registered_as: u64,
}

impl From<&AbsentStore> for AbsentStoreJson {
    fn from(absent: &AbsentStore) -> Self {
        Self {
            broker: absent.broker.0,
            store: absent.store.0,
            version: absent.version.0,
            registered_as: absent.registered_as.0,
        }
    }
}

impl From<AbsentStoreJson> for AbsentStore {
    fn from(AbsentStoreJson { broker, store, version, registered_as }: AbsentStoreJson) -> Self {
        Self {
            broker: BrokerId(broker),
            store: StoreId(store),
            version: Version(version),
            registered_as: Incarnation(registered_as),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct PlacementJson {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replicas: Option<u8>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pinned: Vec<u32>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

fn is_standard(class: &QueueClass) -> bool {
    *class == QueueClass::Standard
}

document!(NameRecord as NameJson, "queue name record");
document!(QueueDefinition as DefinitionJson, "queue definition");

impl From<&NameRecord> for NameJson {
    fn from(record: &NameRecord) -> Self {
        Self { queue: record.queue.0, unknown: record.unknown.clone() }
    }
}

impl TryFrom<NameJson> for NameRecord {
    type Error = String;
    fn try_from(json: NameJson) -> Result<Self, String> {
        Ok(Self { queue: QueueId(json.queue), unknown: json.unknown })
    }
}

impl From<&QueueDefinition> for DefinitionJson {
    fn from(record: &QueueDefinition) -> Self {
        Self {
            queue: record.queue.0,
            virtual_host: record.virtual_host.clone(),
            name: record.name.clone(),
            replicas_wanted: record.replicas_wanted,
            min_isr: record.min_isr,
            class: record.class,
            single_active_consumer: record.single_active_consumer,
            limits: record.limits,
            dead_letters: record.dead_letters.clone(),
            lifetime: record.lifetime,
            further: record.further.iter().cloned().collect(),
            used: record.used,
            amqp: record.amqp.clone(),
            owner: record.owner.map(|owner| owner.to_string()),
            default_delivery_limit: record.default_delivery_limit,
            inherited_type: record.inherited_type.clone(),
            reads_deduplication: record.reads_deduplication,
            absent_stores: record.absent_stores.iter().map(Into::into).collect(),
            paused: record.paused,
            earlier_values: record.earlier_values.clone(),
            placement: record.placement.as_ref().map(|placement| PlacementJson {
                replicas: placement.replicas,
                pinned: placement.pinned.iter().map(|broker| broker.0).collect(),
                unknown: placement.unknown.clone(),
            }),
            unknown: record.unknown.clone(),
        }
    }
}

impl TryFrom<DefinitionJson> for QueueDefinition {
    type Error = String;
    fn try_from(json: DefinitionJson) -> Result<Self, String> {
        // Without a dead-letter exchange, a delivery limit of 0 means no limit.
        let says_zero = json.dead_letters.exchange.is_some();
        let delivery_limit = json.limits.delivery_limit.filter(|limit| *limit > 0 || says_zero);
        let owner = |text: String| {
            paths::parse_incarnation(&text)
                .ok_or_else(|| format!("owner {text:?} is not a broker incarnation"))
        };
        Ok(Self {
            queue: QueueId(json.queue),
            virtual_host: json.virtual_host,
            name: json.name,
            replicas_wanted: json.replicas_wanted,
            min_isr: json.min_isr,
            class: json.class,
            single_active_consumer: json.single_active_consumer,
            limits: QueueLimits { delivery_limit, ..json.limits },
            dead_letters: json.dead_letters,
            lifetime: json.lifetime,
            further: json.further.into_iter().collect(),
            used: json.used,
            amqp: json.amqp,
            owner: json.owner.map(owner).transpose()?,
            default_delivery_limit: json.default_delivery_limit,
            inherited_type: json.inherited_type,
            reads_deduplication: json.reads_deduplication,
            absent_stores: json.absent_stores.into_iter().map(Into::into).collect(),
            paused: json.paused,
            earlier_values: json.earlier_values,
            placement: json.placement.map(|PlacementJson { replicas, pinned, unknown }| {
                let pinned = pinned.into_iter().map(BrokerId).collect();
                Box::new(OperatorPlacement { replicas, pinned, unknown })
            }),
            behavior: QueueBehavior::default(),
            unknown: json.unknown,
        })
    }
}
