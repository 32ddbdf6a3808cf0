//! Sites: which machine stands where, and the settings with which the cluster survives the loss of
//! any one site.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::machines::Host;
use crate::outcome::Failure;

const SITE_BYTES_MAX: usize = 63;

/// A host, and its site if the cluster has sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    pub host: Host,
    /// It has no character that a configuration file would interpret.
    pub site: Option<String>,
}

impl FromStr for Machine {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Machine, Self::Err> {
        let Some((host, site)) = text.trim().split_once('=') else {
            return Ok(Machine { host: text.parse()?, site: None });
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=SITE_BYTES_MAX).contains(&site.len()) || !site.bytes().all(is_plain) {
            return Err("a site has 1 to 63 letters, digits, dots, dashes or underscores");
        }
        Ok(Machine { host: host.parse()?, site: Some(site.to_owned()) })
    }
}

/// One of the two supported layouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Brokers in three or more sites.
    ThreeSites,
    /// Brokers in two sites, and a third site with only a ZooKeeper server.
    TwoSites,
}

impl Layout {
    /// The layout of these machines, or `None` if they name no site.
    pub fn of(brokers: &[Machine], servers: &[Machine]) -> Result<Option<Layout>, Failure> {
        let all = || brokers.iter().chain(servers);
        if all().all(|machine| machine.site.is_none()) {
            return Ok(None);
        }
        if let Some(Machine { host, .. }) = all().find(|machine| machine.site.is_none()) {
            return Err(Failure::usage(format!("{host} has no site: name it as {host}=SITE")));
        }
        for server in servers {
            if brokers.iter().any(|one| one.host == server.host && one.site != server.site) {
                return Err(Failure::usage(format!("{} is named in two sites", server.host)));
            }
        }
        let layout = layout_of_brokers(brokers)?;
        let mut per_site = count_per_site(servers).into_iter();
        match per_site.find(|(_, count)| 2 * count > servers.len()) {
            Some((site, _)) => Err(Failure::usage(format!(
                "ZooKeeper would lose its quorum with site {site}: name servers in three sites, as \
                 in --zookeeper-servers zk1=east,zk2=west,zk3=third"
            ))),
            None => Ok(Some(layout)),
        }
    }

    pub fn default_replicas(self) -> Option<i64> {
        match self {
            Layout::ThreeSites => None,
            Layout::TwoSites => Some(4),
        }
    }
}

/// The first broker of each of the first three sites, if there are three.
pub fn one_per_site(brokers: &[Machine]) -> Option<Vec<Machine>> {
    let mut chosen: Vec<Machine> = Vec::new();
    for broker in brokers {
        if chosen.iter().all(|other| other.site != broker.site) {
            chosen.push(broker.clone());
        }
    }
    chosen.get(..3).map(<[Machine]>::to_vec)
}

fn layout_of_brokers(brokers: &[Machine]) -> Result<Layout, Failure> {
    let per_site = count_per_site(brokers);
    let refusal = match per_site.len() {
        3.. => return Ok(Layout::ThreeSites),
        2 if per_site.values().all(|count| *count >= 2) => return Ok(Layout::TwoSites),
        2 => "with brokers in two sites, each site needs at least two: add one, or use three sites",
        _ => "all brokers are in one site: name two or three sites, or none",
    };
    Err(Failure::usage(refusal))
}

fn count_per_site(machines: &[Machine]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for site in machines.iter().filter_map(|machine| machine.site.as_deref()) {
        *counts.entry(site).or_default() += 1;
    }
    counts
}
