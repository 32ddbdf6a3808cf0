//! The first requests of a session: checks the server's version, then chooses and creates the
//! chroot.

use tracing::warn;
use zookeeper_client as zk;

use super::ZooKeeperConfig;
use super::errors::NO_LOGIN_HINT;
use crate::paths;
use crate::session::DialError;

/// Fails on servers before 3.6, which lack multi-reads and persistent watches.
pub(super) async fn check_version(client: &zk::Client) -> Result<(), DialError> {
    let mut reads = client.new_multi_reader();
    reads.add_get_data("/").map_err(unreachable)?;
    match reads.commit().await {
        Ok(_) => Ok(()),
        Err(zk::Error::Unimplemented) => Err(DialError::Invalid(
            "ZooKeeper 3.6 or later is required, and this server is older (it does not implement \
             multi-reads): upgrade the ensemble"
                .to_owned(),
        )),
        Err(error) => Err(unreachable(error)),
    }
}

/// The configured chroot, unless the connect string's odd reading already holds a cluster.
pub(super) async fn choose(
    client: &zk::Client,
    config: &ZooKeeperConfig,
) -> Result<String, DialError> {
    let Some(odd) = config.odd_chroot() else { return Ok(config.chroot().to_owned()) };
    let holds_cluster = match exists(client, &format!("{}{}", odd.path, paths::cluster())).await {
        Ok(found) => found,
        // ZooKeeper allows no such path.
        Err(zk::Error::BadArguments(_)) => false,
        Err(error) => return Err(unreachable(error)),
    };
    if holds_cluster {
        warn!(
            chroot = ?odd.path,
            "the chroot in --zookeeper looks like a typo, but it holds a cluster and stays in \
             use; give every broker the same value"
        );
        return Ok(odd.path.clone());
    }
    match &odd.ambiguous {
        Some(error) => Err(DialError::Invalid(format!("--zookeeper: {error}"))),
        None => Ok(config.chroot().to_owned()),
    }
}

/// Creates `chroot` and its parents where missing, or fails if it must exist.
pub(super) async fn ensure(
    client: &zk::Client,
    config: &ZooKeeperConfig,
    chroot: &str,
    acls: zk::Acls<'_>,
) -> Result<(), DialError> {
    let failed = |path: &str, error: zk::Error| match error {
        zk::Error::NoAuth => DialError::Invalid(format!("not allowed to create the chroot {path}")),
        zk::Error::InvalidAcl => DialError::Invalid(NO_LOGIN_HINT.to_owned()),
        zk::Error::BadArguments(_) => rejected(chroot),
        other => unreachable(other),
    };
    if exists(client, chroot).await.map_err(|error| failed(chroot, error))? {
        return Ok(());
    }
    if config.chroot_must_exist() {
        return Err(DialError::NoChroot(chroot.to_owned()));
    }
    let ends = chroot.match_indices('/').map(|(at, _)| at).skip(1).chain([chroot.len()]);
    for end in ends {
        let path = &chroot[..end];
        if exists(client, path).await.map_err(|error| failed(path, error))? {
            continue;
        }
        match client.create(path, b"", &zk::CreateMode::Persistent.with_acls(acls)).await {
            Ok(_) | Err(zk::Error::NodeExists) => {}
            Err(error) => return Err(failed(path, error)),
        }
    }
    Ok(())
}

async fn exists(client: &zk::Client, path: &str) -> Result<bool, zk::Error> {
    match client.check_stat(path).await {
        Ok(stat) => Ok(stat.is_some()),
        // From version 3.9 on, ZooKeeper checks the ACL of a znode that exists.
        Err(zk::Error::NoAuth) => Ok(true),
        Err(error) => Err(error),
    }
}

pub(super) fn rejected(chroot: &str) -> DialError {
    DialError::Invalid(format!("ZooKeeper rejects {chroot:?} as a path"))
}

fn unreachable(error: zk::Error) -> DialError {
    DialError::Unreachable(error.to_string())
}
