//! Outside logins: users whom an identity provider vouches for. Nothing about them is stored.
//!
//! *Invariants:* an outside user has neither the rights nor the possessions of a stored user, except
//! with `stored-permissions`. The login of a stored user with a password never waits for a provider,
//! and its password never reaches one.

mod service;
#[cfg(test)]
mod tests;
mod turns;
mod watch;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_identity::{
    LOOK_UPS_MAX, LoginContext, LoginError, ProviderKind, Providers, TOKEN_BYTES_MAX, is_token,
};
use bellwether_protocol::names::UserName;
use bellwether_telemetry::metrics::Metrics;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tracing::warn;
use turns::AddressTurns;
pub use watch::LoginWatch;

use super::password::Verdict;
use super::throttle::by_name::NameThrottle;
use super::{Login, LoginProof, Outside, OutsideCredentials, PasswordError, User, Users};
use crate::config::Timing;

/// The bytes allowed for the fields of a login frame other than its token.
const LOGIN_FIELDS_BYTES: usize = 8 * 1024;

/// The size of a login frame with the largest token.
const TOKEN_FRAME_BYTES: usize = TOKEN_BYTES_MAX + LOGIN_FIELDS_BYTES;

/// A secret that is not a token, and so selects the provider that checks passwords.
const SAMPLE_PASSWORD: &str = "password";

const NO_OAUTH: &str = "this broker accepts no tokens, because its configuration has no [oauth]";

/// A broker's identity providers.
#[derive(Debug)]
pub struct OutsideLogins {
    pub providers: Providers,
    /// Shorter than a handshake, so that the client learns why its login failed.
    timeout: Duration,
    turns: AddressTurns,
    names: Mutex<NameThrottle>,
    /// The rechecks of open connections leave half of the directory's look-ups to new logins.
    rechecks: Semaphore,
    metrics: Arc<Metrics>,
}

/// Where a login comes from.
#[derive(Clone, Copy)]
pub struct LoginSource<'a> {
    pub address: Option<IpAddr>,
    pub context: LoginContext<'a>,
}

impl From<Option<IpAddr>> for LoginSource<'_> {
    fn from(address: Option<IpAddr>) -> Self {
        LoginSource { address, context: LoginContext::default() }
    }
}

impl Login {
    /// Also admits the users of `providers`.
    #[must_use]
    pub fn with_providers(
        self,
        providers: Providers,
        handshake_timeout: Duration,
        metrics: Arc<Metrics>,
    ) -> Login {
        let outside = Arc::new(OutsideLogins::new(providers, handshake_timeout, metrics));
        Login { outside, ..self }
    }

    /// Whether a provider takes passwords.
    pub fn has_directory(&self) -> bool {
        self.outside.providers.for_secret(SAMPLE_PASSWORD).is_some()
    }

    pub fn has_login_service(&self) -> bool {
        self.outside.providers.of_kind(ProviderKind::Service).is_some()
    }

    /// The size limit for a frame that may hold a token, given the limit for other frames.
    pub fn frame_bytes_max(&self, usual: usize) -> usize {
        let accepts_tokens = self.outside.providers.oauth().is_some() || self.has_login_service();
        if accepts_tokens { usual.max(TOKEN_FRAME_BYTES) } else { usual }
    }

    /// Checks a password or token, for every port. A token names its own user, so `name` may be
    /// anything. Otherwise a stored user with a password takes precedence over the directory.
    pub async fn authenticate(
        &self,
        users: &Users,
        address: Option<IpAddr>,
        name: &str,
        secret: &str,
    ) -> Result<Arc<User>, PasswordError> {
        self.authenticate_within(self.outside.timeout, users, address.into(), name, secret).await
    }

    /// Like [`Login::authenticate`], and waits up to `limit` for a provider. It is for ports that do
    /// not count the login toward `handshake-timeout`.
    pub async fn authenticate_within(
        &self,
        limit: Duration,
        users: &Users,
        source: LoginSource<'_>,
        name: &str,
        secret: &str,
    ) -> Result<Arc<User>, PasswordError> {
        let deadline = Instant::now() + limit;
        let provider = self.outside.providers.for_secret(secret).map(|provider| provider.kind());
        if provider == Some(ProviderKind::OAuth) {
            // Nobody can guess a signature, so tokens bypass the throttle.
            return self.ask_provider(users, source, "", secret, deadline).await;
        }
        let Ok(name) = UserName::new(name) else {
            if is_token(secret) {
                return Err(PasswordError::Invalid(NO_OAUTH.to_owned()));
            }
            return Err(PasswordError::Refused);
        };
        match provider.filter(|_| !users.has_password(&name)) {
            Some(ProviderKind::Service) => {
                self.check_service_password(users, source, &name, secret, deadline).await
            }
            Some(kind @ (ProviderKind::Ldap | ProviderKind::OAuth)) => {
                self.check_outside_password(kind, users, source, &name, secret, deadline).await
            }
            None => self.check_password(users, source.address, &name, secret).await,
        }
    }

    /// What a connection keeps after [`Login::authenticate`] has accepted `secret`.
    pub fn proof(&self, user: &Arc<User>, secret: &str) -> LoginProof {
        match user.outside_login() {
            Some(_) => LoginProof::Outside(LoginWatch::start(&self.outside, user)),
            None => LoginProof::password(secret),
        }
    }

    /// Checks a new token or password of the outside user `before`.
    pub async fn renew(
        &self,
        users: &Users,
        address: Option<IpAddr>,
        before: &User,
        secret: &str,
    ) -> Result<Arc<User>, PasswordError> {
        let Some(old) = before.outside_login() else {
            let why = "only a login through an identity provider can be renewed";
            return Err(PasswordError::Invalid(why.to_owned()));
        };
        // A login service's logins do not expire, so there is nothing to renew.
        if before.service().is_some() {
            let same = old.updated(old.identity.clone());
            return Ok(Arc::new(User::with_outside(before.name.clone(), same)));
        }
        let user = self.authenticate(users, address, &old.credentials.name, secret).await?;
        let has_same_identity =
            user.outside_login().is_some_and(|new| new.identity.is_same_user(&old.identity));
        let has_same_name = user.name == before.name;
        if !has_same_identity || !has_same_name {
            let why = "the new credentials are another user's; open a new connection";
            return Err(PasswordError::Invalid(why.to_owned()));
        }
        Ok(user)
    }

    /// Asks the directory, under the same throttle as stored users.
    async fn check_outside_password(
        &self,
        kind: ProviderKind,
        users: &Users,
        source: LoginSource<'_>,
        name: &UserName,
        password: &str,
        deadline: Instant,
    ) -> Result<Arc<User>, PasswordError> {
        let address = source.address;
        let key = throttle_key(name);
        let Ok(_turn) = timeout_at(deadline, self.outside.turns.acquire(address)).await else {
            return Err(self.report_provider_error(kind, address, &too_slow(kind)));
        };
        // From here on, `_turn` counts the attempt as in progress.
        drop(self.begin_attempt(address, &key).await.ok_or(PasswordError::Throttled)?);
        let guess = self.passwords.guess_id(&key, &[], password);
        if !self.throttle().may_ask_directory(std::time::Instant::now(), address, guess) {
            return Err(PasswordError::Throttled);
        }
        // An attempt that is cancelled before the directory answers counts as a failure.
        let mut verdict = Verdict { login: self, address, user: &key, failed: true };
        let checked = self.ask_provider(users, source, name.as_str(), password, deadline).await;
        verdict.failed = false;
        if matches!(checked, Err(PasswordError::Refused)) {
            verdict.record_wrong(guess);
        } else if checked.is_ok() {
            self.throttle().forget_guess(address, guess);
        }
        // A login of the directory's `Admin` must not clear the failures of the stored `admin`.
        let is_key_of_stored_user = users.has_password(&key);
        if checked.is_ok() && !is_key_of_stored_user {
            self.record_success(address, &key);
        }
        checked
    }

    async fn ask_provider(
        &self,
        users: &Users,
        LoginSource { address, context }: LoginSource<'_>,
        name: &str,
        secret: &str,
        deadline: Instant,
    ) -> Result<Arc<User>, PasswordError> {
        let Some(provider) = self.outside.providers.for_secret(secret) else {
            return Err(PasswordError::Refused);
        };
        let kind = provider.kind();
        let answer = timeout_at(deadline, provider.authenticate_in(context, name, secret)).await;
        let identity = match answer.unwrap_or_else(|_| Err(too_slow(kind))) {
            Ok(identity) => identity,
            Err(error) => return Err(self.report_provider_error(kind, address, &error)),
        };
        let credentials = OutsideCredentials::new(name, secret);
        if provider.uses_stored_permissions()
            && let Some(stored) = users.for_directory_user(name, &identity.name)
        {
            self.log_loopback_refusal(users, &stored.name, address);
            let stored = users.for_login(&stored.name, address).ok_or(PasswordError::Refused)?;
            return Ok(Arc::new(User::from_stored(identity, credentials, stored)));
        }
        let user =
            User::from_identity(identity, credentials, users).map_err(PasswordError::Invalid)?;
        Ok(Arc::new(user))
    }

    /// Logs and counts a provider's error, and returns the error for the client.
    fn report_provider_error(
        &self,
        kind: ProviderKind,
        address: Option<IpAddr>,
        error: &LoginError,
    ) -> PasswordError {
        let (reason, refusal) = match error {
            // This error is not logged. Its text may quote the name, in which people type their
            // password by mistake.
            LoginError::WrongCredentials(_) => return PasswordError::Refused,
            LoginError::Refused(why) => (why, PasswordError::Invalid(why.clone())),
            LoginError::Unavailable { detail, .. } => {
                self.outside.metrics.identity_provider_failures.increment();
                (detail, PasswordError::ProviderDown(error.to_string()))
            }
        };
        if let Some(times) = self.login_failure_log.record() {
            warn!(provider = %kind, from = ?address, reason, times, "login failed");
        }
        refusal
    }
}

impl Default for OutsideLogins {
    fn default() -> OutsideLogins {
        OutsideLogins::new(
            Providers::default(),
            Timing::default().handshake_timeout,
            Arc::default(),
        )
    }
}

impl OutsideLogins {
    fn new(providers: Providers, handshake_timeout: Duration, metrics: Arc<Metrics>) -> Self {
        OutsideLogins {
            providers,
            timeout: handshake_timeout * 4 / 5,
            turns: AddressTurns::default(),
            names: Mutex::default(),
            rechecks: Semaphore::new(LOOK_UPS_MAX / 2),
            metrics,
        }
    }

    /// The present version of an outside user. It asks the directory again once that is due.
    pub async fn recheck(&self, user: &Arc<User>) -> Result<Arc<User>, PasswordError> {
        let outside = user.outside_login().ok_or(PasswordError::Refused)?;
        let has_expired = outside.time_left().is_zero();
        let Some(recheck_at) = outside.identity.recheck_at else {
            // A token is never rechecked. It is valid until it expires.
            if has_expired {
                return Err(PasswordError::Invalid(outside.expiry_reason().to_owned()));
            }
            return Ok(Arc::clone(user));
        };
        let is_due = has_expired || recheck_at <= Instant::now();
        if !is_due {
            return Ok(Arc::clone(user));
        }
        self.ask_directory_again(user, outside).await
    }

    async fn ask_directory_again(
        &self,
        user: &User,
        outside: &Outside,
    ) -> Result<Arc<User>, PasswordError> {
        // Repeating an outdated password would make the directory lock the account.
        if outside.is_withdrawn() {
            return Err(withdrawn());
        }
        let OutsideCredentials { name, secret } = &outside.credentials;
        let provider = self.providers.for_secret(secret).ok_or_else(withdrawn)?;
        match provider.authenticate(name, secret).await {
            Ok(identity) if identity.is_same_user(&outside.identity) => {
                let updated = User::with_outside(user.name.clone(), outside.updated(identity));
                Ok(Arc::new(updated))
            }
            Err(error @ LoginError::Unavailable { .. }) => {
                self.metrics.identity_provider_failures.increment();
                Err(PasswordError::ProviderDown(error.to_string()))
            }
            Ok(_) | Err(LoginError::WrongCredentials(_) | LoginError::Refused(_)) => {
                outside.withdraw();
                Err(withdrawn())
            }
        }
    }
}

/// The name under which failed directory logins are counted. A directory ignores case and outer
/// spaces, so the throttle does too.
fn throttle_key(name: &UserName) -> UserName {
    let folded = name.as_str().trim().to_lowercase();
    UserName::new(folded).unwrap_or_else(|_| name.clone())
}

fn too_slow(provider: ProviderKind) -> LoginError {
    LoginError::Unavailable { provider, detail: "no answer before the login's deadline".to_owned() }
}

fn withdrawn() -> PasswordError {
    PasswordError::Invalid(watch::WITHDRAWN.to_owned())
}
