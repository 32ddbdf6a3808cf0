//! A cluster's network: a link from each broker to every other broker and ZooKeeper server, each of
//! which can fail independently. The detour shim redirects brokers to the links transparently.
//! Clients connect directly.

mod link;
mod relay;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

pub use link::{Conditions, Lane, Link};

/// An endpoint of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Station {
    /// A broker, by id.
    Broker(u32),
    /// A ZooKeeper server, by zero-based index.
    Server(usize),
}

/// The direction of traffic, as seen from one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Traffic that the broker sends.
    Out,
    /// Traffic that the broker receives.
    In,
}

/// All the links.
#[derive(Debug)]
pub struct Network {
    folder: PathBuf,
    stations: Vec<(Station, u16)>,
    links: Vec<(Station, Station, Link)>,
}

impl Network {
    /// An empty network. The shims' control files are written to `dir`.
    #[must_use]
    pub fn new(dir: &Path) -> Network {
        Network { folder: dir.to_owned(), stations: Vec::new(), links: Vec::new() }
    }

    /// Adds a process that listens on the loopback `port`, with links from all brokers to it. A
    /// broker also gets links to all other processes.
    pub fn join(&mut self, newcomer: Station, port: u16) -> Result<()> {
        for &(other, at) in &self.stations {
            if matches!(other, Station::Broker(_)) {
                self.links.push((other, newcomer, Link::to(port)?));
            }
            if matches!(newcomer, Station::Broker(_)) {
                self.links.push((newcomer, other, Link::to(at)?));
            }
        }
        self.stations.push((newcomer, port));
        for (station, _) in &self.stations {
            if let Station::Broker(id) = station {
                self.write_detours(*id)?;
            }
        }
        Ok(())
    }

    /// Removes a process and its links.
    pub fn leave(&mut self, gone: Station) {
        self.stations.retain(|(station, _)| *station != gone);
        self.links.retain(|(from, to, _)| *from != gone && *to != gone);
    }

    /// Changes one direction of every link between `broker` and the processes that `others`
    /// selects, whichever side connects.
    pub fn change(
        &self,
        broker: u32,
        others: impl Fn(Station) -> bool,
        direction: Direction,
        change: impl Fn(&mut Lane),
    ) {
        let broker = Station::Broker(broker);
        for (from, to, link) in &self.links {
            if *from == broker && others(*to) {
                link.change(|conditions| match direction {
                    Direction::Out => change(&mut conditions.there),
                    Direction::In => change(&mut conditions.back),
                });
            } else if *to == broker && others(*from) {
                link.change(|conditions| match direction {
                    Direction::Out => change(&mut conditions.back),
                    Direction::In => change(&mut conditions.there),
                });
            }
        }
    }

    /// Sets the latency of all of a broker's links, in each direction.
    pub fn delay(&self, broker: u32, delay: Duration) {
        for direction in [Direction::Out, Direction::In] {
            self.change(broker, |_| true, direction, |lane| lane.delay = delay);
        }
    }

    /// Changes both directions of every link.
    pub fn change_all(&self, change: impl Fn(&mut Lane)) {
        for (_, _, link) in &self.links {
            link.change(|conditions| {
                change(&mut conditions.there);
                change(&mut conditions.back);
            });
        }
    }

    /// The control file of a broker's detour shim.
    #[must_use]
    pub fn detours(dir: &Path, broker: u32) -> PathBuf {
        dir.join(format!("broker-{broker}.detours"))
    }

    fn write_detours(&self, broker: u32) -> Result<()> {
        let mut lines = String::new();
        for (from, to, link) in &self.links {
            if *from == Station::Broker(broker) {
                let port = self.port(*to).context("a link to a station")?;
                lines += &format!("{port} {}\n", link.port());
            }
        }
        // Rename the file into place, because a broker may be reading it.
        let file = Network::detours(&self.folder, broker);
        let aside = file.with_extension("detours-aside");
        std::fs::write(&aside, lines)?;
        Ok(std::fs::rename(aside, file)?)
    }

    fn port(&self, of: Station) -> Option<u16> {
        self.stations.iter().find(|(station, _)| *station == of).map(|(_, port)| *port)
    }
}
