//! A cluster's network: a link from each broker to every other broker and ZooKeeper server, each of
//! which can fail independently. The detour shim redirects brokers to the links transparently.
//! Clients connect directly.

mod link;
mod relay;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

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
            self.write_detours(*station)?;
        }
        Ok(())
    }

    /// Adds links between the ZooKeeper servers, which have these ports for each other.
    pub fn link_servers(&mut self, peer_ports: &[[u16; 2]]) -> Result<()> {
        for from in (0..peer_ports.len()).map(Station::Server) {
            for (to, ports) in (0..).map(Station::Server).zip(peer_ports) {
                for port in ports.iter().filter(|_| from != to) {
                    self.links.push((from, to, Link::to_zookeeper_peer(*port)?));
                }
            }
            self.write_detours(from)?;
        }
        Ok(())
    }

    /// Removes a process and its links.
    pub fn leave(&mut self, gone: Station) {
        self.stations.retain(|(station, _)| *station != gone);
        self.links.retain(|(from, to, _)| *from != gone && *to != gone);
    }

    /// Holds or releases all traffic between `broker` and ZooKeeper.
    pub fn hold_zookeeper(&self, broker: u32, held: bool) {
        let is_server = |other| matches!(other, Station::Server(_));
        for direction in [Direction::Out, Direction::In] {
            self.change(broker, is_server, direction, |lane| lane.held = held);
        }
    }

    /// Sets the latency between `broker` and ZooKeeper, in each direction.
    pub fn delay_zookeeper(&self, broker: u32, delay: Duration) {
        let is_server = |other| matches!(other, Station::Server(_));
        for direction in [Direction::Out, Direction::In] {
            self.change(broker, is_server, direction, |lane| lane.delay = delay);
        }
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
        self.change_between(|_, _| true, change);
    }

    /// Changes both directions of the links whose ends `is_chosen` selects.
    pub fn change_between(
        &self,
        is_chosen: impl Fn(Station, Station) -> bool,
        change: impl Fn(&mut Lane),
    ) {
        for (_, _, link) in self.links.iter().filter(|(from, to, _)| is_chosen(*from, *to)) {
            link.change(|conditions| {
                change(&mut conditions.there);
                change(&mut conditions.back);
            });
        }
    }

    /// The control file of a process's detour shim.
    #[must_use]
    pub fn detours(dir: &Path, station: Station) -> PathBuf {
        dir.join(match station {
            Station::Broker(id) => format!("broker-{id}.detours"),
            Station::Server(index) => format!("zookeeper-{index}.detours"),
        })
    }

    fn write_detours(&self, station: Station) -> Result<()> {
        let mut lines = String::new();
        for (_, _, link) in self.links.iter().filter(|(from, ..)| *from == station) {
            lines += &format!("{} {}\n", link.target(), link.port());
        }
        // Rename the file into place, because the process may be reading it.
        let file = Network::detours(&self.folder, station);
        let aside = file.with_extension("detours-aside");
        std::fs::write(&aside, lines)?;
        Ok(std::fs::rename(aside, file)?)
    }
}
