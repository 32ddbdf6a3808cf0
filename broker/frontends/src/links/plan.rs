//! The plan: the links that parameters and policies define, and the broker of each. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_cluster::config::LinkHosts;
use bellwether_cluster::metadata::{Federated, LinkSources};
use bellwether_coordinator::records::StoredParameter;
use bellwether_protocol::client::Component;
use bellwether_protocol::client::stats::{LinkKind, LinkStats};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{Kind, Link, Uri};
use sha2::{Digest, Sha256};

use super::fields::Parsed;
use super::{shovel, upstream};

/// The links of one virtual host, and of the cluster. Each takes two connections, and one broad
/// policy asks for the number of queues times the number of upstreams.
pub(super) const HOST_LINKS_MAX: usize = 1_000;
const LINKS_MAX: usize = 4_000;

/// Everything that a plan depends on.
#[derive(Default, PartialEq)]
pub(super) struct Inputs {
    pub sources: Vec<LinkSources>,
    pub brokers: Vec<BrokerId>,
    pub hosts: LinkHosts,
}

/// One link. A running link restarts when any of this changes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Planned {
    /// Its identity, ends and broker.
    pub row: LinkStats,
    /// What to run, or why it may not run.
    pub link: Parsed<Link>,
    pub owner: Option<String>,
    pub revision: u64,
}

#[derive(Default)]
pub(super) struct Plan {
    /// By id.
    pub links: BTreeMap<String, Planned>,
    /// The virtual hosts that define more links than are listed.
    truncated: BTreeSet<VirtualHost>,
}

impl Plan {
    pub fn new(Inputs { sources, brokers, hosts }: &Inputs) -> Plan {
        let mut plan = Plan::default();
        for source in sources {
            let capacity = LINKS_MAX.saturating_sub(plan.links.len()).min(HOST_LINKS_MAX);
            for (index, mut planned) in defined(source).take(capacity + 1).enumerate() {
                planned.link = planned.link.and_then(|it| check_hosts(&it, hosts).map(|()| it));
                if index == capacity {
                    plan.truncated.insert(source.host.clone());
                    planned.link = Err(format!(
                        "this link and any further ones do not run: a virtual host may have \
                         {HOST_LINKS_MAX} links and a cluster {LINKS_MAX}; narrow the policies"
                    ));
                }
                // Rendezvous hashing: a broker that joins or leaves moves only its own share.
                let score = |broker: &BrokerId| hash(&[&planned.row.id, &broker.to_string()]);
                planned.row.broker = brokers.iter().copied().max_by_key(score);
                plan.links.insert(planned.row.id.clone(), planned);
            }
        }
        plan
    }

    /// Whether nothing will use what `old` has created at its source. Messages may wait there, so a
    /// link that merely may not run keeps it.
    pub fn has_abandoned(&self, old: &Planned) -> bool {
        match (&old.link, self.links.get(&old.row.id).map(|new| &new.link)) {
            (_, None) => !self.truncated.contains(&old.row.virtual_host),
            (Ok(old), Some(Ok(new))) => old.leaves_behind(new),
            (_, Some(_)) => false,
        }
    }
}

pub(super) fn uris(link: &Link) -> impl Iterator<Item = &Uri> {
    link.source.iter().chain(targets(link))
}

pub(super) fn check_hosts(link: &Link, hosts: &LinkHosts) -> Parsed<()> {
    uris(link).filter_map(Uri::address).try_for_each(|(host, port)| hosts.check(host, port))
}

fn targets(link: &Link) -> &[Uri] {
    match &link.kind {
        Kind::Shovel(shovel) => &shovel.target,
        Kind::Exchange(_) | Kind::Queue(_) => &[],
    }
}

/// Shovels come first, so that no policy of their virtual host displaces them.
fn defined(
    LinkSources { host, parameters, federated }: &LinkSources,
) -> impl Iterator<Item = Planned> {
    let shovels =
        parameters.parameters.iter().filter(|it| it.component == Component::Shovel.name());
    let federation = federated.iter().flat_map(move |Federated { choice, resources }| {
        upstream::chosen(parameters, (choice.0, &choice.1)).into_iter().flat_map(move |stored| {
            resources.iter().map(move |(kind, name)| federation_link(host, &stored, *kind, name))
        })
    });
    shovels.map(move |stored| shovel_link(host, stored)).chain(federation)
}

fn shovel_link(host: &VirtualHost, stored: &StoredParameter) -> Planned {
    let mut row = LinkStats::new(host.clone(), LinkKind::Shovel, stored.name.clone());
    for (end, prefix) in [(&mut row.source, "src"), (&mut row.target, "dest")] {
        [end.queue, end.exchange, end.key] = ["queue", "exchange", "exchange-key"]
            .map(|key| text(stored, &format!("{prefix}-{key}")));
    }
    planned(row, ["", ""], stored, shovel::parse(host, &stored.name, &stored.value))
}

fn federation_link(
    host: &VirtualHost,
    stored: &StoredParameter,
    kind: LinkKind,
    local: &str,
) -> Planned {
    let mut row = LinkStats::new(host.clone(), kind, stored.name.clone());
    let remote = text(stored, kind.name()).unwrap_or_else(|| local.to_owned());
    for (end, name) in [(&mut row.source, remote.as_str()), (&mut row.target, local)] {
        let field = if kind == LinkKind::Queue { &mut end.queue } else { &mut end.exchange };
        *field = Some(name.to_owned());
    }
    let link = upstream::parse(host, &stored.name, &stored.value, (kind, local));
    planned(row, [&remote, local], stored, link)
}

/// `remote` and `local` tell the links of one parameter apart.
fn planned(
    mut row: LinkStats,
    [remote, local]: [&str; 2],
    stored: &StoredParameter,
    link: Parsed<Link>,
) -> Planned {
    let id = hash(&[row.virtual_host.as_str(), row.kind.name(), &row.name, remote, local]);
    row.id = format!("{id:016x}");
    if let Ok(link) = &link {
        let first = |uris: &[Uri]| uris.first().map(Uri::to_string).unwrap_or_default();
        (row.source.uri, row.target.uri) = (first(&link.source), first(targets(link)));
    }
    Planned { row, link, owner: stored.owner.clone(), revision: stored.revision }
}

fn text(stored: &StoredParameter, key: &str) -> Option<String> {
    stored.value[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Brokers of different versions must agree on this. No name contains a line feed.
fn hash(parts: &[&str]) -> u64 {
    let digest = Sha256::digest(parts.join("\n"));
    u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
}
