//! The coordinator of a local cluster: the embedded one, or ZooKeeper.

use std::path::Path;

use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig, EmbeddedServer};
use tokio::net::TcpListener;

use super::chroot::{self, Chroot};
use super::ensemble::Ensemble;
use crate::outcome::Failure;

/// The coordinator that the flags ask for.
#[derive(Clone, Copy, Debug)]
pub enum Choice<'a> {
    Embedded,
    NewEnsemble,
    GivenEnsemble(&'a str),
}

/// A coordinator that is ready for brokers.
#[derive(Debug)]
pub enum LocalCoordinator {
    Embedded(EmbeddedServer),
    NewEnsemble(Ensemble),
    GivenEnsemble(Box<Chroot>),
}

/// Where a broker finds its coordinator.
#[derive(Clone, Debug)]
pub enum CoordinatorAddress {
    Embedded(String),
    ZooKeeper(String),
}

impl Choice<'_> {
    const ALL: [Choice<'static>; 3] =
        [Choice::Embedded, Choice::NewEnsemble, Choice::GivenEnsemble("")];

    /// This coordinator's entry in the data directory.
    fn entry(self) -> &'static str {
        match self {
            Choice::Embedded => "coordinator",
            Choice::NewEnsemble => "zookeeper",
            Choice::GivenEnsemble(_) => "zookeeper-chroot",
        }
    }

    fn flags(self) -> &'static str {
        match self {
            Choice::Embedded => "without --zookeeper",
            Choice::NewEnsemble => "with --zookeeper and no address",
            Choice::GivenEnsemble(_) => "with --zookeeper HOST:PORT",
        }
    }

    /// Refuses the data of another kind of coordinator. Its brokers would find no metadata.
    fn check_data(self, dir: &Path) -> Result<(), Failure> {
        let has_data = |choice: Choice<'_>| dir.join(choice.entry()).exists();
        match Choice::ALL.into_iter().find(|choice| has_data(*choice)) {
            Some(former) if !has_data(self) => Err(Failure::usage(format!(
                "the cluster in {} was created {}; start it that way, or choose another --data",
                dir.display(),
                former.flags()
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

impl LocalCoordinator {
    /// Starts or reaches the coordinator of the cluster in `dir`.
    pub async fn start(choice: Choice<'_>, dir: &Path) -> Result<LocalCoordinator, Failure> {
        choice.check_data(dir)?;
        let entry = dir.join(choice.entry());
        Ok(match choice {
            Choice::Embedded => LocalCoordinator::Embedded(start_embedded(&entry).await?),
            Choice::NewEnsemble => LocalCoordinator::NewEnsemble(Ensemble::start(&entry).await?),
            Choice::GivenEnsemble(ensemble) => {
                LocalCoordinator::GivenEnsemble(Box::new(Chroot::open(ensemble, &entry).await?))
            }
        })
    }

    pub fn address(&self) -> CoordinatorAddress {
        match self {
            LocalCoordinator::Embedded(server) => {
                CoordinatorAddress::Embedded(server.address().to_string())
            }
            LocalCoordinator::NewEnsemble(ensemble) => {
                let servers: Vec<_> =
                    ensemble.servers().map(|(address, _)| address.to_string()).collect();
                CoordinatorAddress::ZooKeeper(format!("{}/{}", servers.join(","), chroot::PREFIX))
            }
            LocalCoordinator::GivenEnsemble(chroot) => {
                CoordinatorAddress::ZooKeeper(chroot.connect_string())
            }
        }
    }

    /// The connect string, if the coordinator is ZooKeeper.
    pub fn connect_string(&self) -> Option<String> {
        match self.address() {
            CoordinatorAddress::Embedded(_) => None,
            CoordinatorAddress::ZooKeeper(ensemble) => Some(ensemble),
        }
    }

    /// The address and the process id of each ZooKeeper server that this process has started.
    pub fn servers(&self) -> Vec<(String, u32)> {
        let LocalCoordinator::NewEnsemble(ensemble) = self else { return Vec::new() };
        ensemble.servers().filter_map(|(address, pid)| Some((address.to_string(), pid?))).collect()
    }

    /// Ends the coordinator after the brokers. A temporary cluster leaves no metadata behind.
    pub async fn stop(&mut self, is_temporary: bool) {
        match self {
            LocalCoordinator::NewEnsemble(ensemble) => ensemble.stop().await,
            LocalCoordinator::GivenEnsemble(chroot) if is_temporary => chroot.remove().await,
            LocalCoordinator::Embedded(_) | LocalCoordinator::GivenEnsemble(_) => (),
        }
    }
}

async fn start_embedded(data: &Path) -> Result<EmbeddedServer, Failure> {
    let cannot = |error: &dyn std::fmt::Display| {
        Failure::NotDone(format!("cannot start the embedded coordinator: {error}"))
    };
    let config = EmbeddedConfig { data: Some(data.to_owned()), ..EmbeddedConfig::default() };
    let embedded = Embedded::start(config).map_err(|error| cannot(&error))?;
    // Any free port will do, since only the brokers connect to it.
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(|error| cannot(&error))?;
    embedded.serve(listener).map_err(|error| cannot(&error))
}
