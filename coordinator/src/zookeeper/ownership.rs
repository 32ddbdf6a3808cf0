//! Decides whose znodes lie below the chroot, before the session writes anything. An ensemble often
//! serves other applications too, and their znodes must never change.

use zookeeper_client as zk;

use crate::coordinator::Path;
use crate::paths;
use crate::records::ClusterRecord;
use crate::session::DialError;
use crate::users::UserRecord;

/// What a chroot holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Whether Bellwether has been here.
    pub has_own: bool,
    /// A child of the chroot whose name Bellwether does not use.
    pub foreign: Option<Path>,
    /// Another application's znode whose name Bellwether needs.
    pub clash: Option<Path>,
}

/// Reads the top of the tree. `None` if this session may not read it.
pub(super) async fn inspect(client: &zk::Client) -> Result<Option<Contents>, DialError> {
    match contents(client).await {
        Ok(contents) => Ok(Some(contents)),
        Err(zk::Error::NoAuth) => Ok(None),
        Err(error) => Err(DialError::Unreachable(error.to_string())),
    }
}

pub(super) fn clash_error(chroot: &str, clash: &Path) -> DialError {
    DialError::Invalid(format!(
        "{chroot}{clash} in ZooKeeper belongs to another application, and Bellwether needs that \
         name. Nothing was changed. Give Bellwether a chroot of its own, such as /bellwether, in \
         --zookeeper"
    ))
}

async fn contents(client: &zk::Client) -> Result<Contents, zk::Error> {
    let (own, foreign): (Vec<Path>, Vec<Path>) =
        children(client, &Path("/".to_owned())).await?.into_iter().partition(paths::is_own);
    let foreign = foreign.into_iter().min();
    if is_in_use(client).await? {
        return Ok(Contents { has_own: true, foreign, clash: None });
    }
    let has_own = !own.is_empty();
    for path in own.into_iter().chain(children(client, &paths::brokers()).await?) {
        // Another broker may have founded the cluster since the first look.
        if !is_left_by_a_founder(client, &path).await? && !is_in_use(client).await? {
            return Ok(Contents { has_own: false, foreign, clash: Some(path) });
        }
    }
    Ok(Contents { has_own, foreign, clash: None })
}

/// Whether the tree holds a cluster, or brokers have begun to found or rebuild one.
async fn is_in_use(client: &zk::Client) -> Result<bool, zk::Error> {
    if ClusterRecord::parse(&data(client, &paths::cluster()).await?).is_ok() {
        return Ok(true);
    }
    // A start that has failed on another application's `/cluster` has left its signs too.
    if !children(client, &paths::cluster()).await?.is_empty() {
        return Ok(false);
    }
    for sign in paths::signs_of_use() {
        if client.check_stat(&sign.0).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Before a cluster exists, Bellwether writes only empty directories and the first users.
async fn is_left_by_a_founder(client: &zk::Client, path: &Path) -> Result<bool, zk::Error> {
    let is_directory = paths::directories().iter().any(|directory| directory.is_within(path));
    if !is_directory || !data(client, path).await?.is_empty() {
        return Ok(false);
    }
    match children(client, path).await?.first() {
        Some(user) if *path == paths::users() => {
            Ok(UserRecord::parse(&data(client, user).await?).is_ok())
        }
        Some(_) => Ok(*path == paths::brokers()),
        None => Ok(true),
    }
}

async fn children(client: &zk::Client, path: &Path) -> Result<Vec<Path>, zk::Error> {
    match client.list_children(&path.0).await {
        Ok(names) => Ok(names.iter().map(|name| path.child(name)).collect()),
        Err(zk::Error::NoNode) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

async fn data(client: &zk::Client, path: &Path) -> Result<Vec<u8>, zk::Error> {
    match client.get_data(&path.0).await {
        Ok((bytes, _)) => Ok(bytes),
        Err(zk::Error::NoNode) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
