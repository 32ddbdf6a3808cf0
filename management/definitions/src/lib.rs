//! RabbitMQ's definitions format: conversion of single objects, which the HTTP API shares, and
//! import and export of whole documents.
//!
//! An import has three steps. [`Document::parse`] validates the file alone. [`Import::plan`]
//! compares it with the cluster and checks every change. Only [`Import::apply`] changes anything.
//! The restore of a backup in Bellwether's own format uses the same [`steps`].

pub mod binding;
mod cluster;
mod document;
mod exchange;
mod export;
pub mod grant;
mod import;
mod json;
pub mod limits;
pub mod parameter;
pub mod pattern;
pub mod policy;
pub mod policy_effect;
mod queue;
mod report;
mod sessions;
pub mod steps;
pub mod text;
pub mod topic;
pub mod updates;
pub mod user;
pub mod vhost;
pub mod wording;

pub use cluster::{Cluster, Error};
pub use document::{CLUSTER_NAME_SETTING, Document};
pub use exchange::Exchange;
pub use export::{Export, export_cluster, export_virtual_host};
pub use import::{Existing, Import, Login};
pub use json::{Difference, Invalid, table};
pub use queue::Queue;
pub use report::{Action, Change, Kind, Note, Object, Report};
pub use sessions::{is_mqtt_session, persistent_client_ids};
