//! Permission checks for outside users, whose grants have globs for virtual hosts and exchanges.

use bellwether_identity::{Permission, Wait};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::{Operation, Resource, Rights};
use crate::auth::Outside;
use crate::auth::users::service_unavailable;

impl From<Operation> for Permission {
    fn from(operation: Operation) -> Permission {
        match operation {
            Operation::Configure => Permission::Configure,
            Operation::Write | Operation::Publish | Operation::PublishTentatively => {
                Permission::Write
            }
            Operation::Read => Permission::Read,
        }
    }
}

pub(super) fn has_any_permission(user: &Outside, host: &str, name: &str) -> bool {
    let all = [Permission::Configure, Permission::Write, Permission::Read];
    all.into_iter().any(|permission| user.identity.grants.permits(permission, host, name))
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

    pub(super) fn check_outside(
        &self,
        user: &Outside,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorBody> {
        let (host, kind, name) = (self.host_name(), resource.kind(), resource.name());
        let verdict = match &user.identity.service {
            Some(service) => service.permits(self.asking(operation), host, kind, name),
            None => Ok(user.identity.grants.permits(operation.into(), host, name)),
        };
        if verdict.map_err(service_unavailable)? {
            return Ok(());
        }
        let operation = operation.name();
        Err(refusal(user, &format!("{operation} {kind} {name} in virtual host {host}")))
    }

    pub(super) fn check_outside_key(
        &self,
        user: &Outside,
        operation: Operation,
        exchange: &str,
        key: &str,
    ) -> Result<(), ErrorBody> {
        let host = self.host_name();
        let verdict = match &user.identity.service {
            Some(service) => service.permits_key(self.asking(operation), host, exchange, key),
            None => Ok(user.identity.grants.permits_key(operation.into(), host, exchange, key)),
        };
        if verdict.map_err(service_unavailable)? {
            return Ok(());
        }
        let verb = operation.name();
        let action = format!("{verb} topic {key:?} of exchange {exchange} in virtual host {host}");
        Err(refusal(user, &action))
    }

    fn asking(&self, operation: Operation) -> (Permission, Wait<'_>) {
        let wait = match &self.questions {
            Some(questions) => Wait::Collect(questions),
            None if operation == Operation::Publish => Wait::Briefly,
            None if operation == Operation::PublishTentatively => Wait::BrieflyUnlessDenied,
            None => Wait::ForAnswer,
        };
        (operation.into(), wait)
    }
}
