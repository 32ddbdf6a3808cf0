//! Cluster metadata, in six layers. Each imports only the ones before it.
//!
//! - `copy`: the durable copy of the tree, from which a lost coordinator is rebuilt.
//! - `users`: the snapshot of the users and their compiled permissions.
//! - `events`: the events that wait for the event exchange.
//! - `cache`: the [`Catalog`], a watched, read-only cache of the coordinator's tree (brokers,
//!   queues and their leaders, exchanges and bindings). It feeds the shards, the peer connections
//!   and the publishers.
//! - `report`: the catalog's listings and diagnostics.
//! - `declare`: [`Declarations`], which change the tree.
//!
//! *Invariants:*
//! - The version of a cached queue state never decreases.
//! - Only a tombstone deletes a durable queue. An ephemeral queue ends with its definition.
//! - A shard is told that a leader's registration is gone only after the state naming that leader
//!   was read on the same session.

mod cache;
pub mod copy;
mod declare;
pub mod events;
mod report;
pub mod session;
#[cfg(any(test, feature = "test-support"))]
pub mod test_support;
#[cfg(test)]
mod tests;
pub mod users;
mod wall_clock;

pub use cache::effective::{DEFAULT_EXPIRES_ARGUMENT, declared_options};
pub use cache::event_exchange::EVENT_ADDRESS;
pub use cache::exchange_types::{declared_type, routing_type};
pub use cache::routing::KeyCheck;
pub use cache::session_caps::{DroppedPositions, is_dropped_copy};
pub use cache::topic_logs::TopicSubscribers;
pub use cache::{Catalog, CatalogConfig};
pub use declare::Declarations;
pub use declare::bindings::check_key as check_binding_key;
pub use declare::exchanges::Unless;
pub use declare::parameters::ParameterChange;
pub use declare::policies::POLICIES_MAX;
pub use declare::redeclare::{check_redeclared, compared, refused_options};
pub use declare::tombstones::TombstoneMaintenance;
pub use declare::update::QueueUpdate;
pub use declare::virtual_host_deletion::DeletionStep;
pub use report::inventory::{Inventory, QueueRecord};
pub use report::links::{Federated, LinkDefinitions, LinkSources};
pub use report::rebalance::Placements;
pub use wall_clock::now_ms;
