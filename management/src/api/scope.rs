//! The virtual hosts that a request concerns, and whether its caller may use them.

use bellwether_client::{Client, VirtualHost};

use super::input::Segments;
use crate::{ApiError, Caller, Tag};

/// The virtual host in the path, if the route has one. It exists, and the caller may see it.
pub(super) async fn optional_host(
    caller: &Caller,
    path: &Segments,
) -> Result<Option<VirtualHost>, ApiError> {
    match path.optional("vhost") {
        Some(_) => host(caller, path).await.map(Some),
        None => Ok(None),
    }
}

/// The virtual host in the path. It exists, and the caller may see it.
pub(super) async fn host(caller: &Caller, path: &Segments) -> Result<VirtualHost, ApiError> {
    let (host, identity) = (VirtualHost::new(path.get("vhost"))?, caller.identity());
    if !identity.can_see(&host) {
        return Err(ApiError::not_authorised("User not authorised to access virtual host"));
    }
    // A permission keeps its virtual host in existence.
    let exists = host == VirtualHost::default()
        || identity.permissions.iter().any(|(own, _)| *own == host)
        || caller.any_client().await?.find_virtual_host(&host).await?.is_some();
    exists.then_some(host).ok_or_else(|| ApiError::not_found_because("vhost_not_found"))
}

/// A client in the virtual host in the path.
pub(super) async fn client(caller: &Caller, path: &Segments) -> Result<Client, ApiError> {
    caller.client(&host(caller, path).await?).await
}

/// The virtual host in the path, or else all that the caller may see.
pub(super) async fn hosts(caller: &Caller, path: &Segments) -> Result<Vec<VirtualHost>, ApiError> {
    let identity = caller.identity();
    match optional_host(caller, path).await? {
        Some(host) => Ok(vec![host]),
        None if identity.has(Tag::Monitoring) => {
            let all = caller.any_client().await?.virtual_hosts().await?;
            Ok(all.into_iter().filter(|host| !host.deleting).map(|host| host.name).collect())
        }
        None => Ok(identity.permissions.iter().map(|(host, _)| host.clone()).collect()),
    }
}

/// A client for cluster-wide listings, or `None` for a caller who can see no virtual host.
pub(super) async fn listing_client(caller: &Caller) -> Result<Option<Client>, ApiError> {
    let identity = caller.identity();
    match identity.has(Tag::Monitoring) || !identity.permissions.is_empty() {
        true => caller.any_client().await.map(Some),
        false => Ok(None),
    }
}
