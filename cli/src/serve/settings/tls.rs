//! TLS settings for client, peer and ZooKeeper connections, and the checks on their combinations.

use std::path::PathBuf;

use bellwether_cluster::config::tls::Tls;
use bellwether_coordinator::zookeeper::ZooKeeperTls;
use bellwether_protocol::ids::{BrokerId, ClusterId};
use bellwether_tls::{ClientCertificates, Files};
use clap::Args;
use uuid::Uuid;

use crate::outcome::Failure;

/// Certificates and keys, as PEM files. The files are polled every few seconds, so rotating them
/// needs no restart.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "TLS")]
pub struct TlsSettings {
    /// Certificate chain for the client port; setting it makes clients use TLS
    ///
    /// Without it, clients connect in plaintext, and a non-loopback `listen` address needs
    /// `insecure`. The file is reloaded when it changes, without affecting open connections.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_TLS_CERT")]
    pub tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert
    ///
    /// Must be unencrypted, and should be readable only by the broker.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_TLS_KEY")]
    pub tls_key: Option<PathBuf>,
    /// Whether clients must use TLS when --tls-cert is set [default: require]
    ///
    /// `accept` also allows plaintext clients, for migrating clients to or from TLS gradually. On a
    /// non-loopback address it needs `insecure`. Switch back to `require` once all clients use TLS.
    #[arg(long, value_name = "WHETHER", env = "BELLWETHER_TLS")]
    pub tls: Option<TlsMode>,
    /// CA certificates for verifying client certificates (mutual TLS)
    ///
    /// When set, clients are asked for a certificate, and can log in as the user that it names.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_TLS_CLIENT_CA")]
    pub tls_client_ca: Option<PathBuf>,
    /// Whether clients must present a certificate [default: required with --tls-client-ca]
    ///
    /// Use `optional` if some clients log in with a password.
    #[arg(long, value_name = "WHETHER", env = "BELLWETHER_TLS_CLIENT_CERT")]
    pub tls_client_cert: Option<ClientCert>,
    /// Certificate revocation lists (CRLs) for client certificates
    ///
    /// One or more concatenated PEM lists (`BEGIN X509 CRL`), each signed by its CA. The file is
    /// reloaded when it changes, without affecting open connections.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_TLS_CRL")]
    pub tls_crl: Option<PathBuf>,
    /// This broker's certificate for peer connections; setting it makes brokers use mutual TLS
    ///
    /// The certificate identifies the broker and its cluster as `bellwether://<cluster
    /// id>/broker/<id>`. Peers without such a certificate are refused.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_PEER_TLS_CERT")]
    pub peer_tls_cert: Option<PathBuf>,
    /// Private key for --peer-tls-cert
    ///
    /// Must be unencrypted, and should be readable only by the broker.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_PEER_TLS_KEY")]
    pub peer_tls_key: Option<PathBuf>,
    /// CA certificates for verifying other brokers
    ///
    /// Use a dedicated CA, because anyone that it certifies can act as a broker.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_PEER_TLS_CA")]
    pub peer_tls_ca: Option<PathBuf>,
    /// Certificate revocation lists (CRLs) for broker certificates
    ///
    /// Works like `tls-crl`, for both incoming and outgoing peer connections. Use it when a
    /// broker's key may be compromised.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_PEER_TLS_CRL")]
    pub peer_tls_crl: Option<PathBuf>,
    /// Whether other brokers must use TLS when --peer-tls-cert is set [default: require]
    ///
    /// `accept` also allows plaintext peer connections in both directions, for enabling or
    /// disabling TLS in a rolling restart. Peers are not authenticated in that mode. Switch back to
    /// `require` once all brokers have certificates.
    #[arg(long, value_name = "WHETHER", env = "BELLWETHER_PEER_TLS")]
    pub peer_tls: Option<TlsMode>,
    /// Expected cluster id [default: the id in --peer-tls-cert, or any]
    ///
    /// The first broker creates the cluster with this id, and a broker that finds a different id
    /// refuses to start. Set it to issue certificates before the first start.
    #[arg(long, value_name = "UUID", env = "BELLWETHER_CLUSTER_ID")]
    pub cluster_id: Option<Uuid>,
    #[command(flatten)]
    pub zookeeper: ZooKeeperTlsArgs,
}

/// TLS settings for ZooKeeper connections, shared by `serve` and `user --zookeeper`.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "TLS")]
pub struct ZooKeeperTlsArgs {
    /// CA certificates for verifying the ZooKeeper servers; setting it enables TLS to ZooKeeper
    ///
    /// All ZooKeeper connections then use TLS. The servers' certificates must match the host names
    /// in `zookeeper`.
    #[arg(long, global = true, value_name = "FILE", env = "BELLWETHER_ZOOKEEPER_TLS_CA")]
    pub zookeeper_tls_ca: Option<PathBuf>,
    /// Client certificate to present to ZooKeeper
    ///
    /// Required if the ensemble authenticates its clients by certificate.
    #[arg(long, global = true, value_name = "FILE", env = "BELLWETHER_ZOOKEEPER_TLS_CERT")]
    pub zookeeper_tls_cert: Option<PathBuf>,
    /// Private key for --zookeeper-tls-cert
    ///
    /// Must be unencrypted, and should be readable only by the broker.
    #[arg(long, global = true, value_name = "FILE", env = "BELLWETHER_ZOOKEEPER_TLS_KEY")]
    pub zookeeper_tls_key: Option<PathBuf>,
}

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientCert {
    /// Refuse clients without a certificate.
    Required,
    /// Allow clients without a certificate, but verify any that is presented.
    Optional,
}

/// Whether connections must use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Refuse plaintext connections.
    Require,
    /// Also allow plaintext connections, during a migration.
    Accept,
}

impl TlsSettings {
    /// The client certificate policy that these settings imply.
    pub fn client_certificates(&self) -> ClientCertificates {
        match (&self.tls_client_ca, self.tls_client_cert) {
            (None, _) => ClientCertificates::Ignored,
            (Some(_), Some(ClientCert::Optional)) => ClientCertificates::Optional,
            (Some(_), Some(ClientCert::Required) | None) => ClientCertificates::Required,
        }
    }

    /// Whether the client port accepts plaintext connections alongside TLS.
    pub fn accepts_plaintext_clients(&self) -> bool {
        self.tls == Some(TlsMode::Accept)
    }

    /// Validates the TLS settings and loads the certificates.
    pub fn open(&self, broker: BrokerId) -> Result<Tls, Failure> {
        let mut tls = Tls::default();
        let client = [("--tls-cert", &self.tls_cert), ("--tls-key", &self.tls_key)];
        match all_or_none(client)? {
            Some([certificate, key]) => {
                let (ca, crl) = (self.tls_client_ca.clone(), self.tls_crl.clone());
                let files = Files { certificate, key, ca, crl };
                let certificates = self.client_certificates();
                tls = tls.with_client(files, certificates).map_err(|error| of("--tls-…", error))?;
            }
            None if self.tls_client_ca.is_some() => {
                return Err(Failure::usage(
                    "--tls-client-ca needs TLS on the client port: also pass --tls-cert FILE and \
                     --tls-key FILE",
                ));
            }
            None => {}
        }
        if self.tls.is_some() && self.tls_cert.is_none() {
            return Err(Failure::usage(
                "--tls needs a certificate for the client port: also pass --tls-cert FILE and \
                 --tls-key FILE",
            ));
        }
        if self.accepts_plaintext_clients() {
            // Otherwise a client could bypass the certificate requirement by connecting in
            // plaintext.
            if self.client_certificates() == ClientCertificates::Required {
                return Err(Failure::usage(
                    "--tls accept allows plaintext clients, which have no certificate, but \
                     --tls-client-ca requires one from every client: pass --tls-client-cert \
                     optional during the migration",
                ));
            }
            tls = tls.with_plain_clients();
        }
        if self.tls_client_cert.is_some() && self.tls_client_ca.is_none() {
            return Err(Failure::usage(
                "--tls-client-cert needs --tls-client-ca FILE, the CA that issues the client \
                 certificates",
            ));
        }
        if self.tls_crl.is_some() && self.tls_client_ca.is_none() {
            return Err(Failure::usage(
                "--tls-crl needs --tls-client-ca FILE, the CA that issues the client certificates",
            ));
        }
        let peer = [
            ("--peer-tls-cert", &self.peer_tls_cert),
            ("--peer-tls-key", &self.peer_tls_key),
            ("--peer-tls-ca", &self.peer_tls_ca),
        ];
        if let Some([certificate, key, ca]) = all_or_none(peer)? {
            let files = Files { certificate, key, ca: Some(ca), crl: self.peer_tls_crl.clone() };
            tls = tls.with_peer(files, broker).map_err(|error| of("--peer-tls-…", error))?;
        } else if self.peer_tls.is_some() || self.peer_tls_crl.is_some() {
            return Err(Failure::usage(
                "--peer-tls and --peer-tls-crl need a peer certificate: also pass \
                 --peer-tls-cert FILE, --peer-tls-key FILE and --peer-tls-ca FILE",
            ));
        }
        if self.peer_tls == Some(TlsMode::Accept) {
            tls = tls.with_plain_peers();
        }
        if let Some(files) = self.zookeeper.files()? {
            tls = tls.with_coordinator(files).map_err(|error| of("--zookeeper-tls-…", error))?;
        }
        Ok(tls)
    }

    /// The expected cluster id, from `--cluster-id` or the peer certificate. Fails if the two
    /// disagree.
    pub fn cluster(&self, tls: &Tls) -> Result<Option<ClusterId>, Failure> {
        match (self.cluster_id.map(ClusterId), tls.cluster()) {
            (Some(said), Some(certified)) if said != certified => Err(Failure::usage(format!(
                "--cluster-id is {said}, but --peer-tls-cert is for cluster {certified}: make \
                 them match, or omit --cluster-id"
            ))),
            (said, certified) => Ok(said.or(certified)),
        }
    }
}

impl ZooKeeperTlsArgs {
    /// Loads the ZooKeeper TLS configuration, or returns `None` for plaintext.
    pub fn open(&self) -> Result<Option<ZooKeeperTls>, Failure> {
        let identity = self.identity()?;
        match (&self.zookeeper_tls_ca, identity) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(Failure::usage(
                "--zookeeper-tls-cert needs --zookeeper-tls-ca FILE, the CA of the ZooKeeper \
                 servers' certificates",
            )),
            (Some(ca), identity) => ZooKeeperTls::open(ca.clone(), identity)
                .map(Some)
                .map_err(|error| of("--zookeeper-tls-…", error)),
        }
    }

    /// The client certificate and key to present to ZooKeeper.
    fn identity(&self) -> Result<Option<(PathBuf, PathBuf)>, Failure> {
        let identity = [
            ("--zookeeper-tls-cert", &self.zookeeper_tls_cert),
            ("--zookeeper-tls-key", &self.zookeeper_tls_key),
        ];
        Ok(all_or_none(identity)?.map(|[certificate, key]| (certificate, key)))
    }

    /// The ZooKeeper TLS files, if a client certificate is configured.
    fn files(&self) -> Result<Option<Files>, Failure> {
        let ca = self.zookeeper_tls_ca.clone();
        Ok(self.identity()?.map(|(certificate, key)| Files { certificate, key, ca, crl: None }))
    }
}

fn of(flags: &str, error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{flags}: {error}"))
}

/// Returns the paths of settings that must be given together, or `None` if none is set. Fails if
/// only some are.
fn all_or_none<const N: usize>(
    settings: [(&str, &Option<PathBuf>); N],
) -> Result<Option<[PathBuf; N]>, Failure> {
    let given = settings.iter().filter(|(_, path)| path.is_some()).count();
    if given != 0 && given != N {
        let missing: Vec<String> = settings
            .iter()
            .filter(|(_, path)| path.is_none())
            .map(|(flag, _)| format!("{flag} FILE"))
            .collect();
        let (there, _) = settings.iter().find(|(_, path)| path.is_some()).expect("one is given");
        return Err(Failure::usage(format!("{there} needs {} too", missing.join(" and "))));
    }
    if given == 0 {
        return Ok(None);
    }
    Ok(Some(settings.map(|(_, path)| path.clone().unwrap_or_default())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage<T: std::fmt::Debug>(failed: Result<T, Failure>) -> String {
        match failed {
            Err(Failure::Usage(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn incomplete_tls_settings_are_refused_and_the_missing_flag_is_named() {
        let file = || Some(PathBuf::from("x.pem"));
        let open = |settings: TlsSettings| usage(settings.open(BrokerId(1)));
        let default = TlsSettings::default;
        let error = open(TlsSettings { tls_cert: file(), ..default() });
        assert_eq!(error, "--tls-cert needs --tls-key FILE too");
        let error = open(TlsSettings { peer_tls_key: file(), ..default() });
        assert_eq!(error, "--peer-tls-key needs --peer-tls-cert FILE and --peer-tls-ca FILE too");
        let error = open(TlsSettings { tls_client_ca: file(), ..default() });
        assert!(error.contains("--tls-cert FILE"), "{error}");
        let error = open(TlsSettings { peer_tls: Some(TlsMode::Accept), ..default() });
        assert!(error.contains("--peer-tls-cert FILE"), "{error}");
        let error = open(TlsSettings { tls: Some(TlsMode::Accept), ..default() });
        assert!(error.contains("--tls-cert FILE"), "{error}");
        let error = open(TlsSettings { peer_tls_crl: file(), ..default() });
        assert!(error.contains("--peer-tls-cert FILE"), "{error}");
        let error = open(TlsSettings { tls_crl: file(), ..default() });
        assert!(error.contains("--tls-client-ca FILE"), "{error}");
        let optional = Some(ClientCert::Optional);
        let error = open(TlsSettings { tls_client_cert: optional, ..default() });
        assert!(error.contains("--tls-client-ca FILE"), "{error}");
        let error = usage(
            ZooKeeperTlsArgs {
                zookeeper_tls_ca: None,
                zookeeper_tls_cert: file(),
                zookeeper_tls_key: file(),
            }
            .open(),
        );
        assert!(error.contains("--zookeeper-tls-ca FILE"), "{error}");
    }

    #[test]
    fn a_missing_file_is_named() {
        let file = || Some(PathBuf::from("/nowhere/x.pem"));
        let settings = TlsSettings { tls_cert: file(), tls_key: file(), ..TlsSettings::default() };
        let error = usage(settings.open(BrokerId(1)));
        assert!(error.contains("--tls-") && error.contains("/nowhere/x.pem"), "{error}");
    }

    #[test]
    fn a_client_ca_makes_client_certificates_required_unless_set_to_optional() {
        let ca = Some(PathBuf::from("ca.pem"));
        let with = |tls_client_ca, tls_client_cert| {
            TlsSettings { tls_client_ca, tls_client_cert, ..TlsSettings::default() }
                .client_certificates()
        };
        assert_eq!(with(None, None), ClientCertificates::Ignored);
        assert_eq!(with(ca.clone(), None), ClientCertificates::Required);
        assert_eq!(with(ca, Some(ClientCert::Optional)), ClientCertificates::Optional);
    }

    #[test]
    fn accepting_plaintext_conflicts_with_required_client_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let validity = std::time::Duration::from_hours(1);
        let authority = bellwether_tls::make::Authority::new("test", validity).unwrap();
        let name = bellwether_tls::BrokerName { cluster: Uuid::from_u128(7), broker: 1 };
        let pair = authority.broker(name, &["localhost".to_owned()], validity).unwrap();
        let put = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            Some(path)
        };
        let with = |tls_client_cert| TlsSettings {
            tls: Some(TlsMode::Accept),
            tls_cert: put("b.crt", &pair.certificate),
            tls_key: put("b.key", &pair.key),
            tls_client_ca: put("ca.crt", &authority.pair().certificate),
            tls_client_cert,
            ..TlsSettings::default()
        };
        let error = usage(with(None).open(BrokerId(1)));
        assert!(error.contains("--tls-client-cert optional"), "{error}");
        let open = with(Some(ClientCert::Optional)).open(BrokerId(1)).unwrap();
        assert!(open.accepts_plain_clients());
    }
}
