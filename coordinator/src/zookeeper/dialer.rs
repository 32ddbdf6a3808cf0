//! Opens connections for one ZooKeeper session. An attempt tries each address once, so that the
//! session layer, not the client library, controls backoff and interprets failures.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bellwether_net::{FRESH_WAIT, Resolver};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use zookeeper_client as zk;

use super::acl::{AclEnforcer, Owner, acl_for};
use super::config::host_of;
use super::errors::NO_LOGIN_HINT;
use super::link::{Worker, ZooKeeperLink};
use super::{Digest, Login, ZooKeeperConfig, ZooKeeperConnector, ZooKeeperTls};
use super::{chroot, ownership, servers, tunnel};
use crate::coordinator::SessionInfo;
use crate::session::{Attached, DialError, Dialer};

pub(super) const NO_CERTIFICATE_HINT: &str = "if it asks for certificates (ssl.clientAuth=need is \
    its default), pass --zookeeper-tls-cert and --zookeeper-tls-key";

/// Minimum connect timeout per server, however short the session timeout: a loaded ensemble may
/// respond slowly.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(300);

/// How long a new session waits for a name's first addresses before it tries the other servers. The
/// look-up continues, and serves a later attempt.
const FIRST_LOOKUP_WAIT: Duration = Duration::from_secs(1);

/// How many connect timeouts the inspection of a chroot may take. It makes a few dozen reads.
const INSPECTION_TIMEOUTS: u32 = 4;

#[derive(Debug)]
pub(crate) struct ZooKeeperDialer {
    config: ZooKeeperConfig,
    resolver: Resolver,
    /// See [`ZooKeeperConnector`].
    chroot: Arc<OnceLock<String>>,
    members: Arc<AtomicU32>,
    progress: Mutex<DialState>,
}

#[derive(Debug, Default)]
struct DialState {
    /// The session, once open. It has expired only when a server says so, whatever the library
    /// reports.
    session: Option<zk::SessionInfo>,
    /// The granted session timeout, from which the connect timeout is derived.
    granted: Option<Duration>,
    /// The last address used. It is tried last, since it may still be faulty.
    used: Option<SocketAddr>,
    /// Consecutive attempts in which a server timed out.
    too_slow: u32,
    /// A server is older than 3.7, and cannot be asked for a connection's identities.
    hides_identities: bool,
}

/// One address of a configured server.
#[derive(Clone, Copy)]
struct Endpoint<'a> {
    server: &'a str,
    address: SocketAddr,
}

impl fmt::Display for Endpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.server.parse::<SocketAddr>() {
            Ok(_) => write!(f, "{}", self.server),
            Err(_) => write!(f, "{} ({})", self.server, self.address.ip()),
        }
    }
}

impl ZooKeeperDialer {
    pub(crate) fn new(connector: ZooKeeperConnector) -> Self {
        let ZooKeeperConnector { config, resolver, chroot, members, .. } = connector;
        Self { config, resolver, chroot, members, progress: Mutex::default() }
    }

    fn progress(&self) -> parking_lot::MutexGuard<'_, DialState> {
        self.progress.lock()
    }

    /// Every address of every server in random order, with the last one used at the end, and the
    /// errors of the names that do not resolve.
    async fn endpoints(&self) -> (Vec<Endpoint<'_>>, Vec<DialError>) {
        // An open session must not expire over a name that has never resolved.
        let wait = if self.progress().session.is_some() { FRESH_WAIT } else { FIRST_LOOKUP_WAIT };
        let servers = self.config.servers();
        let found =
            join_all(servers.iter().map(|server| self.resolver.resolve(server, wait))).await;
        let (mut endpoints, mut failures) = (Vec::new(), Vec::new());
        for (server, found) in servers.iter().zip(found) {
            match found {
                Ok(found) => {
                    endpoints.extend(found.into_iter().map(|address| Endpoint { server, address }))
                }
                Err(error) => failures.push(DialError::Unreachable(format!("{server}: {error}"))),
            }
        }
        endpoints.shuffle(&mut rand::rng());
        let used = self.progress().used;
        endpoints.sort_by_key(|endpoint| Some(endpoint.address) == used);
        (endpoints, failures)
    }

    fn connector(&self) -> zk::Connector {
        let session = self.progress().session.clone();
        let mut connector = zk::Client::connector()
            .with_session_timeout(self.config.session_timeout())
            .with_fail_eagerly();
        connector = match self.config.login() {
            Some(Login::Digest(Digest { user, password })) => {
                connector.with_auth("digest", format!("{user}:{password}").as_bytes())
            }
            Some(Login::Sasl(Digest { user, password })) => {
                connector.with_sasl(zk::SaslOptions::digest_md5(user.clone(), password.clone()))
            }
            Some(Login::Certificate) | None => connector,
        };
        match session {
            Some(session) => connector.with_session(session),
            None => connector,
        }
    }

    /// The timeout per server. It starts short, so that one frozen server does not cost the
    /// session, and grows so that slow servers can respond. Opening a session gets longer, because
    /// that needs a commit and the ensemble may still be starting.
    fn connect_timeout(&self) -> Duration {
        let progress = self.progress();
        let timeout = progress.granted.unwrap_or(self.config.session_timeout());
        let max_wait = if progress.session.is_some() { timeout / 4 } else { timeout };
        (max_wait * 2_u32.pow(progress.too_slow.min(2))).min(timeout).max(CONNECT_TIMEOUT_MIN)
    }

    async fn attach(
        &self,
        worker: &Worker,
        endpoint: Endpoint<'_>,
    ) -> Result<zk::Client, DialError> {
        let connector = self.connector();
        let tls = self.config.tls().map(ZooKeeperTls::config);
        let has_identity = self.config.tls().map(ZooKeeperTls::has_identity);
        let (host, address) = (host_of(endpoint.server).to_owned(), endpoint.address);
        let connecting = worker.run(async move {
            match tls {
                Some(tls) => tunnel::connect(connector, tls, &host, address).await,
                None => Ok(connector.connect(&address.to_string()).await),
            }
        });
        let server = endpoint.to_string();
        let connected = tokio::time::timeout(self.connect_timeout(), connecting).await;
        let client = match connected {
            Ok(Some(Ok(Ok(client)))) => client,
            Ok(Some(Ok(Err(error)))) => {
                return Err(dial_error(&server, &error, has_identity == Some(false)));
            }
            Ok(Some(Err(error))) => {
                return Err(tunnel::dial_error(&server, &error, has_identity == Some(true)));
            }
            Ok(None) => {
                return Err(DialError::Unreachable(format!(
                    "{server}: the connection attempt was cancelled"
                )));
            }
            Err(_) => return Err(DialError::Unreachable(format!("{server} does not answer"))),
        };
        if let Err(error) = self.check_sasl_login(&client, &server).await {
            worker.abandon(client);
            return Err(error);
        }
        let mut progress = self.progress();
        progress.too_slow = 0;
        progress.session = Some(client.session().clone());
        progress.granted = Some(client.session_timeout());
        progress.used = Some(address);
        Ok(client)
    }

    /// A server without DIGEST-MD5 answers a SASL login with success, and attaches no identity. Every
    /// later request would then look like a fault of the ACLs.
    async fn check_sasl_login(&self, client: &zk::Client, server: &str) -> Result<(), DialError> {
        let uses_sasl = matches!(self.config.login(), Some(Login::Sasl(_)));
        if !uses_sasl || self.progress().hides_identities {
            return Ok(());
        }
        match tokio::time::timeout(self.connect_timeout(), client.list_auth_users()).await {
            Ok(Ok(users)) if users.iter().any(|user| user.scheme() == "sasl") => Ok(()),
            Ok(Ok(_)) => Err(DialError::Invalid(format!("{server}: {NO_LOGIN_HINT}"))),
            Ok(Err(error)) => {
                // An old server closes the connection after this answer, so the next attempt
                // does not ask.
                self.progress().hides_identities = matches!(error, zk::Error::Unimplemented);
                Err(DialError::Unreachable(format!("{server}: {error}")))
            }
            Err(_) => Err(DialError::Unreachable(format!("{server} does not answer"))),
        }
    }

    /// Enters the chroot, after preparing it if this is the session's `first` connection.
    async fn enter_chroot(&self, client: zk::Client, first: bool) -> Result<zk::Client, DialError> {
        let timeout = self.connect_timeout();
        let chroot = match self.chroot.get() {
            Some(chroot) => chroot.clone(),
            None => tokio::time::timeout(timeout, self.choose_chroot(&client))
                .await
                .map_err(silent)??,
        };
        let owner = match self.config.login().filter(|_| first) {
            Some(login) => Some(Owner::of(login, &client, timeout).await?),
            None => None,
        };
        let acl = acl_for(self.config.login());
        if first && !chroot.is_empty() {
            let ensuring = chroot::ensure(&client, &self.config, &chroot, zk::Acls::new(&acl));
            tokio::time::timeout(timeout, ensuring).await.map_err(silent)??;
        }
        let client = match chroot.as_str() {
            "" => client,
            path => client.chroot(path.to_owned()).map_err(|_| chroot::rejected(path))?,
        };
        if self.chroot.get().is_none() || owner.is_some() {
            let inspecting = ownership::inspect(&client);
            let longer = timeout * INSPECTION_TIMEOUTS;
            let contents = tokio::time::timeout(longer, inspecting).await.map_err(silent)??;
            if let Some(clash) = contents.as_ref().and_then(|contents| contents.clash.as_ref()) {
                return Err(ownership::clash_error(&chroot, clash));
            }
            // A command that needs an existing cluster must not claim a chroot without one.
            let stays_unused = self.config.chroot_must_exist()
                && contents.as_ref().is_some_and(|contents| !contents.has_own);
            if let Some(owner) = owner.as_ref().filter(|_| !stays_unused) {
                let (client, chroot, acl) = (&client, chroot.as_str(), &acl[..]);
                let foreign = contents.and_then(|contents| contents.foreign);
                AclEnforcer { client, chroot, foreign, owner, acl, timeout }
                    .restrict_tree()
                    .await?;
            }
        }
        self.chroot.get_or_init(|| chroot);
        Ok(client)
    }

    /// The first session checks the server and chooses the chroot for all later ones.
    async fn choose_chroot(&self, client: &zk::Client) -> Result<String, DialError> {
        chroot::check_version(client).await?;
        chroot::choose(client, &self.config).await
    }

    /// The error of an attempt in which every server failed. A fault that all servers share, such
    /// as a wrong CA, is final at start-up. A running broker waits for it to be repaired.
    fn all_failed(&self, failures: Vec<DialError>) -> DialError {
        let is_invalid = |failure: &DialError| matches!(failure, DialError::Invalid(_));
        let is_final = self.chroot.get().is_none() && failures.iter().all(is_invalid);
        let needs_repair = failures.iter().any(is_invalid);
        let mut reasons = Vec::new();
        for failure in failures {
            match failure {
                DialError::Unreachable(reason)
                | DialError::Unusable(reason)
                | DialError::Invalid(reason) => reasons.push(reason),
                DialError::Expired | DialError::AuthFailed(_) | DialError::NoChroot(_) => {
                    return failure;
                }
            }
        }
        let reasons = reasons.join("; ");
        if is_final {
            DialError::Invalid(reasons)
        } else if needs_repair {
            DialError::Unusable(reasons)
        } else {
            DialError::Unreachable(reasons)
        }
    }
}

#[async_trait]
impl Dialer for ZooKeeperDialer {
    async fn dial(&self) -> Result<Attached, DialError> {
        let first = self.progress().granted.is_none();
        let (endpoints, mut failures) = self.endpoints().await;
        let begun = Instant::now();
        for endpoint in endpoints {
            let worker =
                Worker::start().map_err(|error| DialError::Unreachable(error.to_string()))?;
            match self.attach(&worker, endpoint).await {
                Ok(client) => {
                    servers::count_members(&client, &self.members);
                    let timeout = client.session_timeout();
                    let id = client.session_id().0;
                    let client = match self.enter_chroot(client, first).await {
                        Ok(client) => client,
                        Err(error) => {
                            // The next attempt opens a new session, and this one expires.
                            *self.progress() = DialState::default();
                            return Err(error);
                        }
                    };
                    let info = SessionInfo {
                        id,
                        timeout,
                        timeout_requested: self.config.session_timeout(),
                        chroot_bytes: client.path().trim_end_matches('/').len(),
                    };
                    let (link, changes) =
                        ZooKeeperLink::new(worker, client, acl_for(self.config.login()));
                    return Ok(Attached { link: Arc::new(link), info, changes });
                }
                Err(error @ (DialError::Unreachable(_) | DialError::Invalid(_))) => {
                    failures.push(error)
                }
                Err(error) => return Err(error),
            }
        }
        if begun.elapsed() >= self.connect_timeout() {
            self.progress().too_slow += 1;
        }
        Err(self.all_failed(failures))
    }

    fn servers(&self) -> String {
        self.config.to_string()
    }
}

fn silent(_: tokio::time::error::Elapsed) -> DialError {
    DialError::Unreachable("no answer while checking the chroot".to_owned())
}

/// Maps a connect error. `no_client_cert` means TLS without a client certificate.
fn dial_error(server: &str, error: &zk::Error, no_client_cert: bool) -> DialError {
    match error {
        zk::Error::SessionExpired => DialError::Expired,
        zk::Error::AuthFailed => DialError::AuthFailed(format!("{server}: {error}")),
        zk::Error::BadArguments(_) => DialError::Invalid(format!("{server}: {error}")),
        zk::Error::NoHosts if no_client_cert => DialError::Unreachable(format!(
            "{server} does not accept the connection; {NO_CERTIFICATE_HINT}"
        )),
        zk::Error::NoHosts => {
            DialError::Unreachable(format!("{server} does not accept the connection"))
        }
        // A timeout here is the library's own, not a verdict of the ensemble.
        _ => DialError::Unreachable(format!("{server}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dial_error_suggests_a_client_certificate_if_none_is_set() {
        let text =
            |no_client_cert| match dial_error("zk1:2281", &zk::Error::NoHosts, no_client_cert) {
                DialError::Unreachable(text) => text,
                other => panic!("{other:?}"),
            };
        assert!(text(true).contains("--zookeeper-tls-cert"), "{}", text(true));
        assert!(!text(false).contains("--zookeeper-tls-cert"));
    }
}
