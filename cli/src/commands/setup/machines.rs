//! The machines of a cluster, and the text of their configuration files.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::sites::{Layout, Machine, one_per_site};
use crate::outcome::Failure;

/// The limits of DNS.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// Debian's `zookeeper.jar` names neither a logger nor all the libraries that TLS needs.
const JARS: [&str; 5] = [
    "zookeeper",
    "slf4j-simple",
    "netty-codec",
    "netty-resolver",
    "netty-transport-native-unix-common",
];

/// A host name or IP address. It has no character that a configuration file would interpret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Name(String),
    Address(IpAddr),
}

impl Host {
    /// The host as a certificate names it.
    pub fn certified(&self) -> String {
        self.to_string().trim_matches(['[', ']']).to_owned()
    }

    /// A machine's own name often resolves to loopback there, so a name listens on every interface.
    fn listen(&self) -> String {
        match self {
            Host::Name(_) => "0.0.0.0".to_owned(),
            Host::Address(_) => self.to_string(),
        }
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Host, Self::Err> {
        let text = text.trim();
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => {
                Err("other machines cannot connect to a wildcard address; give this machine's own")
            }
            Ok(address) => Ok(Host::Address(address)),
            Err(_) if is_host_name(text) => Ok(Host::Name(text.to_ascii_lowercase())),
            Err(_) => Err("give a host name or an IP address, without a port"),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Name(name) => f.write_str(name),
            Host::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Host::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    // A name that ends in a number is a mistyped address.
    let last = text.rsplit('.').next().unwrap_or_default();
    text.len() <= NAME_BYTES_MAX
        && text.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// The brokers and the ZooKeeper servers. Ids count from 1 in each list.
pub struct Machines {
    pub brokers: Vec<Machine>,
    pub servers: Vec<Machine>,
    layout: Option<Layout>,
}

impl Machines {
    /// Without `servers`, ZooKeeper shares the machines of the first brokers in different sites.
    /// `brokers` is not empty.
    pub fn new(brokers: &[Machine], servers: &[Machine]) -> Result<Machines, Failure> {
        for (flag, machines) in [("--brokers", brokers), ("--zookeeper-servers", servers)] {
            for (at, Machine { host, .. }) in machines.iter().enumerate() {
                if machines[..at].iter().any(|earlier| earlier.host == *host) {
                    return Err(Failure::usage(format!(
                        "{flag} names {host} twice: each needs its own machine. To try a cluster \
                         on one machine, use `bellwether dev`"
                    )));
                }
            }
        }
        let first_brokers = || brokers.get(..3).unwrap_or(&brokers[..1]).to_vec();
        let servers = match servers.len() {
            0 => one_per_site(brokers).unwrap_or_else(first_brokers),
            count if count % 2 == 1 => servers.to_vec(),
            count => {
                return Err(Failure::usage(format!(
                    "--zookeeper-servers names {count} servers, which survive no more failures \
                     than {}: give an odd number, usually three",
                    count - 1
                )));
            }
        };
        let layout = Layout::of(brokers, &servers)?;
        Ok(Machines { brokers: brokers.to_vec(), servers, layout })
    }

    /// One line per directory, with its host and site.
    pub fn list(&self) -> String {
        let line = |role: &str, (id, Machine { host, site }): (u32, &Machine)| match site {
            Some(site) => format!("{role}-{id} {host}={site}\n"),
            None => format!("{role}-{id} {host}\n"),
        };
        let servers = (1..).zip(&self.servers).map(|server| line("zookeeper", server));
        let brokers = (1..).zip(&self.brokers).map(|broker| line("broker", broker));
        servers.chain(brokers).collect()
    }

    /// The value of `--connect`.
    pub fn connect(&self) -> String {
        addresses(&self.brokers, 7400)
    }

    /// The value of `--zookeeper`.
    pub fn ensemble(&self) -> String {
        addresses(&self.servers, 2281) + "/bellwether"
    }

    pub fn default_replicas(&self) -> Option<i64> {
        self.layout?.default_replicas()
    }

    pub fn broker_config(
        &self,
        id: u32,
        broker: &Machine,
        login: &str,
        replicas: Option<i64>,
    ) -> String {
        let Machine { host, site } = broker;
        let for_site = site.as_ref().map(|site| {
            format!("\n# A confirm means two sites.\nrack = \"{site}\"\nmin-racks = 2\n")
        });
        let replicas = replicas.map(|count| format!("default-replicas = {count}\n"));
        include_str!("templates/bellwether.toml")
            .replace("{id}", &id.to_string())
            .replace("{listen}", &host.listen())
            .replace("{host}", &host.to_string())
            .replace("{zookeeper}", &self.ensemble())
            .replace("\"{login}\"", &toml::Value::from(login).to_string())
            + &for_site.unwrap_or_default()
            + &replicas.unwrap_or_default()
    }

    pub fn server_config(&self, host: &Host) -> String {
        // A server asks the others to dial the address in its own line, unless that is a wildcard.
        // With a name that resolves to loopback there, it could not rejoin after a restart.
        let line = |(id, server): (u32, &Host)| {
            let address = if server == host { server.listen() } else { server.to_string() };
            format!("server.{id}={address}:2888:3888")
        };
        let servers: Vec<String> =
            (1..).zip(self.servers.iter().map(|server| &server.host)).map(line).collect();
        include_str!("templates/zoo.cfg")
            .replace("{listen}", &host.listen())
            .replace("{servers}", &servers.join("\n"))
    }
}

/// The systemd unit of a ZooKeeper server from Debian's package.
pub fn server_unit() -> String {
    let jars = JARS.map(|name| format!("/usr/share/java/{name}.jar"));
    include_str!("templates/zookeeper.service").replace("{jars}", &jars.join(":"))
}

fn addresses(machines: &[Machine], port: u16) -> String {
    machines.iter().map(|machine| format!("{}:{port}", machine.host)).collect::<Vec<_>>().join(",")
}
