//! Clients and brokers refuse a revoked certificate as soon as they have read the revocation list
//! (CRL).

use std::sync::Arc;
use std::time::Duration;

use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::rustls::{ClientConfig, ServerConfig};
use bellwether_tls::tokio_rustls::{TlsAcceptor, TlsConnector};
use bellwether_tls::{
    BrokerName, ClientCertificates, Files, ReloadOutcome, Reloadable, Reloading, Revocations, Side,
    TlsError, client_config, explain, peer_client_config, revocations, roots, server_config,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use uuid::Uuid;

const VALIDITY: Duration = Duration::from_hours(1);

struct TestCa {
    authority: Authority,
    dir: TempDir,
}

impl TestCa {
    fn new() -> TestCa {
        let authority = Authority::new("test authority", VALIDITY).unwrap();
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        TestCa { authority, dir }
    }

    fn broker(&self, broker: u32) -> Pair {
        let name = BrokerName { cluster: Uuid::from_u128(7), broker };
        self.authority.broker(name, &["localhost".to_owned()], VALIDITY).unwrap()
    }

    /// Replaces the CRL with one that revokes exactly `pairs`.
    fn write_crl(&self, pairs: &[&Pair]) {
        self.write("list.crl", &self.authority.revoke(pairs, VALIDITY).unwrap());
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    fn files(&self, name: &str, pair: &Pair) -> Files {
        let path = |end: &str| self.dir.path().join(end);
        self.write(&format!("{name}.crt"), &pair.certificate);
        self.write(&format!("{name}.key"), &pair.key);
        Files {
            certificate: path(&format!("{name}.crt")),
            key: path(&format!("{name}.key")),
            ca: Some(path("ca.crt")),
            crl: Some(path("list.crl")),
        }
    }

    fn client(&self, pair: Option<&Pair>) -> Arc<ClientConfig> {
        let list = revocations(&self.dir.path().join("list.crl")).unwrap();
        let identity = pair.map(|pair| self.files("client", pair).read().unwrap());
        let roots = roots(&self.dir.path().join("ca.crt")).unwrap();
        client_config(roots, &list, identity.as_ref()).unwrap()
    }
}

/// Runs a handshake and returns the results of the dialer and the acceptor.
async fn handshake(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
) -> (Result<(), String>, Result<(), String>) {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let text = |error: std::io::Error, side| explain(&error, side).unwrap_or(error.to_string());
    let dials = async {
        let name = "localhost".try_into().unwrap();
        let mut stream = TlsConnector::from(client)
            .connect(name, ours)
            .await
            .map_err(|error| text(error, Side::Dialer))?;
        // In TLS 1.3, the dialer learns of a refusal only after its handshake has completed.
        let mut one = [0];
        stream.read_exact(&mut one).await.map_err(|error| text(error, Side::Dialer))?;
        Ok(())
    };
    let accepts = async {
        let mut stream = TlsAcceptor::from(server)
            .accept(theirs)
            .await
            .map_err(|error| text(error, Side::Acceptor))?;
        stream.write_all(&[1]).await.map_err(|error| text(error, Side::Acceptor))?;
        stream.flush().await.map_err(|error| text(error, Side::Acceptor))
    };
    tokio::join!(dials, accepts)
}

fn mutual_tls_server(files: &Files) -> Arc<ServerConfig> {
    server_config(&files.read().unwrap(), ClientCertificates::Required).unwrap()
}

#[tokio::test]
async fn a_client_whose_certificate_was_revoked_is_refused_and_others_are_not() {
    let ca = TestCa::new();
    let (good, bad) = (
        ca.authority.client("good", VALIDITY).unwrap(),
        ca.authority.client("bad", VALIDITY).unwrap(),
    );
    ca.write_crl(&[&bad]);
    let server = mutual_tls_server(&ca.files("broker", &ca.broker(1)));
    let (dialer, acceptor) = handshake(ca.client(Some(&good)), server.clone()).await;
    assert_eq!((dialer, acceptor), (Ok(()), Ok(())));
    let (dialer, acceptor) = handshake(ca.client(Some(&bad)), server).await;
    assert!(acceptor.unwrap_err().contains("revoked"));
    assert!(dialer.unwrap_err().contains("Revoked"));
}

#[tokio::test]
async fn a_broker_whose_certificate_was_revoked_is_refused_by_clients_and_by_brokers() {
    let ca = TestCa::new();
    let (good, bad) = (ca.broker(1), ca.broker(2));
    ca.write_crl(&[&bad]);
    let (from_good, from_bad) = (ca.files("good", &good), ca.files("bad", &bad));
    let peer = |files: &Files| peer_client_config(&files.read().unwrap()).unwrap();
    for dialer in [ca.client(Some(&good)), peer(&from_good)] {
        let (dialed, _) = handshake(dialer.clone(), mutual_tls_server(&from_good)).await;
        assert_eq!(dialed, Ok(()));
        let (dialed, _) = handshake(dialer, mutual_tls_server(&from_bad)).await;
        assert!(dialed.unwrap_err().contains("revoked"));
    }
    let (_, accepted) = handshake(peer(&from_bad), mutual_tls_server(&from_good)).await;
    assert!(accepted.unwrap_err().contains("revoked"));
}

/// Brokers do not check each other's host names, but always check the CA.
#[tokio::test]
async fn a_peer_with_another_host_name_is_accepted_but_one_of_another_ca_is_not() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    ca.write_crl(&[]);
    other_ca.write_crl(&[]);
    let name = BrokerName { cluster: Uuid::from_u128(7), broker: 2 };
    let nameless = ca.authority.broker(name, &["elsewhere".to_owned()], VALIDITY).unwrap();
    let mine = ca.files("mine", &ca.broker(1));
    let dialer = || peer_client_config(&mine.read().unwrap()).unwrap();
    let (dialed, accepted) =
        handshake(dialer(), mutual_tls_server(&ca.files("two", &nameless))).await;
    assert_eq!((dialed, accepted), (Ok(()), Ok(())));
    let theirs = mutual_tls_server(&other_ca.files("theirs", &other_ca.broker(2)));
    assert!(handshake(dialer(), theirs).await.0.is_err());
}

#[tokio::test]
async fn a_changed_crl_is_reloaded_and_a_bad_one_keeps_the_old_in_use() {
    let ca = TestCa::new();
    let lost = ca.authority.client("lost", VALIDITY).unwrap();
    ca.write_crl(&[]);
    let files = ca.files("broker", &ca.broker(1));
    let reloading =
        Reloading::open(files, |material| server_config(material, ClientCertificates::Required))
            .unwrap();
    let accepts_lost = async || handshake(ca.client(Some(&lost)), reloading.current()).await.1;
    assert_eq!(accepts_lost().await, Ok(()));
    ca.write_crl(&[&lost]);
    assert!(matches!(reloading.reload(true), ReloadOutcome::Replaced(_)));
    assert!(accepts_lost().await.unwrap_err().contains("revoked"));

    ca.write("list.crl", "nothing");
    let ReloadOutcome::Refused(error) = reloading.reload(true) else { panic!("not refused") };
    assert!(matches!(error, TlsError::NoRevocations { .. }), "{error}");
    assert!(error.to_string().contains("list.crl"), "{error}");
    ca.write_crl(&[&lost]);
    assert!(accepts_lost().await.is_err(), "the old list stays");
}

/// The test extends the CRL as `bellwether certs revoke` does.
#[tokio::test]
async fn an_extended_crl_keeps_its_earlier_entries() {
    let ca = TestCa::new();
    let pairs: Vec<Pair> = ["first", "second", "third"]
        .map(|name| ca.authority.client(name, VALIDITY).unwrap())
        .into();
    let mut list: Option<String> = None;
    for (pair, expected) in pairs.iter().zip(["first", "second"]) {
        let text = pair.certificate.clone();
        let (longer, added) =
            ca.authority.revoke_more(list.as_deref(), &[text.clone(), text], VALIDITY).unwrap();
        assert_eq!(added, [format!("CN={expected}")]);
        list = Some(longer);
    }
    ca.write("list.crl", &list.unwrap());
    let server = mutual_tls_server(&ca.files("broker", &ca.broker(1)));
    for (pair, refused) in pairs.iter().zip([true, true, false]) {
        let (_, accepted) = handshake(ca.client(Some(pair)), server.clone()).await;
        assert_eq!(accepted.is_err(), refused, "{accepted:?}");
    }
}

#[test]
fn an_unreadable_crl_is_named_and_a_crl_is_optional() {
    let ca = TestCa::new();
    let files = ca.files("broker", &ca.broker(1));
    assert!(files.read().unwrap_err().to_string().contains("list.crl"));
    let without = Files { crl: None, ..files };
    server_config(&without.read().unwrap(), ClientCertificates::Required).unwrap();
    let roots = roots(&ca.dir.path().join("ca.crt")).unwrap();
    client_config(roots, &Revocations::default(), None).unwrap();
}
