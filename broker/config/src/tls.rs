//! The broker's TLS certificates: builds the configurations of the client and peer ports, and
//! watches their files and the ZooKeeper client certificate. Certificates are reloaded without a
//! restart, and the broker warns before one expires.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, ClusterId};
use bellwether_telemetry::metrics::{Gauge, Metrics};
use bellwether_tls::rustls::{ClientConfig, ServerConfig};
use bellwether_tls::{
    BrokerName, CertificateInfo, ClientCertificates, Files, Material, ReloadOutcome, Reloadable,
    Reloading, Revocations, TlsError, client_config, peer_client_config, server_config,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

/// How often the files are polled. Renewal tools act weeks ahead and an operator checks right away,
/// so a few seconds suits both. A poll is six small reads.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long before expiry the broker warns: long enough to outlast a weekend, but at most this part
/// of the lifetime, because tools renew a short-lived certificate when a third of it is left.
const EXPIRY_WARNING_SECONDS: i64 = 7 * 24 * 3600;
const EXPIRY_WARNING_DIVISOR: i64 = 5;

/// The client port's TLS configuration, reloaded when its files change.
pub type ClientTls = Reloading<Arc<ServerConfig>>;

/// The peer TLS configuration, reloaded when its files change.
pub type PeerTls = Reloading<PeerConfigs>;

/// The server and client configurations for peer TLS.
#[derive(Clone, Debug)]
pub struct PeerConfigs {
    /// For inbound connections.
    pub server: Arc<ServerConfig>,
    /// For outbound connections.
    pub client: Arc<ClientConfig>,
}

/// The broker's certificates. The default has none, so both ports use plaintext.
#[derive(Clone, Default)]
pub struct Tls {
    client: Option<Arc<ClientTls>>,
    peer: Option<Arc<PeerTls>>,
    /// The ZooKeeper client certificate. The coordinator reads its files for each connection, so
    /// here they are only monitored.
    coordinator: Option<Arc<Reloading<Arc<ClientConfig>>>>,
    plain_peers: bool,
    plain_clients: bool,
    cluster: Option<ClusterId>,
    reload_requested: Arc<Notify>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls")
            .field("client", &self.client.is_some())
            .field("peer", &self.peer.is_some())
            .finish_non_exhaustive()
    }
}

impl Tls {
    /// Loads the certificates for the client port.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn with_client(
        self,
        files: Files,
        certificates: ClientCertificates,
    ) -> Result<Tls, TlsError> {
        warn_if_key_is_exposed(&files);
        let client = Reloading::open(files, move |material| server_config(material, certificates))?;
        Ok(Tls { client: Some(Arc::new(client)), ..self })
    }

    /// Loads the certificates for peer connections. The certificate must name `broker`, and
    /// determines this broker's cluster.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn with_peer(self, files: Files, broker: BrokerId) -> Result<Tls, TlsError> {
        warn_if_key_is_exposed(&files);
        // A renewed certificate must not move a running broker to another cluster.
        let cluster = Arc::new(OnceLock::new());
        let first = cluster.clone();
        let peer = Reloading::open(files, move |material| {
            let named = named(material, broker)?;
            let expected = *first.get_or_init(|| named.cluster);
            if named.cluster != expected {
                let why =
                    format!("it is for cluster {}, and this is cluster {expected}", named.cluster);
                return Err(bad_certificate(material, why));
            }
            Ok(PeerConfigs {
                server: server_config(material, ClientCertificates::Required)?,
                client: peer_client_config(material)?,
            })
        })?;
        let cluster = cluster.get().copied().map(ClusterId);
        Ok(Tls { peer: Some(Arc::new(peer)), cluster, ..self })
    }

    /// Monitors the ZooKeeper client certificate. Once it has expired, the broker cannot reconnect.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn with_coordinator(self, files: Files) -> Result<Tls, TlsError> {
        warn_if_key_is_exposed(&files);
        let coordinator = Reloading::open(files, |material| {
            client_config(material.ca.clone(), &Revocations::default(), Some(material))
        })?;
        Ok(Tls { coordinator: Some(Arc::new(coordinator)), ..self })
    }

    /// Also accepts brokers without TLS, for a migration. Has no effect without [`Tls::with_peer`].
    #[must_use]
    pub fn with_plain_peers(self) -> Tls {
        Tls { plain_peers: true, ..self }
    }

    /// Whether peer TLS is configured but optional.
    #[must_use]
    pub fn accepts_plain_peers(&self) -> bool {
        self.plain_peers && self.peer.is_some()
    }

    /// Also accepts clients without TLS, for a migration. Has no effect without
    /// [`Tls::with_client`].
    #[must_use]
    pub fn with_plain_clients(self) -> Tls {
        Tls { plain_clients: true, ..self }
    }

    /// Whether client TLS is configured but optional.
    #[must_use]
    pub fn accepts_plain_clients(&self) -> bool {
        self.plain_clients && self.client.is_some()
    }

    /// The client port's configuration.
    #[must_use]
    pub fn client(&self) -> Option<Arc<ClientTls>> {
        self.client.clone()
    }

    /// The configuration for peer connections.
    #[must_use]
    pub fn peer(&self) -> Option<Arc<PeerTls>> {
        self.peer.clone()
    }

    /// The cluster named in the peer certificate.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Rereads the files now and logs any problem with them.
    pub fn reload(&self) {
        self.reload_requested.notify_one();
    }
}

/// Anyone with the key can impersonate this broker. This is only a warning, because a secret
/// mounted by an orchestrator may be readable by all users of the container.
fn warn_if_key_is_exposed(files: &Files) {
    if files.key_is_open() {
        warn!(
            key = %files.key.display(),
            "every user on this machine can read or modify this private key: chmod 600 it, and \
             make the broker's user its owner"
        );
    }
}

fn named(material: &Material, broker: BrokerId) -> Result<BrokerName, TlsError> {
    let path = || material.files.certificate.clone();
    let named = BrokerName::of(&material.chain)
        .map_err(|why| TlsError::NotABroker { path: path(), why })?;
    if named.broker != broker.0 {
        let why = format!("it is for broker {}, and this is broker {broker}", named.broker);
        return Err(bad_certificate(material, why));
    }
    Ok(named)
}

fn bad_certificate(material: &Material, why: String) -> TlsError {
    TlsError::BadCertificate { path: material.files.certificate.clone(), why }
}

/// How often the plaintext warning repeats. A migration takes hours at most, and is easily left
/// unfinished.
const PLAINTEXT_WARNING_INTERVAL: Duration = Duration::from_hours(1);

const PLAINTEXT_PEERS_WARNING: &str = "--peer-tls accept: connections with brokers that do not use \
    TLS are neither encrypted nor authenticated. Once all brokers run with their certificates, \
    restart each with --peer-tls require";
const PLAINTEXT_CLIENTS_WARNING: &str = "--tls accept: connections of clients that do not use TLS \
    can be read and modified in transit. Once bellwether_client_connections_plain_total stops \
    increasing, restart each broker with --tls require";

/// Repeats the warning until `stop`.
async fn repeat_plaintext_warning(text: &'static str, stop: CancellationToken) {
    loop {
        warn!("{text}");
        tokio::select! {
            () = tokio::time::sleep(PLAINTEXT_WARNING_INTERVAL) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Who a certificate is presented to.
#[derive(Clone, Copy, Debug)]
enum Port {
    Clients,
    Brokers,
    ZooKeeper,
}

/// The earliest expiry among the certificates that are due for replacement, in Unix seconds.
pub fn imminent_expiry(metrics: &Metrics) -> Option<u64> {
    Some(metrics.tls_due_certificate_expires.get()).filter(|ends| *ends > 0)
}

/// The earliest expiry of the certificates in use, in Unix seconds.
pub fn earliest_expiry(metrics: &Metrics) -> Option<u64> {
    let all =
        [Port::Clients, Port::Brokers, Port::ZooKeeper].map(|port| port.expires(metrics).get());
    all.into_iter().filter(|ends| *ends > 0).min()
}

impl Port {
    fn expires(self, metrics: &Metrics) -> &Gauge {
        match self {
            Port::Clients => &metrics.tls_client_certificate_expires,
            Port::Brokers => &metrics.tls_peer_certificate_expires,
            Port::ZooKeeper => &metrics.tls_coordinator_certificate_expires,
        }
    }
}

/// The watcher's state for one certificate.
struct WatchedCertificate {
    port: Port,
    certificate: Arc<dyn Reloadable>,
    refused: bool,
    warned: bool,
}

/// Polls the certificate files periodically and on request, until the broker stops.
pub async fn watch_certificates(tls: Tls, metrics: Arc<Metrics>, stop: CancellationToken) {
    let mut watched = Vec::new();
    if let Some(client) = &tls.client {
        watched.push(WatchedCertificate::new(Port::Clients, client.clone()));
    }
    if let Some(peer) = &tls.peer {
        watched.push(WatchedCertificate::new(Port::Brokers, peer.clone()));
    }
    if let Some(coordinator) = &tls.coordinator {
        watched.push(WatchedCertificate::new(Port::ZooKeeper, coordinator.clone()));
    }
    if watched.is_empty() {
        return;
    }
    metrics.peer_tls_optional.set(u64::from(tls.accepts_plain_peers()));
    if tls.accepts_plain_peers() {
        tokio::spawn(repeat_plaintext_warning(PLAINTEXT_PEERS_WARNING, stop.clone()));
    }
    metrics.client_tls_optional.set(u64::from(tls.accepts_plain_clients()));
    if tls.accepts_plain_clients() {
        tokio::spawn(repeat_plaintext_warning(PLAINTEXT_CLIENTS_WARNING, stop.clone()));
    }
    let mut at_once = false;
    loop {
        let polled = tokio::task::spawn_blocking(move || {
            watched.iter_mut().for_each(|watched| watched.poll(at_once));
            watched
        });
        watched = match polled.await {
            Ok(watched) => watched,
            Err(failure) => {
                error!(
                    %failure,
                    "the certificate watcher failed, so certificates are no longer reloaded; \
                     please report this"
                );
                return;
            }
        };
        metrics.tls_reload_failed.set(u64::from(watched.iter().any(|watched| watched.refused)));
        let all = watched.iter().map(|watched| watched.certificate.info());
        let due = all.filter(|info| is_due(info, unix_now())).map(|info| info.not_after).min();
        metrics.tls_due_certificate_expires.set(due.map_or(0, |ends| ends.max(1).unsigned_abs()));
        watched.iter().for_each(|watched| watched.update_metrics(&metrics));
        at_once = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => false,
            () = tls.reload_requested.notified() => true,
            () = stop.cancelled() => return,
        };
    }
}

impl WatchedCertificate {
    fn new(port: Port, certificate: Arc<dyn Reloadable>) -> WatchedCertificate {
        WatchedCertificate { port, certificate, refused: false, warned: false }
    }

    fn poll(&mut self, at_once: bool) {
        match self.certificate.reload(at_once) {
            ReloadOutcome::Unchanged => self.refused = false,
            ReloadOutcome::Replaced(facts) => {
                (self.refused, self.warned) = (false, false);
                info!(
                    port = ?self.port, serial = facts.serial,
                    "reloaded the certificate, CA and revocation list files"
                );
            }
            ReloadOutcome::Refused(why) => {
                self.refused = true;
                error!(
                    port = ?self.port, %why,
                    "the new certificate files are invalid: the old certificate stays in use"
                );
            }
            ReloadOutcome::Unsettled | ReloadOutcome::StillRefused => {}
        }
        let facts = self.certificate.info();
        if !self.warned && is_due(&facts, unix_now()) {
            self.warned = true;
            warn!(
                port = ?self.port,
                serial = facts.serial,
                "the certificate in use expires soon, or has expired"
            );
        }
    }

    fn update_metrics(&self, metrics: &Metrics) {
        let ends = u64::try_from(self.certificate.info().not_after).unwrap_or(0);
        self.port.expires(metrics).set(ends);
    }
}

/// Whether a certificate is due for replacement at the Unix time `now`.
fn is_due(info: &CertificateInfo, now: i64) -> bool {
    let lifetime = info.not_after.saturating_sub(info.not_before);
    now >= info.not_after - EXPIRY_WARNING_SECONDS.min(lifetime / EXPIRY_WARNING_DIVISOR)
}

fn unix_now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    i64::try_from(now.unwrap_or_default().as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use bellwether_tls::make::{Authority, Pair};
    use tempfile::TempDir;
    use uuid::Uuid;

    #[test]
    fn a_certificate_is_due_in_its_last_week_and_its_last_fifth() {
        let is_due_after = |(lifetime_days, hours): (i64, i64)| {
            let info = CertificateInfo {
                serial: String::new(),
                common_name: None,
                emails: Vec::new(),
                uris: Vec::new(),
                not_before: 0,
                not_after: lifetime_days * 24 * 3600,
            };
            is_due(&info, hours * 3600)
        };
        let ages = [(6, 115), (6, 116), (100, 93 * 24 - 1), (100, 93 * 24)];
        assert_eq!(ages.map(is_due_after), [false, true, false, true]);
    }

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    const LASTS: Duration = Duration::from_hours(30 * 24);

    async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
        let waiting = async {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, waiting)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for {what}"));
    }

    fn put(dir: &TempDir, pair: &Pair) -> Files {
        let path = |name| dir.path().join(name);
        std::fs::write(path("b.key"), &pair.key).unwrap();
        std::fs::write(path("b.crt"), &pair.certificate).unwrap();
        let ca = Some(path("ca.crt"));
        Files { certificate: path("b.crt"), key: path("b.key"), ca, crl: None }
    }

    fn broker(authority: &Authority, cluster: u128) -> Pair {
        let name = BrokerName { cluster: Uuid::from_u128(cluster), broker: 1 };
        authority.broker(name, &[], LASTS).unwrap()
    }

    #[tokio::test]
    async fn reload_accepts_a_valid_certificate_and_refuses_one_of_another_cluster() {
        let dir = TempDir::new().unwrap();
        let authority = Authority::new("test authority", LASTS).unwrap();
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        let files = put(&dir, &broker(&authority, 7));
        let tls = Tls::default()
            .with_peer(files.clone(), BrokerId(1))
            .and_then(|tls| tls.with_client(files, ClientCertificates::Ignored))
            .unwrap();
        assert_eq!(tls.cluster(), Some(ClusterId(Uuid::from_u128(7))));
        let serial = || tls.peer().unwrap().info().serial;
        let first = serial();
        let (metrics, stop) = (Arc::new(Metrics::default()), CancellationToken::new());
        let following =
            tokio::spawn(watch_certificates(tls.clone(), metrics.clone(), stop.clone()));
        eventually("the expiry metric", || metrics.tls_peer_certificate_expires.get() > 0).await;

        put(&dir, &broker(&authority, 7));
        tls.reload();
        eventually("the new certificate", || serial() != first).await;
        assert_eq!(metrics.tls_reload_failed.get(), 0);

        let second = serial();
        put(&dir, &broker(&authority, 8));
        tls.reload();
        eventually("the refusal", || metrics.tls_reload_failed.get() == 1).await;
        assert_eq!(serial(), second, "a certificate of another cluster is in use");

        put(&dir, &broker(&authority, 7));
        tls.reload();
        eventually("the reload failure to clear", || metrics.tls_reload_failed.get() == 0).await;
        stop.cancel();
        following.await.unwrap();
    }

    /// An expired ZooKeeper client certificate goes unnoticed: the broker keeps working on its old
    /// connection, and loses its session at the first reconnect.
    #[tokio::test]
    async fn imminent_expiry_is_reported_for_every_kind_of_certificate() {
        let dir = TempDir::new().unwrap();
        let authority = Authority::new("test authority", LASTS).unwrap();
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        let files = put(&dir, &broker(&authority, 7));
        let (metrics, stop) = (Arc::new(Metrics::default()), CancellationToken::new());
        assert_eq!(imminent_expiry(&metrics), None);
        let tls = Tls::default().with_coordinator(files).unwrap();
        let following =
            tokio::spawn(watch_certificates(tls.clone(), metrics.clone(), stop.clone()));
        let ends = &metrics.tls_coordinator_certificate_expires;
        eventually("the expiry metric", || ends.get() > 0).await;
        let (last, soon) = (ends.get(), imminent_expiry(&metrics));
        assert_eq!(soon, None, "a certificate with a month left must not cause a warning");

        // Its validity is backdated, so little of its lifetime is left.
        put(&dir, &authority.client("bellwether", Duration::from_mins(1)).unwrap());
        tls.reload();
        eventually("the new certificate", || ends.get() != last).await;
        assert_eq!(imminent_expiry(&metrics), Some(ends.get()));
        stop.cancel();
        following.await.unwrap();
    }
}
