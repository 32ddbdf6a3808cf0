//! Tells a stream which of its cursors belong to shovels that this cluster has deleted.

use std::sync::Arc;

use bellwether_cluster::metadata::Catalog;
use bellwether_coordinator::records::ParametersRecord;
use bellwether_protocol::client::Component;
use bellwether_protocol::names::{CursorName, VirtualHost};
use bellwether_shard::shard::ports::LinkPort;
use bellwether_shovel::Link;

use super::host::cluster_name;
use super::shovel;

/// The links in a broker's catalog.
pub struct DefinedLinks(pub Catalog);

impl LinkPort for DefinedLinks {
    fn is_of_deleted_link(&self, cursor: &CursorName) -> bool {
        let DefinedLinks(catalog) = self;
        catalog.is_up_to_date()
            && is_deleted(cursor.as_str(), &cluster_name(catalog), |host| catalog.parameters(host))
    }
}

/// Whether `identity` is that of a shovel of `cluster` that the parameters no longer define. A
/// definition that does not parse may still be that shovel's.
pub(super) fn is_deleted(
    identity: &str,
    cluster: &str,
    parameters_of: impl Fn(&VirtualHost) -> Arc<ParametersRecord>,
) -> bool {
    let is_defined = |(name, host): (&str, &str)| {
        let Ok(host) = VirtualHost::new(host) else { return false };
        let record = parameters_of(&host);
        let mut all = record.parameters.iter();
        let found = all.find(|it| it.name == name && it.component == Component::Shovel.name());
        let Some(stored) = found else { return false };
        let link = shovel::parse(&host, name, &stored.value, stored.terms).ok();
        link.is_none_or(|link| link.identity(cluster) == identity)
    };
    let shovels = Link::shovels_named_by(identity, cluster);
    !shovels.is_empty() && !shovels.into_iter().any(is_defined)
}
