//! What the data path of shovels and federation reads from the catalog.

use std::ops::RangeInclusive;

use bellwether_protocol::client::Binding;
use bellwether_protocol::ids::{Epoch, QueueId};
use bellwether_protocol::names::{ExchangeName, VirtualHost};

use super::Catalog;

impl Catalog {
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
