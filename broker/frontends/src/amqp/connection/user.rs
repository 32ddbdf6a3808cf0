//! Applies changes of a connection's user. The connection closes only if its access was withdrawn.

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_cluster::auth::{Login, LoginProof};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bytes::Bytes;

use super::Connection;
use crate::common::errors::exception;

/// What it takes to check a connection's login again.
pub(super) struct SavedLogin {
    pub logins: Arc<Login>,
    pub proof: LoginProof,
    pub address: Option<IpAddr>,
    /// The secret of a `connection.update-secret` that has not been checked yet.
    pub new_secret: Option<Bytes>,
}

impl Connection {
    /// Whether [`Connection::apply_user_changes`] must run before more input is handled.
    pub(super) fn has_user_changes(&self) -> bool {
        self.cx.client.service.catalog.users_version() != self.users_version
            || self.login.new_secret.is_some()
            || self.login.proof.has_changed()
    }

    /// A method cannot span frames, so a new token may exceed the negotiated frame size.
    pub(super) fn input_frame_max(&self) -> usize {
        match self.cx.client.rights.outside() {
            Some(_) => self.login.logins.frame_bytes_max(self.cx.frame_max),
            None => self.cx.frame_max,
        }
    }

    /// Handles `connection.update-secret`. A stored user's login does not expire, so there is
    /// nothing to update for it.
    pub(super) fn update_secret(&mut self, secret: Bytes) {
        match self.cx.client.rights.outside() {
            Some(_) => self.login.new_secret = Some(secret),
            None => Method::ConnectionUpdateSecretOk.encode(0, &mut self.cx.output),
        }
    }

    /// Waits only for the check of a new secret, or for one key derivation if the user has new
    /// SCRAM keys.
    pub(super) async fn apply_user_changes(&mut self) -> Result<(), Exception> {
        let Some(secret) = self.login.new_secret.take() else { return self.revalidate().await };
        self.renew(&String::from_utf8_lossy(&secret)).await.map_err(|error| {
            let code = match error.code == ErrorCode::LoginRefused {
                true => ReplyCode::NotAllowed,
                false => ReplyCode::ConnectionForced,
            };
            Exception::new(code, format!("the new secret was refused: {}", error.message))
        })?;
        self.revalidate().await?;
        Method::ConnectionUpdateSecretOk.encode(0, &mut self.cx.output);
        Ok(())
    }

    async fn renew(&mut self, secret: &str) -> Result<(), ErrorBody> {
        // A client that sends many secrets at once must not hold the thread.
        tokio::task::yield_now().await;
        let Some(before) = self.cx.access.user() else { return Ok(()) };
        let (users, login) = (self.cx.client.service.catalog.users()?, &mut self.login);
        let user = login.logins.renew(&users, login.address, before, secret).await?;
        login.proof = login.logins.proof(&user, secret);
        Ok(())
    }

    async fn revalidate(&mut self) -> Result<(), Exception> {
        let forced = |text: String| Exception::new(ReplyCode::ConnectionForced, text);
        let (catalog, host) = (&self.cx.client.service.catalog, &self.cx.client.host);
        let since = std::mem::replace(&mut self.users_version, catalog.users_version());
        if catalog.was_deleted_since(host, since) {
            return Err(forced(format!("vhost '{host}' is deleted")));
        }
        let Some(before) = self.cx.access.user() else { return Ok(()) };
        let users = catalog.users().map_err(exception)?;
        let SavedLogin { logins, proof, address, .. } = &mut self.login;
        let user = logins.revalidate(&users, (before, proof), *address).await.map_err(forced)?;
        if !user.may_open_vhost(host) {
            return Err(forced("the user lost access to the vhost".to_owned()));
        }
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
