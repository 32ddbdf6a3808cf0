//! What the catalog knows about links: parameters, federated resources and eligible brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_coordinator::records::{BrokerRecord, ParametersRecord};
use bellwether_options::upstream_choice;
use bellwether_protocol::client::PolicyDetails;
use bellwether_protocol::client::stats::LinkKind;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::{PolicyName, VirtualHost};
use bellwether_shard::names::QueueKind;
use tokio::sync::watch;

use crate::cache::Catalog;
use crate::cache::tree::Tree;

/// Links give their own queues and exchanges these prefixes. A broad policy must not federate them.
const LINK_PREFIXES: [&str; 2] = ["federation: ", "link: "];

/// Everything that defines the links of one virtual host.
#[derive(Debug, PartialEq)]
pub struct LinkSources {
    pub host: VirtualHost,
    pub parameters: Arc<ParametersRecord>,
    pub federated: Vec<Federated>,
}

/// A policy's choice of upstreams, and the exchanges and queues that the policy applies to.
#[derive(Debug, PartialEq)]
pub struct Federated {
    /// The policy's key and its value.
    pub choice: (&'static str, String),
    /// Sorted.
    pub resources: Vec<(LinkKind, String)>,
}

/// What defines the links, and the brokers that may run them.
pub struct LinkDefinitions<'a> {
    catalog: &'a Catalog,
}

impl<'a> LinkDefinitions<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> LinkDefinitions<'a> {
        LinkDefinitions { catalog }
    }

    /// Changes whenever [`LinkDefinitions::sources`] may have.
    pub fn sources_version(&self) -> u64 {
        self.catalog.tree().lasting_updates
    }

    /// Wakes its holder when [`LinkDefinitions::sources_version`] changes.
    pub fn source_changes(&self) -> watch::Receiver<u64> {
        self.catalog.lasting_updates()
    }

    /// Scans the queues and exchanges of the virtual hosts that have a federation policy.
    pub fn sources(&self) -> Vec<LinkSources> {
        let tree = self.catalog.tree();
        let kept =
            tree.parameters.iter().filter(|(host, _)| !tree.users.deletions.is_running(host));
        kept.map(|(host, parameters)| LinkSources {
            host: host.clone(),
            parameters: Arc::clone(parameters),
            federated: federated(&tree, host),
        })
        .collect()
    }

    /// The live brokers that are neither drained nor slow, or all live ones if there is no such.
    pub fn runners(&self) -> Vec<BrokerId> {
        let tree = self.catalog.tree();
        let is_avoided = |it: &BrokerRecord| {
            it.slow.is_some() || tree.drained.contains_key(&it.incarnation.broker)
        };
        let has_choice = !tree.brokers.values().all(|it| is_avoided(it));
        let eligible = tree.brokers.values().filter(|it| !(has_choice && is_avoided(it)));
        eligible.map(|it| it.incarnation.broker).collect()
    }
}

fn federated(tree: &Tree, host: &VirtualHost) -> Vec<Federated> {
    let entry = |details: PolicyDetails| {
        let federated = Federated { choice: upstream_choice(&details)?, resources: Vec::new() };
        Some((details.policy.name, federated))
    };
    let mut by_policy: BTreeMap<PolicyName, Federated> =
        tree.policies.list(host).into_iter().filter_map(entry).collect();
    if by_policy.is_empty() {
        return Vec::new();
    }
    let mut add = |policy: Option<&PolicyName>, kind, name: &str| {
        if let Some(federated) = policy.and_then(|policy| by_policy.get_mut(policy))
            && !LINK_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        {
            federated.resources.push((kind, name.to_owned()));
        }
    };
    for ((of, name), (record, _)) in &tree.exchanges {
        if of == host && !name.is_default() && !record.options.internal {
            let (_, policy) = tree.policies.exchange(host, name, &record.options);
            add(policy.as_ref(), LinkKind::Exchange, name.as_str());
        }
    }
    for (name, id) in tree.names.get(host).into_iter().flatten() {
        if QueueKind::of(*id).is_replicated() && !QueueKind::of(*id).is_stream() {
            add(tree.policy_of(*id), LinkKind::Queue, name.as_str());
        }
    }
    by_policy.values_mut().for_each(|federated| federated.resources.sort_unstable());
    by_policy.into_values().collect()
}
