//! Outside logins: users whom an identity provider vouches for. Nothing about them is stored.
//!
//! *Invariants:* an outside user has neither the rights nor the possessions of a stored user. A
//! stored user's login never waits for a provider, and its password never reaches one.

mod slow_calls;
#[cfg(test)]
mod tests;
mod user;
mod watch;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_identity::{LoginError, Providers, TOKEN_BYTES_MAX, is_token};
use bellwether_protocol::names::UserName;
use bellwether_shard::telemetry::metrics::Metrics;
use slow_calls::SlowCalls;
use tracing::warn;
pub use user::{Outside, OutsideCredentials};
pub use watch::LoginWatch;

use super::password::Verdict;
use super::{Login, LoginProof, PasswordError, User, Users};

/// Room for the largest token and the rest of a login frame.
const TOKEN_FRAME_BYTES: usize = TOKEN_BYTES_MAX + 8 * 1024;

const NO_OAUTH: &str = "this broker accepts no tokens, because its configuration has no [oauth]";

/// A broker's identity providers.
#[derive(Debug, Default)]
pub struct OutsideLogins {
    pub providers: Providers,
    slow_calls: SlowCalls,
    metrics: Arc<Metrics>,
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
        let slow_calls = SlowCalls::new(handshake_timeout);
        Login { outside: Arc::new(OutsideLogins { providers, slow_calls, metrics }), ..self }
    }

    /// Whether a provider takes passwords.
    pub fn has_directory(&self) -> bool {
        self.outside.providers.for_secret("password").is_some()
    }

    /// The size limit for a frame that may hold a token, given the limit for other frames.
    pub fn frame_bytes_max(&self, usual: usize) -> usize {
        self.outside.providers.oauth().map_or(usual, |_| usual.max(TOKEN_FRAME_BYTES))
    }

    /// Checks a password or token, for every port. A token names its own user, so `name` may be
    /// anything. Otherwise a stored user of that name takes precedence over the directory.
    pub async fn authenticate(
        &self,
        users: &Users,
        address: Option<IpAddr>,
        name: &str,
        secret: &str,
    ) -> Result<Arc<User>, PasswordError> {
        let has_provider = self.outside.providers.for_secret(secret).is_some();
        let name = match (UserName::new(name), is_token(secret)) {
            // Nobody can guess a signature, so tokens bypass the throttle.
            (_, true) if has_provider => {
                return self.ask_provider(users, address, "", secret).await;
            }
            (Err(_), true) => return Err(PasswordError::Invalid(NO_OAUTH.to_owned())),
            (Err(_), false) => return Err(PasswordError::Refused),
            (Ok(name), _) => name,
        };
        if !has_provider || users.get(&name).is_some() {
            return self.check_password(users, address, &name, secret).await;
        }
        // A directory ignores case and outer spaces, so the throttle does too.
        let key = UserName::new(name.as_str().trim().to_lowercase()).unwrap_or(name.clone());
        let _attempt = self.begin_attempt(address, &key).await.ok_or(PasswordError::Throttled)?;
        let mut verdict = Verdict { login: self, address, user: &key, failed: true };
        let checked = self.ask_provider(users, address, name.as_str(), secret).await;
        verdict.failed = matches!(checked, Err(PasswordError::Refused));
        // Otherwise the directory's `Admin` could clear the failures of the stored `admin`.
        if checked.is_ok() && users.get(&key).is_none() {
            self.record_success(address, &key);
        }
        checked
    }

    /// What a connection keeps after [`Login::authenticate`] has accepted `secret`.
    pub fn proof(&self, user: &Arc<User>, secret: &str) -> LoginProof {
        match user.outside() {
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
        let invalid = |why: &str| Err(PasswordError::Invalid(why.to_owned()));
        let Some(old) = before.outside() else {
            return invalid("only a login through an identity provider can be renewed");
        };
        let user = self.authenticate(users, address, &old.credentials.name, secret).await?;
        let is_same = user.outside().is_some_and(|new| new.identity.is_same_user(&old.identity));
        if !is_same || user.name != before.name {
            return invalid("the new credentials are another user's; open a new connection");
        }
        Ok(user)
    }

    async fn ask_provider(
        &self,
        users: &Users,
        address: Option<IpAddr>,
        name: &str,
        secret: &str,
    ) -> Result<Arc<User>, PasswordError> {
        let OutsideLogins { providers, slow_calls, metrics } = &*self.outside;
        let provider = providers.for_secret(secret).ok_or(PasswordError::Refused)?;
        let answer = slow_calls.run(provider.kind(), provider.authenticate(name, secret)).await;
        let error = match answer {
            Ok(identity) => {
                let credentials = OutsideCredentials::new(name, secret);
                let user = User::from_identity(identity, credentials, users);
                return user.map(Arc::new).map_err(PasswordError::Invalid);
            }
            Err(error) => error,
        };
        let (reason, refusal) = match &error {
            // This text may quote the name, in which people type their password by mistake.
            LoginError::WrongCredentials(_) => return Err(PasswordError::Refused),
            LoginError::Refused(why) => (why, PasswordError::Invalid(why.clone())),
            LoginError::Unavailable { detail, .. } => {
                metrics.identity_provider_failures.increment();
                (detail, PasswordError::ProviderDown(error.to_string()))
            }
        };
        if let Some(times) = self.login_failure_log.record() {
            warn!(provider = %provider.kind(), from = ?address, reason, times, "login failed");
        }
        Err(refusal)
    }
}

impl OutsideLogins {
    /// The present version of an outside user. It asks the directory again once that is due.
    pub async fn recheck(&self, user: &Arc<User>) -> Result<Arc<User>, PasswordError> {
        let outside = user.outside().ok_or(PasswordError::Refused)?;
        let withdrawn = || PasswordError::Invalid(watch::WITHDRAWN.to_owned());
        match outside.identity.recheck_at {
            None if outside.time_left().is_zero() => {
                return Err(PasswordError::Invalid(outside.expiry_reason().to_owned()));
            }
            Some(at) if at <= tokio::time::Instant::now() || outside.time_left().is_zero() => {}
            Some(_) | None => return Ok(Arc::clone(user)),
        }
        // Repeating an outdated password would make the directory lock the account.
        if outside.is_withdrawn() {
            return Err(withdrawn());
        }
        let OutsideCredentials { name, secret } = &outside.credentials;
        let provider = self.providers.for_secret(secret).ok_or_else(withdrawn)?;
        match provider.authenticate(name, secret).await {
            Ok(identity) if identity.is_same_user(&outside.identity) => {
                Ok(Arc::new(User::with_outside(user.name.clone(), outside.updated(identity))))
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
