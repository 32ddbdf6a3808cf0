//! Listing and describing virtual hosts.

use std::collections::BTreeSet;

use bellwether_protocol::client::VirtualHostSummary;
use bellwether_protocol::names::{QueueName, VirtualHost};

use crate::cache::Catalog;

impl Catalog {
    /// The names of all virtual hosts. Scans every exchange and every user.
    #[must_use]
    pub fn virtual_host_names(&self) -> BTreeSet<VirtualHost> {
        let (tree, default) = (self.tree(), VirtualHost::default());
        let names = (tree.virtual_hosts.keys().chain([&default]).chain(tree.names.keys()))
            .chain(tree.exchanges.keys().map(|(host, _)| host))
            .chain(tree.policies.hosts())
            .chain(tree.parameters.keys())
            .chain(tree.users.hosts());
        names.collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// Describes a virtual host, counting only the queues that are `visible`.
    #[must_use]
    pub fn describe_virtual_host(
        &self,
        host: &VirtualHost,
        visible: impl Fn(&QueueName) -> bool,
    ) -> VirtualHostSummary {
        let tree = self.tree();
        let options = tree.virtual_hosts.get(host).cloned().unwrap_or_default();
        let mut summary = VirtualHostSummary::new(host.clone(), options);
        let queues = tree.names.get(host).into_iter().flat_map(|names| names.keys());
        summary.queues = queues.filter(|name| visible(name)).count() as u64;
        summary.deleting = tree.users.deletions.is_running(host);
        summary
    }
}
