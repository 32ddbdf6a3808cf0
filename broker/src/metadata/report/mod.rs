//! Operator reports: listings, cluster status and queue diagnostics, and the unclean election that
//! an operator can order from them.

pub(super) mod explain;
pub(super) mod inventory;
pub(super) mod listings;
pub(super) mod unclean_election;
