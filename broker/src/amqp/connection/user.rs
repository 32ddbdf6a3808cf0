//! Applies changes of a connection's user. The connection closes only if its access was withdrawn.

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};

use super::Connection;
use crate::auth::{Login, LoginProof};
use crate::clients::errors::exception;

/// What it takes to check a connection's login again.
pub(super) struct SavedLogin {
    pub logins: Arc<Login>,
    pub proof: LoginProof,
    pub address: Option<IpAddr>,
}

impl Connection {
    /// Whether [`Connection::apply_user_changes`] must run before more input is handled.
    pub(super) fn has_user_changes(&self) -> bool {
        self.cx.client.service.catalog.users_version() != self.users_version
    }

    /// Waits only if the user has new SCRAM keys, for one key derivation.
    pub(super) async fn apply_user_changes(&mut self) -> Result<(), Exception> {
        let forced = |text: String| Exception::new(ReplyCode::ConnectionForced, text);
        let (catalog, host) = (&self.cx.client.service.catalog, &self.cx.client.host);
        let since = std::mem::replace(&mut self.users_version, catalog.users_version());
        if catalog.was_deleted_since(host, since) {
            return Err(forced(format!("vhost '{host}' is deleted")));
        }
        let Some(before) = self.cx.access.user() else { return Ok(()) };
        let (users, SavedLogin { logins, proof, address }) =
            (catalog.users().map_err(exception)?, &self.login);
        let current = logins.revalidate(&users, (before, proof), *address).await;
        let Some(user) = current.filter(|user| user.may_access_vhost(host)) else {
            let text =
                "the user was deleted, its password was changed, or it lost access to the vhost";
            return Err(forced(text.to_owned()));
        };
        if Arc::ptr_eq(&user, before) {
            return Ok(());
        }
        self.cx.access.replace(user);
        self.cx.client.rights = Arc::clone(self.cx.access.rights());
        self.cx.routes.clear();
        let checked =
            self.channels.values().try_for_each(|channel| channel.check_permissions(&self.cx));
        checked.map_err(|refusal| forced(refusal.text))
    }
}
