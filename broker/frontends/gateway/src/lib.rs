//! The gateway: the broker's side of the management HTTP ports. The broker accepts connections,
//! checks passwords and opens sessions for the callers. The HTTP service itself is a client of the
//! cluster, and lives outside this crate.

mod listener;
mod outside;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use async_trait::async_trait;
use bellwether_admission::{AdmissionLayer, WayIn};
use bellwether_cluster::auth::{
    Access, Delegation, Login, PasswordError, User, Users, loggable_name, remote_guest_refusal,
};
pub use bellwether_cluster::listener::Duplex;
use bellwether_cluster::listener::admission::Admission;
use bellwether_cluster::metadata::Catalog;
use bellwether_cluster::relay::RelayDialer;
use bellwether_cluster::stats::{Statistics, UiSessions};
use bellwether_identity::is_token;
use bellwether_protocol::client::LoginStart;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, ClusterId, Incarnation};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_telemetry::metrics::Metrics;
pub use listener::serve;
pub use outside::OutsideCaller;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// The name and the password of a development cluster's built-in user.
const GUEST: &str = "guest";

/// Serves the connections of the management ports.
#[async_trait]
pub trait HttpService: UiSessions {
    /// Serves one connection. It must finish its request and return once `closing` is cancelled.
    async fn serve(&self, stream: Box<dyn Duplex>, peer: HttpPeer, closing: CancellationToken);
}

/// Creates the HTTP service. It is called once, if the broker has a management port.
pub type StartHttp = Box<dyn FnOnce(Gateway) -> Arc<dyn HttpService>>;

/// The other end of an HTTP connection.
#[derive(Clone, Copy, Debug)]
pub struct HttpPeer {
    pub address: IpAddr,
    pub tls: bool,
    /// Whether the client is on this machine, and not behind a proxy that is.
    pub local: bool,
    /// Whether the port accepts passwords on this connection.
    pub may_log_in: bool,
}

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The credentials are wrong, or no longer valid.
    #[error("{0}")]
    Refused(String),
    /// The address has failed too often. The password was not checked.
    #[error("too many failed logins from this address")]
    Throttled,
    /// The broker cannot check passwords now.
    #[error("{0}")]
    Unavailable(String),
}

impl From<PasswordError> for LoginError {
    fn from(error: PasswordError) -> LoginError {
        match error {
            PasswordError::Refused | PasswordError::Invalid(_) => {
                LoginError::Refused(error.to_string())
            }
            PasswordError::Throttled => LoginError::Throttled,
            PasswordError::Unavailable | PasswordError::ProviderDown(_) => {
                LoginError::Unavailable(error.to_string())
            }
        }
    }
}

/// Logins and sessions for HTTP callers. Where a user is `None`, it is the guest of a development
/// cluster, who has full access.
#[derive(Clone)]
pub struct Gateway {
    pub catalog: Catalog,
    pub login: Arc<Login>,
    pub dialer: Arc<dyn RelayDialer>,
    pub metrics: Arc<Metrics>,
    pub admission: Arc<Admission>,
    pub rules: Arc<AdmissionLayer>,
    pub statistics: Arc<Statistics>,
    pub admits_guest: bool,
    pub config: tokio::sync::watch::Receiver<Arc<bellwether_cluster::config::BrokerConfig>>,
}

impl HttpPeer {
    /// The address that logins are checked against. A proxy on this machine must not make its
    /// clients count as local.
    fn login_address(self) -> IpAddr {
        match self.address.is_loopback() && !self.local {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => self.address,
        }
    }
}

impl Gateway {
    /// This broker's id.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.catalog.me()
    }

    /// The cluster's id.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.catalog.cluster()
    }

    /// The setting `cluster-name`.
    #[must_use]
    pub fn cluster_name(&self) -> Option<String> {
        self.config.borrow().cluster_name.clone()
    }

    /// Whether the client ports have reached `connections-max`.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.admission.is_full()
    }

    /// When the first of this broker's certificates expires, in Unix seconds.
    #[must_use]
    pub fn certificate_expiry(&self) -> Option<u64> {
        bellwether_cluster::config::tls::earliest_expiry(&self.metrics)
    }

    /// Checks a password or token, with the throttle and the cache of the AMQP ports.
    ///
    /// # Errors
    /// The same error for an unknown user and a wrong password.
    pub async fn log_in(
        &self,
        name: &str,
        password: &str,
        peer: HttpPeer,
    ) -> Result<(UserName, Option<Arc<User>>), LoginError> {
        let users = self.users()?;
        let valid_name = UserName::new(name).ok();
        let is_guest = |name: &UserName| {
            self.is_guest(name, peer) && users.get(name).is_none() && !is_token(password)
        };
        let checked = match valid_name.clone().filter(is_guest) {
            // This password is public, so there is nothing to throttle.
            Some(name) if password == GUEST => return Ok((name, None)),
            Some(_) => Err(PasswordError::Refused),
            None => {
                self.login.authenticate(&users, Some(peer.login_address()), name, password).await
            }
        };
        match checked {
            Ok(user) => {
                self.ask_for_vhosts(&user, peer).await?;
                Ok((user.name.clone(), Some(user)))
            }
            Err(PasswordError::Refused) => Err(self.refuse(valid_name.as_ref(), peer)),
            Err(error @ (PasswordError::Invalid(_) | PasswordError::Throttled)) => {
                self.metrics.logins_failed.increment();
                Err(error.into())
            }
            Err(error @ (PasswordError::Unavailable | PasswordError::ProviderDown(_))) => {
                Err(error.into())
            }
        }
    }

    /// The id of the credentials with which `user` has just logged in, for [`Gateway::resume`].
    ///
    /// # Errors
    /// The password has expired since the login.
    pub async fn credentials_id(
        &self,
        user: &User,
        password: &str,
    ) -> Result<[u8; 32], LoginError> {
        Ok(self.login.credentials_id(user, password).await?)
    }

    /// The present record of a user who logged in with [`User::credentials_id`].
    ///
    /// # Errors
    /// The login is no longer valid, or the broker has not loaded the users.
    pub fn resume(
        &self,
        name: &UserName,
        credentials_id: Option<&[u8; 32]>,
        peer: HttpPeer,
    ) -> Result<Option<Arc<User>>, LoginError> {
        let users = self.users()?;
        match (users.get(name), credentials_id) {
            (Some(user), Some(id))
                if user.has_credentials(id)
                    && !users.is_loopback_refusal(name, Some(peer.login_address())) =>
            {
                Ok(Some(Arc::clone(user)))
            }
            (None, None) if self.is_guest(name, peer) => Ok(None),
            _ => {
                Err(LoginError::Refused("the user was deleted or changed; log in again".to_owned()))
            }
        }
    }

    /// Counts and audits a request that the HTTP service has refused without opening a session.
    pub fn audit_refusal(
        &self,
        user: Option<Arc<User>>,
        peer: HttpPeer,
        request: &str,
        reason: &str,
    ) {
        let access = Access::new(user, VirtualHost::default());
        let admission =
            self.rules.open(WayIn::Http, access, Some(peer.address), &self.config.borrow().limits);
        let error = ErrorBody::not_done(ErrorCode::AccessRefused, reason);
        // The HTTP service has its own form of this refusal.
        let _refusal = admission.permit("HTTP request", &request, Err(error));
    }

    /// Connects to a broker, which may be this one. The stream carries the client protocol, and a
    /// hello with the returned login makes it an ordinary session of the user.
    ///
    /// # Errors
    /// The broker is not live or cannot be reached.
    pub async fn dial(
        &self,
        broker: BrokerId,
        name: &UserName,
        credentials_id: Option<[u8; 32]>,
        peer: HttpPeer,
    ) -> io::Result<(Box<dyn Duplex>, LoginStart)> {
        let (stream, delegation) = self.open(broker, name, credentials_id, peer).await?;
        Ok((stream, delegation.to_login()))
    }

    async fn open(
        &self,
        broker: BrokerId,
        name: &UserName,
        credentials_id: Option<[u8; 32]>,
        peer: HttpPeer,
    ) -> io::Result<(Box<dyn Duplex>, Delegation)> {
        let live = self.catalog.live_brokers();
        let record = live.iter().find(|record| record.incarnation.broker == broker);
        let (to, link_is_secured) = match record {
            // The pipe to this broker works in any incarnation, and while it is unregistered.
            _ if broker == self.broker() => {
                (BrokerIncarnation { broker, incarnation: Incarnation(0) }, true)
            }
            Some(record) => (record.incarnation, record.peer_tls),
            None => return Err(io::Error::other("the broker is not live")),
        };
        let stream = self.dialer.dial(to).await?;
        let delegation = Delegation {
            user: name.as_str().to_owned(),
            credentials_id,
            from: peer.address,
            // A connection that is trusted with passwords is trusted with their hashes.
            secured: link_is_secured && peer.may_log_in,
            outside: None,
        };
        Ok((stream, delegation))
    }

    fn users(&self) -> Result<Arc<Users>, LoginError> {
        self.catalog.users().map_err(|error| LoginError::Unavailable(error.message))
    }

    fn is_guest(&self, name: &UserName, peer: HttpPeer) -> bool {
        self.admits_guest && peer.local && name.as_str() == GUEST
    }

    fn refuse(&self, user: Option<&UserName>, peer: HttpPeer) -> LoginError {
        let hint = remote_guest_refusal(user, Some(peer.login_address()));
        self.metrics.logins_failed.increment();
        if let Some(times) = self.login.login_failure_log.record() {
            let user = user.map(|user| loggable_name(user.as_str()));
            warn!(user, from = ?Some(peer.address), times, hint, "login failed");
        }
        if let Some(hint) = hint {
            return LoginError::Refused(hint.to_owned());
        }
        // An operator who has not turned logins on may not know that this port needs a user.
        let expects_default = self.users().is_ok_and(|users| users.expects_default_user(user));
        let why = match self.login.required || self.admits_guest || !expects_default {
            true => "unknown user or wrong password",
            false => {
                "unknown user or wrong password. There is no default user: create one with \
                 `bellwether user add NAME --tag administrator`"
            }
        };
        LoginError::Refused(why.to_owned())
    }
}
