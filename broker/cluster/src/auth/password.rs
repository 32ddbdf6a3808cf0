//! Logins that send the password itself: throttling, the cache and the key derivation.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{Credentials, Password};
use tokio::sync::OwnedSemaphorePermit;
use tracing::{error, warn};

use super::throttle::GuessId;
use super::{Login, User, Users, VerifiedPassword};

/// Why a password login failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    #[error("unknown user or wrong password")]
    Refused,
    /// An outside login is refused, for a reason that the client may see.
    #[error("{0}")]
    Invalid(String),
    /// The password was not checked.
    #[error("too many failed logins from this address; try again in a few seconds")]
    Throttled,
    /// The key derivation did not run.
    #[error("the password could not be verified; try again")]
    Unavailable,
    /// The identity provider is down or slow.
    #[error("{0}")]
    ProviderDown(String),
}

impl From<PasswordError> for ErrorBody {
    fn from(error: PasswordError) -> ErrorBody {
        let code = match error {
            PasswordError::Refused | PasswordError::Invalid(_) => ErrorCode::LoginRefused,
            PasswordError::Throttled
            | PasswordError::Unavailable
            | PasswordError::ProviderDown(_) => ErrorCode::LoginUnavailable,
        };
        ErrorBody::not_done(code, error.to_string())
    }
}

/// Records a failed login when dropped, unless `failed` was cleared.
pub(super) struct Verdict<'a> {
    pub login: &'a Login,
    pub address: Option<IpAddr>,
    pub user: &'a UserName,
    pub failed: bool,
}

impl Login {
    /// Checks a stored user's password. One that was verified before takes microseconds.
    pub async fn check_password(
        &self,
        users: &Users,
        address: Option<IpAddr>,
        name: &UserName,
        password: &str,
    ) -> Result<Arc<User>, PasswordError> {
        let (user, credentials) = users.credentials(name, address);
        let hash = users.for_login(name, address).and_then(|it| it.record.secret.hash.as_ref());
        let hash = hash.map(|hash| hash.to_base64()).unwrap_or_default();
        let stored = [&credentials.stored_key[..], hash.as_bytes()];
        let guess = self.passwords.guess_id(name, &stored, password);
        // A repeat learns nothing, so it neither takes another login's turn nor costs a derivation.
        if self.throttle().is_known_wrong(Instant::now(), address, guess) {
            self.throttle().record_wrong_guess(Instant::now(), address, name, guess);
            return Err(PasswordError::Refused);
        }
        // The cache tells a right guess from a wrong one at once. So it is consulted only after the
        // throttle, and an attempt that is cancelled after a miss counts as a failure.
        let _attempt = self.begin_attempt(address, name).await.ok_or(PasswordError::Throttled)?;
        let mut verdict = Verdict { login: self, address, user: name, failed: true };
        self.log_loopback_refusal(users, name, address);
        let user = match verify_hash(users, address, name, password) {
            Some(user) => user,
            // A hash is checked in a microsecond. Deriving a key after a mismatch too keeps the time
            // of a refusal from revealing that the user exists.
            None => {
                let matches = self.verify_cached(name, credentials, password).await?;
                let Some(user) = user.filter(|_| matches) else {
                    verdict.record_wrong(guess);
                    return Err(PasswordError::Refused);
                };
                user
            }
        };
        verdict.failed = false;
        self.record_success(address, name);
        Ok(user)
    }

    /// Tells the operator what the client is not told.
    pub fn log_loopback_refusal(&self, users: &Users, name: &UserName, address: Option<IpAddr>) {
        if users.is_loopback_refusal(name, address)
            && let Some(times) = self.loopback_log.record()
        {
            warn!(
                user = %name, from = ?address, times,
                "this user may log in only from loopback; `bellwether user loopback NAME off` \
                 lifts that"
            );
        }
    }

    /// Whether an open connection's password matches the user's new secret. All connections of a
    /// user ask at once, so a mismatch is cached too. This is no guess, so it is not throttled.
    pub(super) async fn recheck_password(&self, user: &User, password: &str) -> bool {
        let secret = &user.record.secret;
        let (None, Some(keys)) = (&secret.hash, &secret.scram) else {
            return secret.verify_password(password);
        };
        let _one_at_a_time = self.rechecking.lock().await;
        let fingerprint = self.withdrawn.fingerprint(keys, password);
        if self.withdrawn.contains(&user.name, &fingerprint) {
            return false;
        }
        let verified = self.verify_cached(&user.name, keys.clone(), password).await;
        if verified == Ok(false) {
            self.withdrawn.insert(user.name.clone(), fingerprint);
        }
        verified == Ok(true)
    }

    async fn verify_cached(
        &self,
        name: &UserName,
        credentials: Credentials,
        password: &str,
    ) -> Result<bool, PasswordError> {
        let fingerprint = self.passwords.fingerprint(&credentials, password);
        if self.passwords.contains(name, &fingerprint) {
            return Ok(true);
        }
        let Ok(password) = Password::new(password) else { return Ok(false) };
        let permit = self.derivation_permit().await?;
        // When many clients of one user connect at once, the first verifies the password for all.
        if self.passwords.contains(name, &fingerprint) {
            return Ok(true);
        }
        let (matches, _permit) = derive(permit, credentials, password).await?;
        if matches {
            self.passwords.insert(name.clone(), fingerprint);
        }
        Ok(matches)
    }

    async fn derivation_permit(&self) -> Result<OwnedSemaphorePermit, PasswordError> {
        Arc::clone(&self.derivations).acquire_owned().await.map_err(|_| PasswordError::Unavailable)
    }
}

/// The user, if `password` matches its RabbitMQ hash.
fn verify_hash(
    users: &Users,
    address: Option<IpAddr>,
    name: &UserName,
    password: &str,
) -> Option<Arc<User>> {
    let user = users.for_login(name, address)?;
    let secret = &user.record.secret;
    let hash = secret.hash.as_ref().filter(|hash| hash.verify_password(password))?;
    // A password that SCRAM forbids keeps working without keys.
    if secret.scram.is_none()
        && let Ok(password) = Password::new(password)
    {
        let (user, hash) = (Arc::clone(user), hash.clone());
        users.offer_password(VerifiedPassword { user, hash, password });
    }
    Some(Arc::clone(user))
}

/// The blocking task holds the permit. A handshake timeout does not stop the derivation, so an
/// earlier release would let the next client exceed the limit.
async fn derive(
    permit: OwnedSemaphorePermit,
    credentials: Credentials,
    password: Password,
) -> Result<(bool, OwnedSemaphorePermit), PasswordError> {
    let derived =
        tokio::task::spawn_blocking(move || (credentials.verify_password(&password), permit));
    derived.await.map_err(|error| {
        error!(%error, "password verification failed to run");
        PasswordError::Unavailable
    })
}

impl Verdict<'_> {
    /// Records that the password is wrong, rather than that the attempt has not ended well.
    pub fn record_wrong(&mut self, guess: GuessId) {
        self.failed = false;
        self.login.throttle().record_wrong_guess(Instant::now(), self.address, self.user, guess);
    }
}

impl Drop for Verdict<'_> {
    fn drop(&mut self) {
        if self.failed {
            self.login.record_failure(self.address, self.user);
        }
    }
}
