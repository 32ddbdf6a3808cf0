//! The chroot of a local cluster in an ensemble that the user runs. Its name is random, so the local
//! brokers, which admit `guest`, never join a cluster that is already there.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use bellwether_coordinator::coordinator::{
    Conflict, Connector as _, Coordinator, Path as Znode, Write, WriteError,
};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use tokio::time::timeout;

use super::SESSION_TIMEOUT;
use crate::outcome::Failure;

/// The start of the last part of every local cluster's chroot.
pub const PREFIX: &str = "bellwether-dev";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A local cluster's place in a given ensemble.
#[derive(Debug)]
pub struct Chroot {
    /// The ensemble, with the chroot that the user gave.
    parent: ZooKeeperConfig,
    name: String,
}

/// Whether the connect string `ensemble` names the chroot of a local cluster.
pub fn is_local(ensemble: &str) -> bool {
    ensemble.rsplit_once('/').is_some_and(|(_, name)| name.starts_with(PREFIX))
}

impl Chroot {
    /// Checks that `ensemble` answers. Takes the chroot's name from `file`, or writes a new one there.
    pub async fn open(ensemble: &str, file: &Path) -> Result<Chroot, Failure> {
        let parent = ZooKeeperConfig::new(ensemble, SESSION_TIMEOUT)
            .map_err(|error| Failure::usage(format!("--zookeeper: {error}")))?;
        let connector = ZooKeeperConnector::new(parent.clone());
        let cannot = |why: &dyn std::fmt::Display| {
            Failure::NotDone(format!(
                "cannot use ZooKeeper at {parent}: {why}. The ensemble must be running, and need \
                 neither TLS nor a login. Without a value, --zookeeper starts an ensemble"
            ))
        };
        let session = timeout(CONNECT_TIMEOUT, connector.connect()).await;
        let session = session.map_err(|_| cannot(&format!("no answer in {CONNECT_TIMEOUT:?}")))?;
        session.map_err(|error| cannot(&error))?.close().await.map_err(|error| cannot(&error))?;
        Ok(Chroot { parent, name: stored_name(file)? })
    }

    /// The brokers' value of `--zookeeper`.
    pub fn connect_string(&self) -> String {
        format!("{}{}/{}", self.parent.servers().join(","), self.parent.chroot(), self.name)
    }

    /// Deletes the chroot with all its znodes. The brokers must have exited. A failure is only a
    /// warning, so that the exit code stays that of the user's command.
    pub async fn remove(&self) {
        let remove = async {
            let session = ZooKeeperConnector::new(self.parent.clone()).connect().await?;
            delete_tree(&*session, Znode(format!("/{}", self.name))).await?;
            Ok::<(), AnyError>(session.close().await?)
        };
        let removed = timeout(REMOVE_TIMEOUT, remove).await.unwrap_or_else(|late| Err(late.into()));
        if let Err(error) = removed {
            eprintln!(
                "warning: cannot remove {}: {error}. Remove it with `deleteall` in zkCli.sh",
                self.connect_string()
            );
        }
    }
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

fn stored_name(file: &Path) -> Result<String, Failure> {
    let cannot = |error| Failure::NotDone(format!("cannot use {}: {error}", file.display()));
    match std::fs::read_to_string(file) {
        Ok(name) if name.starts_with(PREFIX) && !name.contains('/') => Ok(name.trim().to_owned()),
        Ok(_) => Err(Failure::NotDone(format!(
            "{} must hold the name of this cluster's chroot, which starts with {PREFIX}",
            file.display()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let name = format!("{PREFIX}-{:016x}", rand::random::<u64>());
            std::fs::write(file, format!("{name}\n")).map_err(cannot)?;
            Ok(name)
        }
        Err(error) => Err(cannot(error)),
    }
}

async fn delete_tree(session: &dyn Coordinator, root: Znode) -> Result<(), AnyError> {
    let (mut pending, mut parents_first) = (vec![root], Vec::new());
    while let Some(znode) = pending.pop() {
        let children = session.children(&znode).await?;
        pending.extend(children.iter().map(|child| Znode(format!("{znode}/{child}"))));
        parents_first.push(znode);
    }
    for path in parents_first.into_iter().rev() {
        match session.write(vec![Write::Delete { path, version: None }]).await {
            // An ephemeral znode disappears when its broker's session expires.
            Ok(_) | Err(WriteError::Refused { conflict: Conflict::Missing, .. }) => (),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
