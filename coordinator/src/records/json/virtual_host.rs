//! The JSON form of virtual hosts.

use bellwether_protocol::client::VirtualHostOptions;
use serde::{Deserialize, Serialize};

use super::document;
use crate::records::{UnknownFields, VirtualHostRecord};

#[derive(Serialize, Deserialize)]
struct VirtualHostJson {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    description: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    default_queue_type: Option<String>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

document!(VirtualHostRecord as VirtualHostJson, "virtual host");

impl From<&VirtualHostRecord> for VirtualHostJson {
    fn from(record: &VirtualHostRecord) -> Self {
        let VirtualHostOptions { description, tags, default_queue_type, .. } =
            record.options.clone();
        Self { description, tags, default_queue_type, unknown: record.unknown.clone() }
    }
}

impl TryFrom<VirtualHostJson> for VirtualHostRecord {
    type Error = String;
    fn try_from(json: VirtualHostJson) -> Result<Self, String> {
        let mut options = VirtualHostOptions::default();
        options.description = json.description;
        options.tags = json.tags;
        options.default_queue_type = json.default_queue_type;
        Ok(Self { options, unknown: json.unknown })
    }
}
