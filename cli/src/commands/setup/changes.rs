//! What a repeated run changes for existing machines: a replaced ZooKeeper server, or their first
//! sites. The operator may have edited their files, so only the affected text changes. Each edit
//! can be repeated after an interruption.

use super::directory::Directory;
use super::machines::{Host, Machines};
use super::sites::Machine;
use crate::commands::table::print_warning;
use crate::outcome::Failure;

const BROKER_CONFIG: &str = "bellwether.toml";

#[derive(Default)]
pub struct Changes {
    /// The server's index and its former host.
    replaced: Option<(usize, Host)>,
    names_sites: bool,
}

impl Changes {
    /// `None` if `machines` do not continue those of the `earlier` [`Machines::list`].
    pub fn since(earlier: &str, machines: &Machines, replace: Option<&Host>) -> Option<Changes> {
        let listed = |role: &str| -> Option<Vec<Machine>> {
            let lines = earlier.lines().filter(|line| line.starts_with(role));
            lines.map(|line| line.split_once(' ')?.1.parse().ok()).collect()
        };
        let (servers, brokers) = (listed("zookeeper-")?, listed("broker-")?);
        if servers.len() != machines.servers.len() || brokers.len() > machines.brokers.len() {
            return None;
        }
        let replaced_at = servers.iter().position(|server| Some(&server.host) == replace);
        let replaced_at = replaced_at.filter(|at| servers[*at] != machines.servers[*at]);
        let before = servers.iter().chain(&brokers);
        let now = machines.servers.iter().chain(&machines.brokers);
        let mut names_sites = false;
        for (at, (before, now)) in before.zip(now).enumerate() {
            let gets_site = before.host == now.host && before.site.is_none() && now.site.is_some();
            names_sites |= gets_site;
            if before != now && !gets_site && Some(at) != replaced_at {
                return None;
            }
        }
        Some(Changes { replaced: replaced_at.zip(replace.cloned()), names_sites })
    }

    pub fn replaces_server(&self) -> bool {
        self.replaced.is_some()
    }

    pub fn apply(&self, root: &Directory, machines: &Machines) -> Result<(), Failure> {
        // An invalid file must stop the run before any edit.
        if self.names_sites {
            for dir in existing(root, "broker", machines.brokers.len(), BROKER_CONFIG) {
                settings(&dir)?;
            }
            name_sites(root, machines)?;
        }
        match &self.replaced {
            Some((at, former)) => replace_server(root, machines, *at, former),
            None => Ok(()),
        }
    }

    /// The steps that the changes need on the machines.
    pub fn advice(&self) -> impl Iterator<Item = &'static str> {
        let replaced = self.replaces_server().then_some(
            "Every zoo.cfg and bellwether.toml names the new server. See \"Replacing a ZooKeeper\n\
             server\" in docs/operate/deployment.md.",
        );
        let named = self.names_sites.then_some(
            "Every bellwether.toml names its rack. See \"Converting a running cluster\" in\n\
             docs/operate/sites.md.",
        );
        replaced.into_iter().chain(named)
    }
}

/// The `default-replicas` of the newest broker that sets it. A lost site still counts in the layout,
/// and brokers with different values would disagree about every queue.
pub fn default_replicas(root: &Directory, machines: &Machines) -> Result<Option<i64>, Failure> {
    let mut found = None;
    for dir in existing(root, "broker", machines.brokers.len(), BROKER_CONFIG) {
        for line in dir.read(BROKER_CONFIG)?.lines() {
            let setting = line.parse::<toml::Table>().ok();
            found = setting.and_then(|it| it.get("default-replicas")?.as_integer()).or(found);
        }
    }
    Ok(found.or(machines.default_replicas()))
}

fn replace_server(
    root: &Directory,
    machines: &Machines,
    at: usize,
    former: &Host,
) -> Result<(), Failure> {
    let (id, host) = (at + 1, &machines.servers[at].host);
    let own = root.child(&format!("zookeeper-{id}"));
    own.remove("server.pem")?;
    own.remove("zoo.cfg")?;
    let rename = |dir: &Directory, file: &str, prefixes: &[&str]| {
        let renamed = |line: &str| {
            let mut line = line.to_owned();
            if line.starts_with("server.") || line.starts_with("zookeeper") {
                for prefix in prefixes {
                    line = line.replace(&format!("{prefix}{former}:"), &format!("{prefix}{host}:"));
                }
            }
            line
        };
        dir.write(file, &String::from_iter(dir.read(file)?.split_inclusive('\n').map(renamed)))
    };
    for dir in existing(root, "zookeeper", machines.servers.len(), "zoo.cfg") {
        rename(&dir, "zoo.cfg", &["=", " "])?;
    }
    for dir in existing(root, "broker", machines.brokers.len(), BROKER_CONFIG) {
        rename(&dir, BROKER_CONFIG, &["\"", "'", ","])?;
    }
    Ok(())
}

/// Writes only `rack`. The floor must wait until the replicas have spread.
fn name_sites(root: &Directory, machines: &Machines) -> Result<(), Failure> {
    for (id, broker) in (1..).zip(&machines.brokers) {
        let dir = root.child(&format!("broker-{id}"));
        let Some(site) = broker.site.as_deref().filter(|_| dir.has(BROKER_CONFIG)) else {
            continue;
        };
        match settings(&dir)?.get("rack") {
            // At the end of the file it could fall into a table.
            None => {
                let text = format!("rack = \"{site}\"\n{}", dir.read(BROKER_CONFIG)?);
                dir.write(BROKER_CONFIG, &text)?;
            }
            Some(rack) if rack.as_str() == Some(site) => {}
            Some(rack) => print_warning(&format!("broker-{id} keeps its rack {rack}, not {site}")),
        }
    }
    Ok(())
}

fn settings(dir: &Directory) -> Result<toml::Table, Failure> {
    // The whole error would quote a line, which may hold a password.
    dir.read(BROKER_CONFIG)?.parse().map_err(|error: toml::de::Error| {
        Failure::usage(format!("{}: {}", dir.path(BROKER_CONFIG).display(), error.message()))
    })
}

fn existing(root: &Directory, role: &str, count: usize, file: &str) -> Vec<Directory> {
    let all = (1..=count).map(|id| root.child(&format!("{role}-{id}")));
    all.filter(|dir| dir.has(file)).collect()
}
