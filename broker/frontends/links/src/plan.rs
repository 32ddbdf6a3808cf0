//! The plan: the links that parameters and policies define, and the broker of each. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_cluster::config::LinkHosts;
use bellwether_cluster::metadata::{Federated, LinkSources};
use bellwether_coordinator::records::StoredParameter;
use bellwether_protocol::client::Component;
use bellwether_protocol::client::stats::{LinkKind, LinkState, LinkStats};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{Backlog, Kind, Link, Uri};
use sha2::{Digest, Sha256};

use super::fields::Parsed;
use super::{shovel, upstream};

/// The links of one virtual host, and of the cluster. Each takes two connections, and one broad
/// policy asks for the number of queues times the number of upstreams.
pub(super) const HOST_LINKS_MAX: usize = 1_000;
const LINKS_MAX: usize = 4_000;

const STOPPED: &str = "it comes from another cluster's backup, and would compete with the original; \
    start it with `bellwether link start` or delete it";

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
    /// A stopped link whose source is in this cluster, where the restore has recreated its backlog.
    pub stopped_local: Option<Box<Link>>,
    pub owner: Option<String>,
    pub is_confined: bool,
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
                if let Ok(link) = &planned.link
                    && let Err(reason) = check_hosts(link, hosts)
                {
                    planned.link = Err(reason);
                }
                // The first link beyond the limit is listed, so that an operator sees the reason.
                if index == capacity {
                    plan.truncated.insert(source.host.clone());
                    planned.link = Err(format!(
                        "this link and any further ones do not run: a virtual host may have \
                         {HOST_LINKS_MAX} links and a cluster {LINKS_MAX}; narrow the policies"
                    ));
                }
                planned.row.broker = broker_for(&planned.row.id, brokers);
                plan.links.insert(planned.row.id.clone(), planned);
            }
        }
        plan
    }

    /// Whether the plan has this link, with the same definition and broker.
    pub fn contains(&self, link: &Planned) -> bool {
        self.links.get(&link.row.id) == Some(link)
    }

    /// How to remove what `old` has created at its source, if at all. Its messages stay, because a
    /// link also ends when an unrelated policy displaces its own, and may be defined again.
    pub fn clean_up_after(&self, old: &Planned) -> Option<Backlog> {
        self.has_abandoned(old).then_some(Backlog::Keep)
    }

    /// Whether nothing will use what `old` has created at its source. Messages may wait there, so a
    /// link that merely may not run keeps it.
    pub fn has_abandoned(&self, old: &Planned) -> bool {
        let Some(new) = self.links.get(&old.row.id) else {
            // A link that is beyond the limit is still defined, although the plan lacks it.
            return !self.truncated.contains(&old.row.virtual_host);
        };
        match (&old.link, &new.link) {
            (Ok(old), Ok(new)) => old.leaves_behind(new),
            (Err(_), _) | (_, Err(_)) => false,
        }
    }
}

pub(super) fn uris(link: &Link) -> impl Iterator<Item = &Uri> {
    link.source.iter().chain(targets(link))
}

pub(super) fn check_hosts(link: &Link, hosts: &LinkHosts) -> Parsed<()> {
    for (host, port) in uris(link).filter_map(Uri::address) {
        hosts.check(host, port)?;
    }
    Ok(())
}

/// Places a link by rendezvous hashing, so a broker that joins or leaves moves only its own share.
fn broker_for(link_id: &str, brokers: &[BrokerId]) -> Option<BrokerId> {
    let score = |broker: &BrokerId| hash(&[link_id, &broker.to_string()]);
    brokers.iter().copied().max_by_key(score)
}

fn targets(link: &Link) -> &[Uri] {
    match &link.kind {
        Kind::Shovel(shovel) => &shovel.target,
        Kind::Exchange(_) | Kind::Queue(_) => &[],
    }
}

/// The links of one virtual host. Shovels come first, so that no policy displaces them. The
/// iterator is lazy, because policies can define far more links than the caller takes.
fn defined(source: &LinkSources) -> impl Iterator<Item = Planned> {
    let parameters = source.parameters.parameters.iter();
    let shovels = parameters.filter(|stored| stored.component == Component::Shovel.name());
    let shovel_links = shovels.map(move |stored| shovel_link(&source.host, stored));
    let federation = source.federated.iter().flat_map(move |policy| policy_links(source, policy));
    shovel_links.chain(federation)
}

/// One link from each upstream that a policy chooses to each exchange or queue that it applies to.
fn policy_links(source: &LinkSources, policy: &Federated) -> impl Iterator<Item = Planned> {
    let (key, value) = &policy.choice;
    let upstreams = upstream::chosen(&source.parameters, key, value);
    upstreams.into_iter().flat_map(move |stored| {
        let resources = policy.resources.iter();
        resources.map(move |(kind, name)| federation_link(&source.host, &stored, *kind, name))
    })
}

fn shovel_link(host: &VirtualHost, stored: &StoredParameter) -> Planned {
    let mut row = LinkStats::new(host.clone(), LinkKind::Shovel, stored.name.clone());
    for (end, prefix) in [(&mut row.source, "src"), (&mut row.target, "dest")] {
        end.queue = text(stored, &format!("{prefix}-queue"));
        end.exchange = text(stored, &format!("{prefix}-exchange"));
        end.key = text(stored, &format!("{prefix}-exchange-key"));
    }
    let link = shovel::parse(host, &stored.name, &stored.value, stored.terms);
    planned(row, ["", ""], stored, link)
}

fn federation_link(
    host: &VirtualHost,
    stored: &StoredParameter,
    kind: LinkKind,
    local: &str,
) -> Planned {
    let mut row = LinkStats::new(host.clone(), kind, stored.name.clone());
    let remote = text(stored, kind.name()).unwrap_or_else(|| local.to_owned());
    if kind == LinkKind::Queue {
        row.source.queue = Some(remote.clone());
        row.target.queue = Some(local.to_owned());
    } else {
        row.source.exchange = Some(remote.clone());
        row.target.exchange = Some(local.to_owned());
    }
    let link = upstream::parse(host, &stored.name, &stored.value, stored.terms, kind, local);
    planned(row, [&remote, local], stored, link)
}

/// `remote` and `local` tell the links of one parameter apart.
fn planned(
    mut row: LinkStats,
    [remote, local]: [&str; 2],
    stored: &StoredParameter,
    mut link: Parsed<Link>,
) -> Planned {
    let id = hash(&[row.virtual_host.as_str(), row.kind.name(), &row.name, remote, local]);
    row.id = format!("{id:016x}");
    if let Ok(link) = &link {
        let first = |uris: &[Uri]| uris.first().map(Uri::to_string).unwrap_or_default();
        row.source.uri = first(&link.source);
        row.target.uri = first(targets(link));
    }
    let mut stopped_local = None;
    if stored.terms.is_stopped {
        (row.is_stopped, row.state) = (true, LinkState::Down);
        let stopped = std::mem::replace(&mut link, Err(STOPPED.to_owned()));
        // It never connects to another broker, not even to clean up after its deletion.
        let has_local_source = |link: &Link| link.source.iter().all(|uri| uri.address().is_none());
        stopped_local = stopped.ok().filter(has_local_source).map(Box::new);
    }
    Planned {
        row,
        link,
        stopped_local,
        owner: stored.owner.clone(),
        is_confined: stored.terms.is_confined,
        revision: stored.revision,
    }
}

fn text(stored: &StoredParameter, key: &str) -> Option<String> {
    stored.value[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Brokers of different versions must agree on this. No name contains a line feed.
fn hash(parts: &[&str]) -> u64 {
    let digest = Sha256::digest(parts.join("\n"));
    u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
}
