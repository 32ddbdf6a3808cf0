//! Logins over AMQP, MQTT and STOMP. A wrong password and an unknown user cost the same work and
//! produce the same error, which prevents user enumeration.

use std::sync::Arc;

use bellwether_cluster::auth::{
    LoginProof, Origin, PasswordError, User, Users, loggable_name, remote_guest_refusal,
};
use bellwether_cluster::config::{BrokerConfig, PortProtocol};
use bellwether_identity::is_token;
use bellwether_protocol::names::{UserName, VirtualHost};
use tracing::warn;

use super::port::Gate;

/// The user name and password that RabbitMQ's clients use by default.
const GUEST: &str = "guest";

/// Who has logged in.
pub(crate) struct Identity {
    pub name: UserName,
    /// `None` for the guest of a development cluster, who has full access.
    pub user: Option<Arc<User>>,
    pub proof: LoginProof,
}

/// Why a handshake failed.
#[derive(Debug)]
pub struct Refusal {
    pub kind: RefusalKind,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The credentials are wrong.
    Credentials,
    NotAuthorized,
    /// The client should try again, or try another broker.
    Unavailable,
    TooLarge,
    Disconnected,
}

impl RefusalKind {
    pub fn because(self, text: impl Into<String>) -> Refusal {
        Refusal { kind: self, text: text.into() }
    }
}

/// Checks one connection's login.
pub(crate) struct Authenticator<'a> {
    pub gate: &'a Gate,
    pub origin: &'a Origin,
    pub config: &'a BrokerConfig,
}

impl Authenticator<'_> {
    pub fn users(&self) -> Result<Arc<Users>, Refusal> {
        self.gate.catalog.users().map_err(|error| RefusalKind::Unavailable.because(error.message))
    }

    /// Call this before checking a password, so that no client comes to rely on sending it in
    /// cleartext.
    pub fn check_encrypted(&self, port: PortProtocol) -> Result<(), Refusal> {
        if self.origin.secured || port.options(self.config).plaintext_login {
            return Ok(());
        }
        let (scheme, key) = (port.scheme(true), port.key());
        Err(RefusalKind::NotAuthorized.because(format!(
            "passwords from other machines need TLS: connect with {scheme}://, or start the broker \
             with --{key}-plaintext-login"
        )))
    }

    /// Completes a login. Call it before looking `host` up, so that the reply does not reveal which
    /// virtual hosts exist.
    pub fn check_vhost(&self, identity: &Identity, host: &VirtualHost) -> Result<(), Refusal> {
        if let Some(user) = identity.user.as_ref().filter(|user| !user.may_open_vhost(host)) {
            self.gate.metrics.access_refused.increment();
            let (name, hint) = (&identity.name, user.access_hint(host));
            let text = format!("access to vhost '{host}' refused for user '{name}'; {hint}");
            return Err(RefusalKind::NotAuthorized.because(text));
        }
        self.gate.metrics.logins.increment();
        Ok(())
    }

    /// Checks a password or a token.
    pub async fn password(&self, name: &str, password: &str) -> Result<Identity, Refusal> {
        let (users, address) = (self.users()?, self.origin.address);
        let local = self.origin.secured && address.is_some_and(|address| address.is_loopback());
        let (login, valid_name) = (&self.gate.login, UserName::new(name).ok());
        let is_guest = self.config.amqp.guest && local && name == GUEST && !is_token(password);
        let checked = match valid_name.clone().filter(|name| is_guest && users.get(name).is_none())
        {
            // This password is public, so there is nothing to throttle.
            Some(name) if password == GUEST => {
                return Ok(Identity { name, user: None, proof: LoginProof::password(password) });
            }
            Some(_) => Err(PasswordError::Refused),
            None => login.authenticate(&users, address, name, password).await,
        };
        match checked {
            Ok(user) => Ok(Identity {
                name: user.name.clone(),
                proof: login.proof(&user, password),
                user: Some(user),
            }),
            Err(PasswordError::Refused) => {
                Err(self.refuse(valid_name.as_ref(), self.wrong_password()))
            }
            Err(PasswordError::Invalid(why)) => Err(self.refuse(None, &why)),
            Err(PasswordError::ProviderDown(why)) => Err(RefusalKind::Unavailable.because(why)),
            Err(PasswordError::Throttled) => {
                self.gate.metrics.logins_failed.increment();
                Err(RefusalKind::Unavailable.because(
                    "too many failed logins from this address; try again in a few seconds",
                ))
            }
            Err(PasswordError::Unavailable) => {
                Err(RefusalKind::Unavailable
                    .because("the password could not be verified; try again"))
            }
        }
    }

    /// Takes the user from the client's certificate.
    pub fn certificate(&self) -> Result<Identity, Refusal> {
        let users = self.users()?;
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

    /// An operator who has not turned logins on may not know that these clients need a user.
    fn wrong_password(&self) -> &'static str {
        match self.gate.login.required || self.config.amqp.guest {
            true => "unknown user or wrong password",
            false => {
                "unknown user or wrong password. There is no default user: create one with \
                 `bellwether user add` and `bellwether user permit`"
            }
        }
    }

    /// Counts and logs wrong credentials.
    pub fn refuse(&self, user: Option<&UserName>, why: &str) -> Refusal {
        let hint = remote_guest_refusal(user, self.origin.address);
        self.gate.metrics.logins_failed.increment();
        if let Some(times) = self.gate.login.login_failure_log.record() {
            let user = user.map(|user| loggable_name(user.as_str()));
            warn!(user, from = ?self.origin.address, times, hint, "login failed");
        }
        let text = format!("Login was refused: {}", hint.unwrap_or(why));
        RefusalKind::Credentials.because(text)
    }
}
