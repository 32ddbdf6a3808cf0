//! The login of a session that a broker opens for an HTTP caller.

use std::sync::Arc;

use bellwether_protocol::client::LoginStart;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use tokio::time::Instant;
use tracing::debug;

use crate::auth::{Delegation, Origin, User, being_deleted};
use crate::names::shell_quote::permit_all_command;
use crate::native::Service;
use crate::native::session::CATALOG_REFRESH_TIMEOUT;

/// Returns the user, or `None` for the guest of a development cluster, and the caller's origin.
pub(in crate::native) async fn authenticate(
    service: &Service,
    login: &LoginStart,
    host: &VirtualHost,
) -> Result<(Option<Arc<User>>, Origin), ErrorBody> {
    let (name, delegation) = Delegation::from_login(login)
        .ok_or_else(|| refused("the peer port accepts only logins that a broker delegates"))?;
    if service.catalog.is_being_deleted(host) {
        return Err(being_deleted(host, ErrorCode::AccessRefused));
    }
    let origin = Origin { secured: delegation.secured, ..Origin::plain(delegation.from) };
    let Some(id) = &delegation.credentials_id else {
        return match service.admits_guest {
            true => Ok((None, origin)),
            false => Err(refused("this broker has no built-in guest")),
        };
    };
    if let Ok(user) = find(service, &name, id, host, &origin) {
        return Ok((Some(user), origin));
    }
    // The other broker may have seen a new password or permission first.
    if let Err(error) = service.catalog.catch_up(Instant::now() + CATALOG_REFRESH_TIMEOUT).await {
        debug!(reason = error.message, "checking a delegated login against the cached users");
    }
    Ok((Some(find(service, &name, id, host, &origin)?), origin))
}

fn find(
    service: &Service,
    name: &UserName,
    credentials_id: &[u8; 32],
    host: &VirtualHost,
    origin: &Origin,
) -> Result<Arc<User>, ErrorBody> {
    let users = service.catalog.users()?;
    let user =
        users.for_login(name, origin.address).filter(|user| user.has_credentials(credentials_id));
    let user = user.ok_or_else(|| refused("the user was deleted, or its password was changed"))?;
    if !user.may_access_vhost(host) {
        service.metrics.access_refused.increment();
        let text = format!(
            "user {name} has no permission in virtual host {host}; an administrator can grant \
             full access with `{}`",
            permit_all_command(name.as_str(), host)
        );
        return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
    }
    Ok(Arc::clone(user))
}

fn refused(why: &str) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::LoginRefused, why)
}
