//! The AMQP side of reauthorization: `connection.update-secret`, the reply codes, and the check of
//! the channels' consumers against new rights.

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bytes::Bytes;

use super::Connection;
use bellwether_frontends_common::errors::exception;
use bellwether_frontends_common::upkeep::{ReauthorizeError, Reauthorized};

impl Connection {
    /// Whether [`Connection::apply_user_changes`] must run before more input is handled.
    pub(super) fn has_user_changes(&self) -> bool {
        self.new_secret.is_some() || self.login.needs_check(&self.cx.client)
    }

    /// A method cannot span frames, so a new token may exceed the negotiated frame size.
    pub(super) fn input_frame_max(&self) -> usize {
        match self.cx.client.admission.rights().outside_login() {
            Some(_) => self.login.token_frame_bytes_max(self.cx.frame_max),
            None => self.cx.frame_max,
        }
    }

    /// Handles `connection.update-secret`. A stored user's login does not expire, so there is
    /// nothing to update for it.
    pub(super) fn update_secret(&mut self, secret: Bytes) {
        match self.cx.client.admission.rights().outside_login() {
            Some(_) => self.new_secret = Some(secret),
            None => Method::ConnectionUpdateSecretOk.encode(0, &mut self.cx.output),
        }
    }

    /// Waits only for the check of a new secret, or for one key derivation if the user has new
    /// SCRAM keys.
    pub(super) async fn apply_user_changes(&mut self) -> Result<(), Exception> {
        let Some(secret) = self.new_secret.take() else { return self.reauthorize().await };
        let secret = String::from_utf8_lossy(&secret);
        let renewed = self.login.renew(&self.cx.client, &secret).await;
        renewed.map_err(secret_refused)?;
        self.reauthorize().await?;
        Method::ConnectionUpdateSecretOk.encode(0, &mut self.cx.output);
        Ok(())
    }

    async fn reauthorize(&mut self) -> Result<(), Exception> {
        match self.login.reauthorize(&mut self.cx.client).await {
            Ok(Reauthorized::SameRights) => Ok(()),
            Ok(Reauthorized::ExpiredAnswers) => {
                self.cx.routes.clear();
                Ok(())
            }
            Ok(Reauthorized::NewRights) => self.apply_new_rights(),
            Err(ReauthorizeError::Withdrawn(text)) => Err(forced(text)),
            Err(ReauthorizeError::Unavailable(error)) => Err(exception(error)),
        }
    }

    fn apply_new_rights(&mut self) -> Result<(), Exception> {
        self.cx.routes.clear();
        for channel in self.channels.values() {
            channel.check_permissions(&self.cx).map_err(|refusal| forced(refusal.text))?;
        }
        Ok(())
    }
}

fn secret_refused(error: ErrorBody) -> Exception {
    let is_wrong = error.code == ErrorCode::LoginRefused;
    let code = if is_wrong { ReplyCode::NotAllowed } else { ReplyCode::ConnectionForced };
    Exception::new(code, format!("the new secret was refused: {}", error.message))
}

fn forced(text: String) -> Exception {
    Exception::new(ReplyCode::ConnectionForced, text)
}
