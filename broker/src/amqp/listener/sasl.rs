//! AMQP logins: PLAIN, AMQPLAIN and EXTERNAL. A wrong password and an unknown user cost the same
//! work and produce the same error, which prevents user enumeration.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode, Table};
use bellwether_protocol::names::UserName;
use bytes::Bytes;
use tracing::warn;

use super::Gate;
use crate::auth::{
    LoginProof, Origin, PasswordError, User, Users, loggable_name, remote_guest_refusal,
};
use crate::config::AmqpConfig;

/// The user name and password that AMQP clients use by default.
const GUEST: &str = "guest";

/// Who has logged in.
pub(super) struct Identity {
    pub name: UserName,
    /// `None` for the guest of a development cluster, who has full access.
    pub user: Option<Arc<User>>,
    pub proof: LoginProof,
}

/// Why a login failed.
pub(super) enum LoginError {
    /// The credentials are wrong.
    Refused(Exception),
    /// The credentials were not checked.
    NotChecked(Exception),
}

/// The mechanisms to offer. Clients choose among them, so EXTERNAL is there only if it can succeed.
pub(super) fn mechanisms(origin: &Origin) -> &'static str {
    match origin.certificate {
        Some(_) => "PLAIN AMQPLAIN EXTERNAL",
        None => "PLAIN AMQPLAIN",
    }
}

/// Checks one connection's login.
pub(super) struct Authenticator<'a> {
    pub gate: &'a Gate,
    pub origin: &'a Origin,
    pub config: AmqpConfig,
}

impl Authenticator<'_> {
    pub async fn authenticate(
        &self,
        mechanism: &str,
        response: &Bytes,
    ) -> Result<Identity, LoginError> {
        let users = self.gate.catalog.users().map_err(|error| try_again(error.message))?;
        let credentials = match mechanism {
            "PLAIN" => parse_plain(response),
            "AMQPLAIN" => parse_amqplain(response),
            "EXTERNAL" => return self.external(&users),
            _ => {
                let offered = mechanisms(self.origin);
                let text = format!("unknown login mechanism {mechanism:?}; use one of {offered}");
                return Err(not_checked(ReplyCode::CommandInvalid, text));
            }
        };
        // Reject before checking the password, so that no client comes to rely on sending it in
        // cleartext.
        if !self.origin.secured && !self.config.plaintext_login {
            let text = "passwords from other machines need TLS: connect with amqps://, or start \
                        the broker with --amqp-plaintext-login";
            return Err(not_checked(ReplyCode::AccessRefused, text));
        }
        let Some((name, password)) = credentials else {
            return Err(self.refuse(None, &format!("the {mechanism} response is malformed")));
        };
        self.password(&users, name, &password).await
    }

    async fn password(
        &self,
        users: &Users,
        name: UserName,
        password: &str,
    ) -> Result<Identity, LoginError> {
        let address = self.origin.address;
        let local = self.origin.secured && address.is_some_and(|address| address.is_loopback());
        let is_guest =
            self.config.guest && local && name.as_str() == GUEST && users.get(&name).is_none();
        let checked = match is_guest {
            // This password is public, so there is nothing to throttle.
            true if password == GUEST => Ok(None),
            true => Err(PasswordError::Refused),
            false => {
                self.gate.login.check_password(users, address, &name, password).await.map(Some)
            }
        };
        match checked {
            Ok(user) => Ok(Identity { name, user, proof: LoginProof::password(password) }),
            Err(PasswordError::Refused) => Err(self.refuse(Some(&name), self.wrong_password())),
            Err(PasswordError::Throttled) => {
                self.gate.metrics.logins_failed.increment();
                Err(try_again(
                    "too many failed logins from this address; try again in a few seconds",
                ))
            }
            Err(PasswordError::Unavailable) => {
                Err(try_again("the password could not be verified; try again"))
            }
        }
    }

    /// The client's response is ignored, as in RabbitMQ: clients send various placeholders.
    fn external(&self, users: &Users) -> Result<Identity, LoginError> {
        let Some(certificate) = &self.origin.certificate else {
            let text = "EXTERNAL takes the user from a client certificate, but none was presented";
            return Err(self.refuse(None, text));
        };
        let name = UserName::new(&certificate.name).ok();
        match name.as_ref().and_then(|name| users.for_login(name, self.origin.address)) {
            Some(user) => Ok(Identity {
                name: user.name.clone(),
                user: Some(Arc::clone(user)),
                proof: LoginProof::Certificate,
            }),
            None => Err(self.refuse(name.as_ref(), "the client certificate names no known user")),
        }
    }

    /// An operator who has not turned logins on may not know that AMQP clients need a user.
    fn wrong_password(&self) -> &'static str {
        match self.gate.login.required || self.config.guest {
            true => "unknown user or wrong password",
            false => {
                "unknown user or wrong password. There is no default user: create one with \
                 `bellwether user add` and `bellwether user permit`"
            }
        }
    }

    fn refuse(&self, user: Option<&UserName>, why: &str) -> LoginError {
        let hint = remote_guest_refusal(user, self.origin.address);
        self.gate.metrics.logins_failed.increment();
        if let Some(times) = self.gate.login.login_failure_log.record() {
            let user = user.map(|user| loggable_name(user.as_str()));
            warn!(user, from = ?self.origin.address, times, hint, "login failed");
        }
        let text = format!("Login was refused: {}", hint.unwrap_or(why));
        LoginError::Refused(Exception::new(ReplyCode::AccessRefused, text))
    }
}

/// Parses `authorization id NUL user NUL password`. The id must be empty or the user.
fn parse_plain(response: &[u8]) -> Option<(UserName, String)> {
    let (authorization, rest) = std::str::from_utf8(response).ok()?.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    if !authorization.is_empty() && authorization != user {
        return None;
    }
    Some((UserName::new(user).ok()?, password.to_owned()))
}

/// Parses a table without its length prefix, with the fields `LOGIN` and `PASSWORD`.
fn parse_amqplain(response: &Bytes) -> Option<(UserName, String)> {
    let table = Table::decode_entries(response).ok()?;
    let (user, password) = (table.get("LOGIN")?.as_str()?, table.get("PASSWORD")?.as_str()?);
    Some((UserName::new(user).ok()?, password.to_owned()))
}

/// A temporary refusal. It does not use 403, after which some clients stop reconnecting.
fn try_again(text: impl Into<String>) -> LoginError {
    not_checked(ReplyCode::ConnectionForced, text)
}

fn not_checked(code: ReplyCode, text: impl Into<String>) -> LoginError {
    LoginError::NotChecked(Exception::new(code, text))
}
