//! Logins that send the password itself: throttling, the cache and the key derivation.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{Credentials, Password, SaltedPassword};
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

/// Which of a user's passwords a client has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Matched {
    Current,
    Old,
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
        let old_id = user.as_ref().and_then(|user| user.old_credentials_id()).unwrap_or_default();
        let stored = [&credentials.stored_key[..], hash.as_bytes(), &old_id[..]];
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
                let old = user.as_deref().and_then(old_keys);
                let matched = self.verify_cached(name, &credentials, old, password).await?;
                let Some(user) = user.filter(|_| matched.is_some()) else {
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

    /// The id of the credentials that `password` has just matched. A session keeps it in place of the
    /// password, and so ends when that password does.
    ///
    /// # Errors
    /// The old password has expired since the login.
    pub async fn credentials_id(
        &self,
        user: &User,
        password: &str,
    ) -> Result<[u8; 32], PasswordError> {
        let has_two = user.record.old_password.is_some() && user.outside_login().is_none();
        let Some(keys) = user.record.secret.scram.as_ref().filter(|_| has_two) else {
            return Ok(user.credentials_id());
        };
        let matched = match matches_old_hash(user, password) {
            true => Some(Matched::Old),
            false => self.verify_cached(&user.name, keys, old_keys(user), password).await?,
        };
        match matched {
            Some(Matched::Current) => Ok(user.credentials_id()),
            Some(Matched::Old) => user.old_credentials_id().ok_or(PasswordError::Refused),
            None => Err(PasswordError::Refused),
        }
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
        if matches_old_hash(user, password) {
            return true;
        }
        let secret = &user.record.secret;
        let (None, Some(keys)) = (&secret.hash, &secret.scram) else {
            return secret.verify_password(password);
        };
        let _one_at_a_time = self.rechecking.lock().await;
        let old = old_keys(user);
        let fingerprint = self.withdrawn.fingerprint_of_both(keys, old, password);
        if self.withdrawn.contains(&user.name, &fingerprint) {
            return false;
        }
        let verified = self.verify_cached(&user.name, keys, old, password).await;
        if verified == Ok(None) {
            self.withdrawn.insert(user.name.clone(), fingerprint);
        }
        matches!(verified, Ok(Some(_)))
    }

    /// Checks `password` against the keys of both passwords, with one derivation at most. Two would
    /// reveal by their duration that the user exists.
    async fn verify_cached(
        &self,
        name: &UserName,
        current: &Credentials,
        old: Option<&Credentials>,
        password: &str,
    ) -> Result<Option<Matched>, PasswordError> {
        let mut candidates = vec![(Matched::Current, &self.passwords, current)];
        candidates.extend(old.map(|keys| (Matched::Old, &self.old_passwords, keys)));
        let cached = || {
            let mut candidates = candidates.iter();
            let found = candidates
                .find(|(_, cache, keys)| cache.contains(name, &cache.fingerprint(keys, password)));
            found.map(|(matched, ..)| *matched)
        };
        if let Some(matched) = cached() {
            return Ok(Some(matched));
        }
        let Ok(normalized) = Password::new(password) else { return Ok(None) };
        let permit = self.derivation_permit().await?;
        // When many clients of one user connect at once, the first verifies the password for all.
        if let Some(matched) = cached() {
            return Ok(Some(matched));
        }
        let (salted, _permit) = derive(permit, current.clone(), normalized).await?;
        for (matched, cache, keys) in &candidates {
            if salted.as_ref().is_some_and(|salted| keys.verify_salted(salted)) {
                cache.insert(name.clone(), cache.fingerprint(keys, password));
                return Ok(Some(*matched));
            }
        }
        Ok(None)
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
    if matches_old_hash(user, password) {
        return Some(Arc::clone(user));
    }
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

fn matches_old_hash(user: &User, password: &str) -> bool {
    let hash = user.old_secret().and_then(|old| old.hash.as_ref());
    hash.is_some_and(|hash| hash.verify_password(password))
}

fn old_keys(user: &User) -> Option<&Credentials> {
    user.old_secret()?.scram.as_ref()
}

/// The blocking task holds the permit. A handshake timeout does not stop the derivation, so an
/// earlier release would let the next client exceed the limit.
async fn derive(
    permit: OwnedSemaphorePermit,
    credentials: Credentials,
    password: Password,
) -> Result<(Option<SaltedPassword>, OwnedSemaphorePermit), PasswordError> {
    let derived = tokio::task::spawn_blocking(move || {
        // Parameters that are out of bounds match no password.
        (password.salted(&credentials.salt, credentials.iterations).ok(), permit)
    });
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
