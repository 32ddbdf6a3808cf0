//! The JSON forms of the cluster, broker, drain, controller and settings records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_protocol::client::Drain;
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ClusterId, Incarnation, QueueId, StoreId,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::document;
use crate::coordinator::Version;
use crate::paths;
use crate::records::{
    BrokerRecord, ClusterRecord, ControllerRecord, DrainRecord, SettingsRecord, StreamAddresses,
    UnknownFields,
};

#[derive(Serialize, Deserialize)]
struct ClusterJson {
    cluster: Uuid,
    format: u32,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct BrokerJson {
    broker: u32,
    /// Hexadecimal, because other JSON parsers lose precision on 64-bit numbers.
    incarnation: String,
    store: Uuid,
    client_address: String,
    peer_address: String,
    host: String,
    version: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rack: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    peer_tls: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disk_stalls: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disk_full: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slow: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    clock_skew_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    clock_disputed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_rack_floor: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    open_ports: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stream: Option<(String, u16)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stream_tls: Option<(String, u16)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    import_problems: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unusable_replicas: BTreeMap<Uuid, i32>,
    #[serde(default, skip_serializing_if = "says_nothing")]
    model: u32,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct DrainJson {
    drain: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    retired: bool,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct ControllerJson {
    controller: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct SettingsJson {
    settings: BTreeMap<String, String>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

fn says_nothing(number: &u32) -> bool {
    *number == 0
}

document!(ClusterRecord as ClusterJson, "cluster record");
document!(BrokerRecord as BrokerJson, "broker record");
document!(DrainRecord as DrainJson, "drain record");
document!(ControllerRecord as ControllerJson, "controller record");
document!(SettingsRecord as SettingsJson, "cluster-wide settings");

impl From<&ClusterRecord> for ClusterJson {
    fn from(record: &ClusterRecord) -> Self {
        Self { cluster: record.cluster.0, format: record.format, unknown: record.unknown.clone() }
    }
}

impl TryFrom<ClusterJson> for ClusterRecord {
    type Error = String;
    fn try_from(json: ClusterJson) -> Result<Self, String> {
        Ok(Self { cluster: ClusterId(json.cluster), format: json.format, unknown: json.unknown })
    }
}

impl From<&BrokerRecord> for BrokerJson {
    fn from(record: &BrokerRecord) -> Self {
        Self {
            broker: record.incarnation.broker.0,
            incarnation: record.incarnation.incarnation.to_string(),
            store: record.store.0,
            client_address: record.client_address.clone(),
            peer_address: record.peer_address.clone(),
            host: record.host.clone(),
            version: record.version.clone(),
            rack: record.rack.clone(),
            peer_tls: record.peer_tls,
            disk_stalls: record.disk_stalls,
            disk_full: record.disk_full,
            slow: record.slow.clone(),
            clock_skew_ms: record.clock_skew_ms,
            clock_disputed: record.clock_disputed,
            has_rack_floor: record.has_rack_floor,
            open_ports: record.open_ports.clone(),
            stream: record.stream_addresses.plaintext.clone(),
            stream_tls: record.stream_addresses.tls.clone(),
            import_problems: record.import_problems.clone(),
            unusable_replicas: BTreeMap::from_iter(
                record.unusable_replicas.iter().map(|(queue, version)| (queue.0, version.0)),
            ),
            model: record.feature_level,
            unknown: record.unknown.clone(),
        }
    }
}

impl TryFrom<BrokerJson> for BrokerRecord {
    type Error = String;
    fn try_from(json: BrokerJson) -> Result<Self, String> {
        let incarnation = u64::from_str_radix(&json.incarnation, 16).map_err(|_| {
            format!("incarnation {:?} is not a hexadecimal number", json.incarnation)
        })?;
        Ok(Self {
            incarnation: BrokerIncarnation {
                broker: BrokerId(json.broker),
                incarnation: Incarnation(incarnation),
            },
            store: StoreId(json.store),
            client_address: json.client_address,
            peer_address: json.peer_address,
            host: json.host,
            version: json.version,
            rack: json.rack,
            peer_tls: json.peer_tls,
            disk_stalls: json.disk_stalls,
            disk_full: json.disk_full,
            slow: json.slow,
            clock_skew_ms: json.clock_skew_ms,
            clock_disputed: json.clock_disputed,
            has_rack_floor: json.has_rack_floor,
            open_ports: json.open_ports,
            stream_addresses: StreamAddresses { plaintext: json.stream, tls: json.stream_tls },
            import_problems: json.import_problems,
            unusable_replicas: Arc::new(BTreeMap::from_iter(
                json.unusable_replicas
                    .iter()
                    .map(|(id, version)| (QueueId(*id), Version(*version))),
            )),
            feature_level: json.model,
            unknown: json.unknown,
        })
    }
}

impl From<&DrainRecord> for DrainJson {
    fn from(record: &DrainRecord) -> Self {
        let drain = match record.drain {
            Drain::Leaderships => "leaderships",
            Drain::Copies => "copies",
        };
        Self { drain: drain.to_owned(), retired: record.retired, unknown: record.unknown.clone() }
    }
}

impl TryFrom<DrainJson> for DrainRecord {
    type Error = String;
    fn try_from(json: DrainJson) -> Result<Self, String> {
        let drain = match json.drain.as_str() {
            "leaderships" => Drain::Leaderships,
            "copies" => Drain::Copies,
            other => return Err(format!("drain {other:?} is not known")),
        };
        Ok(Self { drain, retired: json.retired, unknown: json.unknown })
    }
}

impl From<&ControllerRecord> for ControllerJson {
    fn from(record: &ControllerRecord) -> Self {
        Self { controller: record.incarnation.to_string(), unknown: record.unknown.clone() }
    }
}

impl TryFrom<ControllerJson> for ControllerRecord {
    type Error = String;
    fn try_from(json: ControllerJson) -> Result<Self, String> {
        let incarnation = paths::parse_incarnation(&json.controller).ok_or_else(|| {
            format!("controller {:?} is not a broker incarnation", json.controller)
        })?;
        Ok(Self { incarnation, unknown: json.unknown })
    }
}

impl From<&SettingsRecord> for SettingsJson {
    fn from(record: &SettingsRecord) -> Self {
        Self { settings: record.settings.clone(), unknown: record.unknown.clone() }
    }
}

impl TryFrom<SettingsJson> for SettingsRecord {
    type Error = String;
    fn try_from(json: SettingsJson) -> Result<Self, String> {
        Ok(Self { settings: json.settings, unknown: json.unknown })
    }
}
