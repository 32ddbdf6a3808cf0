//! ZooKeeper connection settings: the connect string (`h1:2181,h2:2181/chroot`), the login and TLS.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use super::connect_string::{ConnectString, InvalidEnsemble, OddChroot};
use super::tls::ZooKeeperTls;

/// How to reach an ensemble.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZooKeeperConfig {
    ensemble: ConnectString,
    session_timeout: Duration,
    login: Option<Login>,
    tls: Option<ZooKeeperTls>,
    /// Fail if the chroot is missing, instead of creating it.
    chroot_must_exist: bool,
}

/// How a session authenticates. Documents created with a login can be read and changed only with
/// that login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// Name and password, in ZooKeeper's digest scheme.
    Digest(Digest),
    /// Name and password, by SASL DIGEST-MD5. The servers list their users in a JAAS file.
    Sasl(Digest),
    /// The TLS client certificate. All certificates with the same subject are the same identity.
    Certificate,
}

/// Name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Digest {
    pub user: String,
    pub password: String,
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digest").field("user", &self.user).finish_non_exhaustive()
    }
}

impl ZooKeeperConfig {
    /// Parses `h1:2181,h2:2181/chroot`. The chroot holds all of one cluster's metadata and is
    /// created if missing.
    ///
    /// # Errors
    /// [`InvalidEnsemble`] if the string is malformed.
    pub fn new(ensemble: &str, session_timeout: Duration) -> Result<Self, InvalidEnsemble> {
        Ok(Self {
            ensemble: ConnectString::parse(ensemble)?,
            session_timeout,
            login: None,
            tls: None,
            chroot_must_exist: false,
        })
    }

    /// Authenticates with `login`.
    #[must_use]
    pub fn with_login(self, login: Login) -> Self {
        Self { login: Some(login), ..self }
    }

    /// Uses TLS with every server.
    #[must_use]
    pub fn with_tls(self, tls: ZooKeeperTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Fails to connect if the chroot is missing, instead of creating it. For read-only tools, and
    /// to catch typos.
    #[must_use]
    pub fn with_existing_chroot(self) -> Self {
        Self { chroot_must_exist: true, ..self }
    }

    #[must_use]
    pub fn servers(&self) -> &[String] {
        &self.ensemble.servers
    }

    #[must_use]
    pub fn chroot(&self) -> &str {
        &self.ensemble.chroot
    }

    #[must_use]
    pub fn session_timeout(&self) -> Duration {
        self.session_timeout
    }

    /// Whether every server is `localhost` or a loopback address. Other host names are not
    /// resolved.
    #[must_use]
    pub fn is_on_this_machine(&self) -> bool {
        self.servers().iter().map(|server| host_of(server)).all(|host| {
            let address = host.parse::<IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        })
    }

    pub(super) fn odd_chroot(&self) -> Option<&OddChroot> {
        self.ensemble.odd.as_ref()
    }

    pub(crate) fn tls(&self) -> Option<&ZooKeeperTls> {
        self.tls.as_ref()
    }

    pub(crate) fn chroot_must_exist(&self) -> bool {
        self.chroot_must_exist
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }
}

impl fmt::Display for ZooKeeperConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.servers().join(","), self.chroot())
    }
}

/// The host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host_of(server: &str) -> &str {
    server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    fn read(ensemble: &str) -> String {
        ZooKeeperConfig::new(ensemble, TIMEOUT)
            .map_or_else(|error| error.to_string(), |config| config.to_string())
    }

    #[test]
    fn servers_and_chroot_are_read_as_zookeeper_users_write_them() {
        assert_eq!(read("h1:2181,h2:2182/a/b"), "h1:2181,h2:2182/a/b");
        assert_eq!(read("h1, h2:1"), "h1:2181,h2:1");
        assert_eq!(read("h1/"), "h1:2181");
        assert_eq!(read("[::1],[::1]:7/x/"), "[::1]:2181,[::1]:7/x");
    }

    #[test]
    fn an_invalid_connect_string_is_refused_with_an_example() {
        for (given, reason) in [
            ("", "a host is missing"),
            ("h1,,h2", "a host is missing"),
            ("h1:port", "\"port\" is not a port"),
            ("h1:99999", "\"99999\" is not a port"),
            ("h1/a//b", "is not a valid path"),
            ("h1/..", "is not a valid path"),
            ("h1/zookeeper", "belongs to ZooKeeper itself"),
        ] {
            let message = read(given);
            assert!(
                message.contains(reason) && message.contains("h1:2181,h2:2181,h3:2181/bellwether"),
                "{message}"
            );
        }
    }

    #[test]
    fn an_ensemble_is_local_only_if_all_its_servers_are() {
        let is_here =
            |ensemble| ZooKeeperConfig::new(ensemble, TIMEOUT).unwrap().is_on_this_machine();
        assert!(is_here("127.0.0.1:2181,127.0.0.1:2182/x") && is_here("localhost,[::1]:2182"));
        assert!(!is_here("127.0.0.1,10.0.0.7") && !is_here("zk1") && !is_here("0.0.0.0"));
    }

    #[test]
    fn a_password_is_not_shown() {
        let digest = Digest { user: "bellwether".into(), password: "s3cret".into() };
        let config = ZooKeeperConfig::new("h1", TIMEOUT).unwrap().with_login(Login::Digest(digest));
        assert!(!format!("{config:?} {config}").contains("s3cret"));
    }
}
