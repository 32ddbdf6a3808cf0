//! The login of a session that a broker opens for an HTTP caller.

use std::sync::Arc;

use bellwether_cluster::auth::{
    Delegation, LoginProof, Origin, OutsideCredentials, PasswordError, User, being_deleted,
};
use bellwether_protocol::client::LoginStart;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use tokio::time::Instant;
use tracing::debug;

use crate::Service;
use crate::sasl::no_access;
use crate::session::CATALOG_REFRESH_TIMEOUT;

/// Returns the user, or `None` for the guest of a development cluster, and the caller's origin.
pub(crate) async fn authenticate(
    service: &Service,
    login: &LoginStart,
    host: &VirtualHost,
) -> Result<(Option<Arc<User>>, LoginProof, Origin), ErrorBody> {
    let (name, delegation) = Delegation::from_login(login)
        .ok_or_else(|| refused("the peer port accepts only logins that a broker delegates"))?;
    if service.catalog.is_being_deleted(host) {
        return Err(being_deleted(host, ErrorCode::AccessRefused));
    }
    let origin = Origin { secured: delegation.secured, ..Origin::plain(delegation.from) };
    if let Some(OutsideCredentials { name, secret }) = &delegation.outside {
        let users = service.catalog.users()?;
        // The peer port must not become a place to try the passwords of stored users.
        if UserName::new(name).is_ok_and(|name| users.has_password(&name)) {
            return Err(PasswordError::Refused.into());
        }
        let user = service.login.authenticate(&users, origin.address, name, secret).await?;
        user.ask_for_vhost(host, origin.address).await?;
        if !user.may_access_vhost(host) {
            return Err(no_access(service, &user, host));
        }
        let proof = service.login.proof(&user, secret);
        return Ok((Some(user), proof, origin));
    }
    let Some(id) = &delegation.credentials_id else {
        return match service.admits_guest {
            true => Ok((None, LoginProof::Anonymous, origin)),
            false => Err(refused("this broker has no built-in guest")),
        };
    };
    if let Ok(user) = find(service, &name, id, host, &origin) {
        return Ok((Some(user), LoginProof::Secret(*id), origin));
    }
    // The other broker may have seen a new password or permission first.
    if let Err(error) = service.catalog.catch_up(Instant::now() + CATALOG_REFRESH_TIMEOUT).await {
        debug!(reason = error.message, "checking a delegated login against the cached users");
    }
    Ok((Some(find(service, &name, id, host, &origin)?), LoginProof::Secret(*id), origin))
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
        return Err(no_access(service, user, host));
    }
    Ok(Arc::clone(user))
}

fn refused(why: &str) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::LoginRefused, why)
}
