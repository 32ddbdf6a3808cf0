//! Operator reports: listings, cluster status, queue diagnostics and rebalancing plans. They only
//! read, so they are methods of the catalog.

mod conditions;
pub(super) mod explain;
pub(super) mod inventory;
pub(super) mod links;
pub(super) mod listings;
mod rebalance;
mod topology;
mod virtual_hosts;
