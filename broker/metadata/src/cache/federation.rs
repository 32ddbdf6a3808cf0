//! What the data path of shovels and federation reads from the catalog.

use std::ops::RangeInclusive;

use bellwether_coordinator::records::{
    BrokerRecord, FEATURE_LEVEL_LINK_TERMS, FEATURE_LEVEL_LINKS,
};
use bellwether_protocol::client::Binding;
use bellwether_protocol::ids::{Epoch, QueueId};
use bellwether_protocol::names::{ExchangeName, VirtualHost};

use super::Catalog;

impl Catalog {
    /// Whether every broker, present or future, deduplicates the messages of links.
    pub fn supports_links(&self) -> bool {
        self.is_finalized_at(FEATURE_LEVEL_LINKS)
    }

    /// Whether every broker that can join knows a parameter's terms.
    pub fn supports_link_terms(&self) -> bool {
        self.is_finalized_at(FEATURE_LEVEL_LINK_TERMS)
    }

    pub(crate) fn is_finalized_at(&self, feature_level: u32) -> bool {
        let tree = self.shared.tree();
        let live: Vec<_> =
            tree.brokers.values().map(|record| BrokerRecord::clone(record)).collect();
        tree.format.guarantees(feature_level, &live)
    }

    /// A queue's epochs from its last unclean election, or zero, to the latest known one. An offset
    /// means the same message in all of them.
    pub fn clean_epochs(&self, queue: QueueId) -> Option<RangeInclusive<Epoch>> {
        let tree = self.shared.tree();
        let (_, state, _) = tree.queue(queue)?;
        let unclean = state.history.unclean_election.as_ref();
        Some(unclean.map_or(Epoch(0), |election| election.epoch)..=state.epoch)
    }

    /// The bindings whose source is `exchange`, unordered.
    pub fn bindings_from(&self, host: &VirtualHost, exchange: &ExchangeName) -> Vec<Binding> {
        let tree = self.shared.tree();
        tree.routing.bindings_from(host, exchange).map(|(binding, _)| binding.clone()).collect()
    }
}
