//! The gateway: what the HTTP API needs from the broker that it runs in.

use std::any::Any;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use bellwether_client::admin::{ClusterId, Permissions, UserName};
use bellwether_client::{BrokerId, Client, ConnectError, VirtualHost};
use bytes::Bytes;

/// Logins and clients for HTTP callers.
#[async_trait]
pub trait Gateway: Send + Sync {
    /// Whether this is a development cluster, which has a built-in guest.
    fn admits_guest(&self) -> bool {
        false
    }

    /// Checks a password, or a token with any `user`. It is called for every request that has one.
    async fn login(&self, user: &str, password: &str, peer: Peer) -> Result<Identity, LoginError>;

    /// The present tags and permissions of a user who logged in earlier. Fails with
    /// [`LoginError::Refused`] if the user was deleted or the password has changed.
    async fn refresh(&self, identity: &Identity, peer: Peer) -> Result<Identity, LoginError>;

    /// Opens a client that acts as this user in `host`.
    async fn connect(
        &self,
        identity: &Identity,
        host: &VirtualHost,
        peer: Peer,
    ) -> Result<Client, ConnectError>;

    /// Writes the audit line for a request that was refused before it reached a broker.
    fn audit_refusal(&self, identity: &Identity, peer: Peer, request: &str, reason: &str);

    /// The broker that serves the port.
    fn node(&self) -> Node;

    /// The web UI's single sign-on, if it is configured.
    fn sign_in(&self) -> Option<&dyn SignIn> {
        None
    }

    /// The way to the other brokers' sessions, if the service runs in a broker.
    fn roaming(&self) -> Option<&dyn Roaming> {
        None
    }
}

/// The broker's part in using a session of the web UI on every broker.
#[async_trait]
pub trait Roaming: Send + Sync {
    /// Calls [`Management::answer_broker`](crate::Management::answer_broker) on `broker`. `None`
    /// if that broker has left.
    async fn ask(&self, broker: BrokerId, question: String) -> Result<Option<Bytes>, String>;

    /// The arguments of [`Gateway::login`] for an outside user, and `None` for any other.
    ///
    /// # Errors
    /// They cannot reach another broker safely.
    fn outside_login(&self, identity: &Identity) -> Result<Option<(String, String)>, LoginError>;
}

/// The broker's part of the authorization code flow.
#[async_trait]
pub trait SignIn: Send + Sync {
    async fn server(&self) -> Result<AuthorizationServer, LoginError>;

    /// Exchanges the code for a token, and logs in with that.
    async fn redeem(&self, code: &AuthorizationCode, peer: Peer) -> Result<Identity, LoginError>;
}

/// Where the web UI sends its user to sign in.
#[derive(Clone, Debug)]
pub struct AuthorizationServer {
    pub issuer: String,
    pub endpoint: String,
    pub client_id: String,
    /// Separated by spaces.
    pub scopes: String,
}

/// What the user brings back. It has no `Debug`, so that it cannot reach a log.
#[derive(serde::Deserialize)]
pub struct AuthorizationCode {
    pub code: String,
    pub verifier: String,
    pub redirect_uri: String,
}

/// The other end of an HTTP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    pub address: IpAddr,
    pub tls: bool,
    /// Whether the client is on this machine, and not behind a proxy that is.
    pub local: bool,
    /// Whether the port accepts passwords on this connection.
    pub may_log_in: bool,
}

/// A user who has logged in.
#[derive(Clone, Debug)]
pub struct Identity {
    pub name: UserName,
    /// Sorted.
    pub tags: Vec<Tag>,
    /// Sorted by virtual host.
    pub permissions: Vec<(VirtualHost, Permissions)>,
    /// Whether this is the built-in guest of a development cluster, who has no user record and may
    /// do everything in every virtual host.
    pub unrestricted: bool,
    /// Identifies the stored credentials, and changes with them.
    pub credentials_id: [u8; 32],
    /// Set for the user of an identity provider, who has no user record.
    pub outside: Option<OutsideLogin>,
}

/// A login through an identity provider.
#[derive(Clone, Debug)]
pub struct OutsideLogin {
    pub principal: UserName,
    /// Whether the provider checked only the password, for a stored user.
    pub is_stored: bool,
    /// What the gateway needs to check the login again. This crate cannot read the secrets in it.
    pub state: Arc<dyn Any + Send + Sync>,
}

/// A user's role, with RabbitMQ's meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    Administrator,
    Monitoring,
    Policymaker,
    Management,
}

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum LoginError {
    /// The credentials are wrong, or no longer valid.
    #[error("{0}")]
    Refused(String),
    /// The address has failed too often. The password was not checked.
    #[error("too many failed logins from this address; try again in a few seconds")]
    Throttled,
    /// The broker cannot check passwords now.
    #[error("{0}")]
    Unavailable(String),
}

/// The broker that serves the port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub cluster: ClusterId,
    /// The name that an operator has given the cluster.
    pub cluster_name: Option<String>,
    pub broker: BrokerId,
    /// Whether it refuses new clients because it has `connections-max` of them.
    pub is_full: bool,
    pub listeners: Vec<Listener>,
    /// When the first of its certificates expires, in Unix seconds.
    pub certificate_expiry: Option<u64>,
}

/// A port of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// RabbitMQ's name for the protocol, such as `amqp`, `amqp/ssl`, `http` or `https`.
    pub protocol: &'static str,
    pub address: SocketAddr,
}

impl Identity {
    /// The name under which the user owns things. For an outside user it includes the provider.
    #[must_use]
    pub fn principal(&self) -> &UserName {
        self.outside.as_ref().map_or(&self.name, |outside| &outside.principal)
    }

    /// Whether one of the user's tags includes `tag`.
    #[must_use]
    pub fn has(&self, tag: Tag) -> bool {
        self.tags.iter().any(|own| own.includes(tag))
    }

    /// Whether the user has permissions in `host`, even if they match no name.
    #[must_use]
    pub fn is_member_of(&self, host: &VirtualHost) -> bool {
        self.unrestricted || self.permissions.iter().any(|(own, _)| own == host)
    }

    /// Whether the user may list the objects of `host`.
    #[must_use]
    pub fn can_see(&self, host: &VirtualHost) -> bool {
        self.has(Tag::Monitoring) || self.is_member_of(host)
    }
}

impl Tag {
    pub const ALL: [Tag; 4] =
        [Tag::Administrator, Tag::Monitoring, Tag::Policymaker, Tag::Management];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Tag::Administrator => "administrator",
            Tag::Monitoring => "monitoring",
            Tag::Policymaker => "policymaker",
            Tag::Management => "management",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Tag> {
        Tag::ALL.into_iter().find(|tag| tag.name() == name)
    }

    /// An administrator has every role, and every role includes `management`.
    fn includes(self, other: Tag) -> bool {
        self == other || self == Tag::Administrator || other == Tag::Management
    }
}
