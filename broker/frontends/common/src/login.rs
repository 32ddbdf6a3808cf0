//! Logins over AMQP, MQTT and STOMP. A wrong password and an unknown user cost the same work and
//! produce the same error, which prevents user enumeration.

use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::auth::{
    LoginProof, LoginSource, Origin, PasswordError, User, Users, loggable_name,
    remote_guest_refusal,
};
use bellwether_cluster::config::{BrokerConfig, PortProtocol};
use bellwether_cluster::stats::login_failure;
use bellwether_identity::{LOGIN_WAIT_MAX, LoginContext, is_token};
use bellwether_protocol::names::{UserName, VirtualHost};
use tracing::warn;

use super::port::Gate;

/// How long the broker may take for a login. In a wave, it waits behind hundreds of key derivations.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a login waits for a starting broker to read the users, and how often it looks.
const USERS_WAIT_MAX: Duration = Duration::from_secs(5);
const USERS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The user name and password that RabbitMQ's clients use by default.
pub const GUEST: &str = "guest";

/// Who has logged in.
pub struct Identity {
    pub name: UserName,
    /// `None` for the guest of a development cluster, who has full access.
    pub user: Option<Arc<User>>,
    pub proof: LoginProof,
}

impl Identity {
    fn of(user: Arc<User>, proof: LoginProof) -> Identity {
        Identity { name: user.name.clone(), user: Some(user), proof }
    }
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
    /// The client may not log in this way, or may not open the virtual host.
    NotAuthorized,
    /// The client should try again, or try another broker.
    Unavailable,
    /// The first frame exceeds its limit.
    TooLarge,
    /// The virtual host or the user has reached its `max-connections`.
    Limit,
    /// The client has left.
    Disconnected,
}

impl RefusalKind {
    pub fn because(self, text: impl Into<String>) -> Refusal {
        Refusal { kind: self, text: text.into() }
    }
}

/// Parses SASL PLAIN's `authorization id NUL user NUL password`. The id must be empty or the
/// user.
pub fn parse_plain(response: &[u8]) -> Option<(String, String)> {
    let (authorization, rest) = std::str::from_utf8(response).ok()?.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    if !authorization.is_empty() && authorization != user {
        return None;
    }
    Some((user.to_owned(), password.to_owned()))
}

/// Checks one connection's login.
pub struct Authenticator<'a> {
    pub gate: &'a Gate,
    pub origin: &'a Origin,
    pub config: &'a BrokerConfig,
    pub context: LoginContext<'a>,
}

impl Authenticator<'_> {
    pub fn users(&self) -> Result<Arc<Users>, Refusal> {
        self.gate.catalog.users().map_err(|error| RefusalKind::Unavailable.because(error.message))
    }

    /// Waits for a starting broker to read the users. Many clients take any refusal as final.
    async fn loaded_users(&self) -> Result<Arc<Users>, Refusal> {
        let deadline = tokio::time::Instant::now() + USERS_WAIT_MAX;
        while !self.gate.catalog.is_complete() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(USERS_POLL_INTERVAL).await;
        }
        self.users()
    }

    /// Refuses a connection on which a password could be overheard. Call this before checking a
    /// password, so that no client comes to rely on sending it in cleartext.
    pub fn check_encrypted(&self, port: PortProtocol) -> Result<(), Refusal> {
        let allows_plaintext = port.options(self.config).plaintext_login;
        if self.origin.secured || allows_plaintext {
            return Ok(());
        }
        let scheme = port.scheme(true);
        let key = port.key();
        Err(RefusalKind::NotAuthorized.because(format!(
            "passwords from other machines need TLS: connect with {scheme}://, or start the broker \
             with --{key}-plaintext-login"
        )))
    }

    /// Completes a login. Call it before looking `host` up, so that the reply does not reveal which
    /// virtual hosts exist.
    pub async fn check_vhost(
        &self,
        identity: &Identity,
        host: &VirtualHost,
    ) -> Result<(), Refusal> {
        if let Some(user) = &identity.user
            && let Err(error) = user.ask_for_vhost(host, self.origin.address).await
        {
            self.gate.metrics.identity_provider_failures.increment();
            return Err(RefusalKind::Unavailable.because(error.message));
        }
        if let Some(user) = &identity.user
            && !user.may_open_vhost(host)
        {
            self.gate.metrics.access_refused.increment();
            let name = &identity.name;
            let hint = user.access_hint(host);
            let text = format!("access to vhost '{host}' refused for user '{name}'; {hint}");
            return Err(RefusalKind::NotAuthorized.because(text));
        }
        self.gate.metrics.logins.increment();
        Ok(())
    }

    /// Checks a password or a token.
    pub async fn password(&self, name: &str, password: &str) -> Result<Identity, Refusal> {
        let users = self.loaded_users().await?;
        if let Some(guest) = self.development_guest(&users, name, password) {
            // The guest's password is public, so there is nothing to throttle.
            if password != GUEST {
                return Err(self.password_refusal(name, PasswordError::Refused));
            }
            return Ok(Identity { name: guest, user: None, proof: LoginProof::password(password) });
        }
        let login = &self.gate.login;
        let source = LoginSource { address: self.origin.address, context: self.context };
        let checked =
            login.authenticate_within(LOGIN_WAIT_MAX, &users, source, name, password).await;
        let user = checked.map_err(|error| self.password_refusal(name, error))?;
        let proof = login.proof(&user, password);
        Ok(Identity::of(user, proof))
    }

    /// Whether the client's certificate names a stored user.
    pub fn has_certificate_user(&self) -> bool {
        let Some(certificate) = &self.origin.certificate else { return false };
        let (Ok(users), Ok(name)) = (self.users(), UserName::new(&certificate.name)) else {
            return false;
        };
        users.for_login(&name, self.origin.address).is_some()
    }

    /// Takes the user from the client's certificate.
    pub async fn certificate(&self) -> Result<Identity, Refusal> {
        let users = self.users()?;
        let Some(certificate) = &self.origin.certificate else {
            let text = "EXTERNAL takes the user from a client certificate, but none was presented";
            return Err(self.refuse(None, text));
        };
        let name = UserName::new(&certificate.name).ok();
        if let Some(name) = &name
            && let Some(user) = users.for_login(name, self.origin.address)
        {
            return Ok(Identity::of(Arc::clone(user), LoginProof::Certificate));
        }
        let is_stored = name.as_ref().is_some_and(|name| users.get(name).is_some());
        if !is_stored && self.gate.login.has_login_service() {
            let context = LoginContext { has_certificate: true, ..self.context };
            let certified = Authenticator { context, ..*self };
            return Box::pin(certified.password(&certificate.name, "")).await;
        }
        Err(self.refuse(name.as_ref(), "the client certificate names no known user"))
    }

    /// Counts and logs wrong credentials.
    pub fn refuse(&self, user: Option<&UserName>, why: &str) -> Refusal {
        let hint = remote_guest_refusal(user, self.origin.address);
        self.gate.metrics.logins_failed.increment();
        if let Some(times) = self.gate.login.login_failure_log.record() {
            let user = user.map(|user| loggable_name(user.as_str()));
            warn!(user, from = ?self.origin.address, times, hint, "login failed");
        }
        let name = user.map_or("", UserName::as_str);
        self.gate.catalog.events().report(|| login_failure(name, self.origin, why));
        let text = format!("Login was refused: {}", hint.unwrap_or(why));
        RefusalKind::Credentials.because(text)
    }

    /// Whether this is a local client of a development cluster.
    pub fn admits_guest(&self) -> bool {
        let is_loopback = self.origin.address.is_some_and(|address| address.is_loopback());
        self.config.amqp.guest && self.origin.secured && is_loopback
    }

    /// The guest's name, if this login is for the built-in guest of a development cluster. That
    /// guest exists only for local clients, and a stored user of the same name replaces it.
    fn development_guest(&self, users: &Users, name: &str, password: &str) -> Option<UserName> {
        // A token names its own user, whatever name comes with it.
        if !self.admits_guest() || name != GUEST || is_token(password) {
            return None;
        }
        let guest = UserName::new(name).ok()?;
        if users.get(&guest).is_some() {
            return None;
        }
        Some(guest)
    }

    /// Counts a failed password check, and returns what the client is told.
    fn password_refusal(&self, name: &str, error: PasswordError) -> Refusal {
        match &error {
            PasswordError::Refused => {
                let user = UserName::new(name).ok();
                self.refuse(user.as_ref(), self.wrong_password_text(user.as_ref()))
            }
            PasswordError::Invalid(why) => self.refuse(None, why),
            PasswordError::Throttled => {
                self.gate.metrics.logins_failed.increment();
                RefusalKind::Unavailable.because(error.to_string())
            }
            PasswordError::Unavailable | PasswordError::ProviderDown(_) => {
                RefusalKind::Unavailable.because(error.to_string())
            }
        }
    }

    fn wrong_password_text(&self, user: Option<&UserName>) -> &'static str {
        let users = self.gate.catalog.users();
        let expects_default = users.is_ok_and(|users| users.expects_default_user(user));
        if self.gate.login.required || self.config.amqp.guest || !expects_default {
            return "unknown user or wrong password";
        }
        // An operator who has not turned logins on may not know that these clients need a user.
        "unknown user or wrong password. There is no default user: create one with \
         `bellwether user add` and `bellwether user permit`"
    }
}
