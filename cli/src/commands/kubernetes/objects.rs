//! The parts of Kubernetes objects that the chart's commands read.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Deserialize)]
pub struct List {
    pub items: Vec<Object>,
}

#[derive(Deserialize)]
pub struct Object {
    pub metadata: Metadata,
}

#[derive(Deserialize)]
pub struct Metadata {
    pub name: String,
    pub uid: String,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub struct ConfigMap {
    pub data: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub struct Scale {
    pub spec: ScaleSpec,
}

#[derive(Deserialize)]
pub struct ScaleSpec {
    /// Kubernetes omits a zero.
    #[serde(default)]
    pub replicas: u32,
}
