//! Operator reports: listings, cluster status, queue diagnostics and rebalancing plans. They only
//! read, so they are methods of the catalog or of a view that borrows it.

pub(crate) mod changes;
mod conditions;
pub(super) mod explain;
pub(super) mod inventory;
pub(super) mod links;
pub(super) mod listings;
mod rack_links;
mod racks;
pub(super) mod rebalance;
mod topology;
mod virtual_hosts;

use self::inventory::Inventory;
use self::links::LinkDefinitions;
use self::rebalance::Placements;
use crate::cache::Catalog;

impl Catalog {
    #[must_use]
    pub fn inventory(&self) -> Inventory<'_> {
        Inventory::new(self)
    }

    #[must_use]
    pub fn links(&self) -> LinkDefinitions<'_> {
        LinkDefinitions::new(self)
    }

    #[must_use]
    pub fn placements(&self) -> Placements<'_> {
        Placements::new(self)
    }
}
