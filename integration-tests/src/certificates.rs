//! A test CA and a cluster's certificates, stored in files as an operator would store them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_client::TlsOptions;
use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::rustls::pki_types::{CertificateDer, ServerName};
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{BrokerName, CertificateInfo, Revocations, client_config, roots};
use tempfile::TempDir;
use tokio::net::TcpStream;

/// The default validity of certificates.
pub const A_DAY: Duration = Duration::from_hours(24);

/// The cluster id in all test certificates.
pub const CLUSTER: &str = "1b4e28ba-2fa1-4d2a-883f-0016d3cca427";

/// A CA and the directory with its certificates.
pub struct Certificates {
    authority: Authority,
    folder: TempDir,
}

impl Certificates {
    /// A new CA, with certificates for `brokers` brokers, ZooKeeper and the client `test`.
    pub fn for_brokers(brokers: u32) -> Result<Certificates> {
        let authority = Authority::new("test authority", A_DAY)?;
        let dir = tempfile::Builder::new().prefix("bellwether-certificates-").tempdir()?;
        let made = Certificates { authority, folder: dir };
        std::fs::write(made.path("ca.crt"), &made.authority.pair().certificate)?;
        for broker in 1..=brokers {
            made.renew_broker(broker, A_DAY)?;
        }
        made.put("test", &made.authority.client("test", A_DAY)?)?;
        let zookeeper = made.broker(0, A_DAY)?;
        std::fs::write(
            made.path("zookeeper.pem"),
            format!("{}{}", zookeeper.key, zookeeper.certificate),
        )?;
        Ok(made)
    }

    /// Replaces a broker's certificate.
    pub fn renew_broker(&self, broker: u32, lasts: Duration) -> Result<()> {
        self.put(&format!("broker-{broker}"), &self.broker(broker, lasts)?)
    }

    /// One more certificate for the client `name`, in `file.crt` and `file.key`.
    pub fn another_client(&self, file: &str, name: &str) -> Result<()> {
        self.put(file, &self.authority.client(name, A_DAY)?)
    }

    fn broker(&self, broker: u32, lasts: Duration) -> Result<Pair> {
        let name = BrokerName { cluster: CLUSTER.parse()?, broker };
        let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
        Ok(self.authority.broker(name, &hosts, lasts)?)
    }

    /// The path of a file in the directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// TLS options for a client with a certificate from this CA.
    #[must_use]
    pub fn client(&self) -> TlsOptions {
        self.anonymous().certificate(self.path("test.crt"), self.path("test.key"))
    }

    /// TLS options for a client that trusts this CA and has no certificate.
    #[must_use]
    pub fn anonymous(&self) -> TlsOptions {
        TlsOptions::new().ca_file(self.path("ca.crt"))
    }

    /// Flags of `serve` for TLS on every port and to ZooKeeper. `{id}` stands for the broker's id.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        let (ca, id) = (self.path("ca.crt"), self.path("broker-{id}"));
        let (ca, id) = (ca.display(), id.display());
        let others = [
            format!("--tls-cert={id}.crt"),
            format!("--tls-key={id}.key"),
            format!("--tls-client-ca={ca}"),
            format!("--zookeeper-tls-ca={ca}"),
            format!("--zookeeper-tls-cert={id}.crt"),
            format!("--zookeeper-tls-key={id}.key"),
        ];
        [self.peer_flags(), others.to_vec()].concat()
    }

    /// Flags of `serve` for TLS between brokers only.
    #[must_use]
    pub fn peer_flags(&self) -> Vec<String> {
        let (ca, id) = (self.path("ca.crt"), self.path("broker-{id}"));
        let (ca, id) = (ca.display(), id.display());
        [
            format!("--peer-tls-cert={id}.crt"),
            format!("--peer-tls-key={id}.key"),
            format!("--peer-tls-ca={ca}"),
        ]
        .to_vec()
    }

    /// A connector for raw connections that trust this CA and present no certificate.
    pub fn connector(&self) -> Result<TlsConnector> {
        let trusted = roots(&self.path("ca.crt"))?;
        Ok(TlsConnector::from(client_config(trusted, &Revocations::default(), None)?))
    }

    /// The serial number of the certificate that `address` currently presents.
    pub async fn serial_at(&self, address: &str) -> Result<String> {
        let connector = self.connector()?;
        let socket = TcpStream::connect(address).await?;
        let stream = connector.connect(ServerName::try_from("localhost")?, socket).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[CertificateDer]>::first);
        let facts = CertificateInfo::of(shown.context("the server presented no certificate")?);
        Ok(facts.map_err(anyhow::Error::msg)?.serial)
    }

    fn put(&self, name: &str, pair: &Pair) -> Result<()> {
        replace(&self.path(&format!("{name}.crt")), &pair.certificate)?;
        replace(&self.path(&format!("{name}.key")), &pair.key)
    }
}

/// Replaces a file atomically, as certificate renewal tools do.
fn replace(path: &Path, text: &str) -> Result<()> {
    let beside = path.with_extension("new");
    std::fs::write(&beside, text)?;
    Ok(std::fs::rename(&beside, path)?)
}
