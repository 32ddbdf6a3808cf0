//! The identity provider interface: credentials in, and an identity or a reason out.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bellwether_protocol::names::UserName;
use tokio::time::Instant;

use crate::{Grants, ServiceUser};

/// The longest wait for a turn at a busy provider. Most clients have given up by then.
pub const LOGIN_WAIT_MAX: Duration = Duration::from_secs(15);

/// A source of users outside the cluster.
#[async_trait]
pub trait Provider: Send + Sync {
    fn kind(&self) -> ProviderKind;

    /// Whether its users log in as the stored users of their names, if those have no password.
    fn uses_stored_permissions(&self) -> bool {
        false
    }

    /// Verifies a password or token. It returns within [`LOGIN_WAIT_MAX`] plus the provider's
    /// timeout, and the caller may drop the future at any time.
    async fn authenticate(&self, user: &str, secret: &str) -> Result<Identity, LoginError>;

    /// Like [`Provider::authenticate`]. Only the login service uses the context.
    async fn authenticate_in(
        &self,
        _context: LoginContext<'_>,
        user: &str,
        secret: &str,
    ) -> Result<Identity, LoginError> {
        self.authenticate(user, secret).await
    }
}

/// What some protocols know at the login, besides the credentials.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoginContext<'a> {
    pub vhost: Option<&'a str>,
    pub client_id: Option<&'a str>,
    /// The user name is that of a verified client certificate, and there is no password.
    pub has_certificate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProviderKind {
    OAuth,
    Ldap,
    Service,
}

impl ProviderKind {
    /// The name of the provider's section in the configuration file.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ProviderKind::OAuth => "oauth",
            ProviderKind::Ldap => "ldap",
            ProviderKind::Service => "login-service",
        }
    }
}

impl fmt::Display for ProviderKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A verified outside user.
#[derive(Clone, Debug)]
pub struct Identity {
    pub provider: ProviderKind,
    pub name: UserName,
    /// The token's `sub` claim, or the DN of the directory entry. Unlike the name, it is unique.
    pub subject: String,
    pub grants: Arc<Grants>,
    /// Set if a login service decides the permissions. `grants` then has only the tags.
    pub service: Option<Arc<ServiceUser>>,
    /// When access ends, unless a newer identity has replaced this one.
    pub expires_at: SystemTime,
    /// When to verify the same credentials again, so that a change in the directory takes effect.
    pub recheck_at: Option<Instant>,
}

impl Identity {
    /// Whether `other` may replace this identity on an open connection.
    #[must_use]
    pub fn is_same_user(&self, other: &Identity) -> bool {
        (self.provider, &self.name, &self.subject) == (other.provider, &other.name, &other.subject)
    }
}

/// Why a login failed. The text holds no secret and no control character.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// A wrong password or an unknown user, which counts towards the login throttle. The text
    /// reveals whether the user exists, so it is only for the operator.
    #[error("{0}")]
    WrongCredentials(String),
    /// An invalid or expired token, or an identity that exceeds a limit. No guess is involved, so
    /// the client may see the text.
    #[error("{0}")]
    Refused(String),
    /// The provider is down, slow or misconfigured. `detail` names servers, so it is only for the
    /// operator.
    #[error("the {provider} identity provider is unavailable; try again later")]
    Unavailable { provider: ProviderKind, detail: String },
}

impl LoginError {
    pub(crate) fn unavailable(provider: ProviderKind, detail: &str) -> LoginError {
        LoginError::Unavailable { provider, detail: excerpt(detail, 1_000) }
    }
}

/// An identity, and the scopes or groups that its rights come from.
#[derive(Clone, Debug)]
pub struct Explanation {
    pub identity: Identity,
    /// The token's scopes and roles, or the user's groups, that grant something.
    pub used: Vec<String>,
    /// The others, each with the reason.
    pub ignored: Vec<(String, String)>,
}

/// The start of a text from outside, without control characters.
pub(crate) fn excerpt(text: &str, characters: usize) -> String {
    text.chars().take(characters).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
