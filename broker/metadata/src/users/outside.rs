//! An outside user, and the names that keep it apart from stored users.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bellwether_identity::{Identity, LoginError, ProviderKind, ServiceUser};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroize;

use crate::users::{User, Users};

/// The bytes of a name that a principal shows. The rest of 255 is for the provider and the digest.
const SHOWN_BYTES_MAX: usize = 200;

/// What a provider has said about a user.
#[derive(Debug)]
pub struct Outside {
    pub identity: Identity,
    pub principal: UserName,
    pub credentials: OutsideCredentials,
    /// The stored user that it has logged in as, with `stored-permissions`.
    pub(super) stored: Option<Arc<User>>,
    /// Whether the directory has since refused the credentials.
    withdrawn: AtomicBool,
}

/// What the user logged in with. A token has no name.
#[derive(Clone, Serialize, Deserialize)]
pub struct OutsideCredentials {
    pub name: String,
    pub secret: String,
}

impl User {
    /// A user whose name is that of a stored user goes by its principal, so that it cannot sign
    /// messages with that user's `user_id`.
    pub fn from_identity(
        identity: Identity,
        credentials: OutsideCredentials,
        users: &Users,
    ) -> Result<User, String> {
        let principal = UserName::new(principal(&identity)).map_err(|error| error.to_string())?;
        let is_stored_name = users.get(&identity.name).is_some();
        let name = if is_stored_name { principal.clone() } else { identity.name.clone() };
        let outside =
            Outside { identity, principal, credentials, stored: None, withdrawn: false.into() };
        let user = User::with_outside(name, outside);
        user.check_distinct_from(users)?;
        Ok(user)
    }

    /// A directory user with the name, the rights and the possessions of `stored`.
    pub fn from_stored(
        identity: Identity,
        credentials: OutsideCredentials,
        stored: &Arc<User>,
    ) -> User {
        let outside = Outside {
            identity,
            principal: stored.name.clone(),
            credentials,
            stored: Some(Arc::clone(stored)),
            withdrawn: false.into(),
        };
        User::with_outside(stored.name.clone(), outside)
    }

    /// Set if a login service decides the user's permissions.
    pub fn service(&self) -> Option<&ServiceUser> {
        self.outside()?.identity.service.as_deref()
    }

    /// Asks the login service, if the user has one, so that [`User::is_member_of`] knows.
    pub async fn ask_for_vhost(
        &self,
        host: &VirtualHost,
        from: Option<IpAddr>,
    ) -> Result<(), ErrorBody> {
        let Some(service) = self.service() else { return Ok(()) };
        Box::pin(service.enter(host.as_str(), from)).await.map_err(service_unavailable)
    }

    /// Checks that no stored user has one of this outside user's names.
    pub(super) fn check_distinct_from(&self, users: &Users) -> Result<(), String> {
        match users.get(&self.name).or_else(|| users.get(self.principal())) {
            Some(stored) => Err(format!("the name {} now belongs to a stored user", stored.name)),
            None => Ok(()),
        }
    }
}

impl Outside {
    /// Zero once the login has expired.
    pub fn time_left(&self) -> Duration {
        self.identity.expires_at.duration_since(SystemTime::now()).unwrap_or_default()
    }

    /// Tells a refused user where its rights come from.
    pub fn rights_hint(&self) -> &'static str {
        match self.identity.provider {
            ProviderKind::OAuth => "its rights come from the scopes of its token",
            ProviderKind::Ldap => "its rights come from its groups in the directory",
            ProviderKind::Service => "its rights come from the login service",
        }
    }

    /// Changes with the credentials and with the rights.
    pub fn fingerprint(&self) -> [u8; 32] {
        let scopes = self.identity.grants.scopes();
        let login = [self.principal.as_str(), self.credentials.secret.as_str()];
        digest(login.into_iter().chain(scopes.iter().map(String::as_str)))
    }

    pub fn expiry_reason(&self) -> &'static str {
        match self.identity.provider {
            // RabbitMQ's clients look for the first two words.
            ProviderKind::OAuth => "credential expired; renew the token in time, or log in again",
            ProviderKind::Ldap => "the directory has been unavailable for too long; log in again",
            ProviderKind::Service => "the login has expired; log in again",
        }
    }

    pub fn updated(&self, identity: Identity) -> Outside {
        let principal = self.principal.clone();
        let credentials = self.credentials.clone();
        let stored = self.stored.clone();
        Outside { identity, principal, credentials, stored, withdrawn: self.is_withdrawn().into() }
    }

    pub fn withdraw(&self) {
        self.withdrawn.store(true, Ordering::Relaxed);
    }

    pub fn is_withdrawn(&self) -> bool {
        self.withdrawn.load(Ordering::Relaxed)
    }
}

impl OutsideCredentials {
    pub fn new(name: &str, secret: &str) -> OutsideCredentials {
        OutsideCredentials { name: name.to_owned(), secret: secret.to_owned() }
    }
}

impl fmt::Debug for OutsideCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutsideCredentials").finish_non_exhaustive()
    }
}

impl Drop for OutsideCredentials {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

/// The temporary error for a permission that the login service has not decided.
pub fn service_unavailable(error: LoginError) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::LoginUnavailable, error.to_string())
}

/// `provider:name`, or `provider:name#digest` where the name alone may be another user's too. At
/// many issuers, people choose their own `preferred_username`. Queues store principals, so this
/// function must not change.
fn principal(identity: &Identity) -> String {
    let provider = identity.provider;
    let name = identity.name.as_str();
    let is_unique = provider == ProviderKind::Ldap || name == identity.subject;
    if is_unique && name.len() <= SHOWN_BYTES_MAX && !name.contains('#') {
        return format!("{provider}:{name}");
    }
    let shown = name.char_indices().take_while(|(at, _)| *at < SHOWN_BYTES_MAX);
    let shown: String = shown.map(|(_, character)| character).collect();
    let digest = digest([name, identity.subject.as_str()]);
    let digest = digest[..8].iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    format!("{provider}:{shown}#{digest:016x}")
}

fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> [u8; 32] {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}
