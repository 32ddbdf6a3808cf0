//! Reauthorization of open connections. A connection closes when its user or its virtual host is
//! deleted or its login no longer holds, and a consumer closes when its user loses read permission.

use std::sync::Arc;

use bellwether_protocol::client::{AccountResponse, LoginData, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::RequestId;
use bellwether_shard::shard::input::{ConsumerSink, ShardInput};
use tokio::io::{AsyncRead, AsyncWrite};

use super::session::Session;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Applies changes to this connection's user. Costs one atomic load if nothing has changed.
    ///
    /// # Errors
    /// The login is no longer valid, and the connection must close.
    pub(super) async fn apply_user_changes(&mut self) -> Result<(), ErrorBody> {
        let version = self.service.catalog.users_version();
        if version == self.users_version && !self.login.has_changed() {
            return Ok(());
        }
        let since = std::mem::replace(&mut self.users_version, version);
        // A relay connection carries the deletes of the virtual host's queues.
        if !self.service.serves_relay && self.service.catalog.was_deleted_since(&self.host, since) {
            let text = format!("virtual host {} is deleted", self.host);
            return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
        }
        self.revalidate().await
    }

    async fn revalidate(&mut self) -> Result<(), ErrorBody> {
        let Some(before) = self.admission.user().map(Arc::clone) else { return Ok(()) };
        let users = self.service.catalog.users()?;
        let now = self.service.login.revalidate(&users, (&before, &mut self.login), self.from);
        let now =
            Box::pin(now).await.map_err(|why| ErrorBody::not_done(ErrorCode::LoginRefused, why))?;
        if !now.may_access_vhost(&self.host) {
            let text = "the user no longer has permission in this virtual host";
            return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
        }
        // A login service's write permissions have expired. It is asked about a consumer only once.
        if now.service().is_some() {
            self.admission.replace_user(now);
            return Ok(());
        }
        if Arc::ptr_eq(&now, &before) {
            return Ok(());
        }
        self.admission.replace_user(now);
        self.close_unauthorized_consumers().await;
        Ok(())
    }

    /// Answers `RenewToken`. After a refusal, the old token holds until it expires.
    ///
    /// # Errors
    /// The new token has no access to the virtual host, and the connection must close.
    pub(super) async fn renew_token(
        &mut self,
        id: RequestId,
        token: &LoginData,
    ) -> Result<(), ErrorBody> {
        let renewed = self.replace_login(&String::from_utf8_lossy(&token.0)).await;
        if renewed.is_ok() {
            self.revalidate().await?;
        }
        self.answer(id, renewed.map(Response::Accounts));
        Ok(())
    }

    async fn replace_login(&mut self, token: &str) -> Result<AccountResponse, ErrorBody> {
        let Some(before) = self.admission.user().filter(|_| self.secured) else {
            let text = "this connection did not log in with a token";
            return Err(ErrorBody::not_done(ErrorCode::LoginRefused, text));
        };
        let users = self.service.catalog.users()?;
        let user = self.service.login.renew(&users, self.from, before, token).await?;
        self.login = self.service.login.proof(&user, token);
        let left = user.outside_login().map_or(0, |outside| outside.time_left().as_millis());
        Ok(AccountResponse::TokenRenewed { valid_ms: u64::try_from(left).unwrap_or(u64::MAX) })
    }

    async fn close_unauthorized_consumers(&mut self) {
        // Settles received before the change are still honoured.
        self.send_settles().await;
        for outlet in self.consumers.values().filter(|outlet| !outlet.is_closed()) {
            let Err(refused) = self.admission.consume_queue(&outlet.queue_name) else { continue };
            outlet.closed(refused.into());
            if let Some(queue) = outlet.queue() {
                let shard = self.service.shards.shard_of(queue);
                let detach = ShardInput::Detach { queue, consumer: outlet.key };
                self.service.shards.send(shard, detach).await;
            }
        }
    }
}
