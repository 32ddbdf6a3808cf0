//! Permission checks for outside users, whose grants have globs for virtual hosts and exchanges.

use bellwether_identity::Permission;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::{Operation, Resource, Rights};
use crate::auth::Outside;
use crate::auth::users::service_unavailable;

impl From<Operation> for Permission {
    fn from(operation: Operation) -> Permission {
        match operation {
            Operation::Configure => Permission::Configure,
            Operation::Write => Permission::Write,
            Operation::Read => Permission::Read,
        }
    }
}

pub(super) fn has_any_permission(user: &Outside, host: &str, name: &str) -> bool {
    let all = [Permission::Configure, Permission::Write, Permission::Read];
    all.into_iter().any(|permission| user.identity.grants.permits(permission, host, name))
}

pub(super) fn check(
    user: &Outside,
    operation: Operation,
    host: &str,
    resource: Resource<'_>,
) -> Result<(), ErrorBody> {
    let kind = resource.kind();
    let name = resource.name();
    let verdict = match &user.identity.service {
        Some(service) => service.permits(operation.into(), host, kind, name),
        None => Ok(user.identity.grants.permits(operation.into(), host, name)),
    };
    if verdict.map_err(service_unavailable)? {
        return Ok(());
    }
    let operation = operation.name();
    Err(refusal(user, &format!("{operation} {kind} {name} in virtual host {host}")))
}

pub(super) fn check_key(
    user: &Outside,
    operation: Operation,
    host: &str,
    exchange: &str,
    key: &str,
) -> Result<(), ErrorBody> {
    let verdict = match &user.identity.service {
        Some(service) => service.permits_key(operation.into(), host, exchange, key),
        None => Ok(user.identity.grants.permits_key(operation.into(), host, exchange, key)),
    };
    if verdict.map_err(service_unavailable)? {
        return Ok(());
    }
    let verb = operation.name();
    let action = format!("{verb} topic {key:?} of exchange {exchange} in virtual host {host}");
    Err(refusal(user, &action))
}

pub(super) fn refusal(user: &Outside, action: &str) -> ErrorBody {
    let text = format!("user {} may not {action}; {}", user.principal, user.rights_hint());
    ErrorBody::not_done(ErrorCode::AccessRefused, text)
}

impl Rights {
    pub fn outside(&self) -> Option<&Outside> {
        self.user()?.outside()
    }

    pub fn outside_login(&self) -> Option<&Outside> {
        self.user()?.outside_login()
    }
}
