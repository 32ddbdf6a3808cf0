//! TLS between brokers: which peers are accepted, how others are refused, and that a failed
//! handshake never proves a broker dead.

use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{BrokerName, Files};
use tempfile::TempDir;

use super::*;
use crate::config::tls::Tls;

const VALIDITY: Duration = Duration::from_hours(1);

/// A CA, and a directory for the certificates it issues.
pub(super) struct TestCa {
    authority: Authority,
    dir: TempDir,
}

impl TestCa {
    pub(super) fn new() -> TestCa {
        let authority = Authority::new("test authority", VALIDITY).unwrap();
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        TestCa { authority, dir }
    }

    fn broker(&self, broker: u32, cluster: ClusterId) -> Pair {
        let name = BrokerName { cluster: cluster.0, broker };
        self.authority.broker(name, &["localhost".to_owned()], VALIDITY).unwrap()
    }

    fn put(&self, pair: &Pair) -> Files {
        let path = |name: &str| self.dir.path().join(name);
        let number = std::fs::read_dir(self.dir.path()).unwrap().count();
        let (certificate, key) = (path(&format!("{number}.crt")), path(&format!("{number}.key")));
        std::fs::write(&certificate, &pair.certificate).unwrap();
        std::fs::write(&key, &pair.key).unwrap();
        Files { certificate, key, ca: Some(path("ca.crt")), crl: None }
    }

    /// The peer TLS configuration for `broker` in `cluster`.
    pub(super) fn tls(&self, broker: u32, cluster: ClusterId) -> Arc<PeerTls> {
        let files = self.put(&self.broker(broker, cluster));
        Tls::default().with_peer(files, BrokerId(broker)).unwrap().peer().unwrap()
    }

    async fn start(&self, broker: u32) -> Broker {
        self.start_with(broker, self.tls(broker, CLUSTER)).await
    }

    async fn start_with(&self, broker: u32, tls: Arc<PeerTls>) -> Broker {
        Broker::secured(broker, 1, CLUSTER, 8 * 1024 * 1024, Some(tls)).await
    }
}

/// Connects to the peer port of `broker` with `tls`, sends `hello` and returns the reply.
pub(super) async fn answer_to(
    broker: &Broker,
    tls: &Arc<PeerTls>,
    hello: &PeerHello,
) -> Result<PeerFrame, String> {
    let socket = TcpStream::connect(broker.address).await.unwrap();
    let connector = TlsConnector::from(tls.current().client);
    let stream = connector.connect("x.invalid".try_into().unwrap(), socket).await;
    let mut framed = Framed::new(stream.map_err(|error| error.to_string())?);
    framed.write(&PeerFrame::Hello(hello.clone())).await.map_err(|error| error.to_string())?;
    let read =
        tokio::time::timeout(TEST_TIMEOUT, framed.read()).await.expect("no reply and no close");
    read.map_err(|error| error.to_string())?.ok_or_else(|| "closed".to_owned())
}

async fn goodbye_to(broker: &Broker, tls: &Arc<PeerTls>, hello: &PeerHello) -> ErrorBody {
    match answer_to(broker, tls, hello).await {
        Ok(PeerFrame::Goodbye(error)) => error,
        other => panic!("expected Goodbye, got {other:?}"),
    }
}

#[tokio::test]
async fn two_brokers_with_certificates_of_one_cluster_connect_and_exchange_batches_of_every_size() {
    let ca = TestCa::new();
    let (mut leader, mut follower) = (ca.start(1).await, ca.start(2).await);
    follower.dials(1, leader.address);
    let (up, _) = follower.next_up(Side::Dialed).await;
    assert_eq!(up, incarnation_of(1, 1));
    assert_eq!(leader.next_up(Side::Accepted).await.0, incarnation_of(2, 1));
    // A frame larger than a TLS record spans several records, and its last bytes need a flush.
    for bytes in [1, 16 * 1024, 300_000] {
        let batch = batch_of(queue(1), 0, bytes);
        let run = run_of(queue(1), std::slice::from_ref(&batch));
        let sent = leader.peers.to_follower(incarnation_of(2, 1), PeerFrame::Append(vec![run]));
        assert_eq!(sent, SendOutcome::Sent);
        let arrived = follower.next_frame(|frame| match frame {
            PeerFrame::Append(runs) => Some(runs[0].batches.clone()),
            _ => None,
        });
        assert_eq!(decoded(arrived.await), vec![batch]);
    }
}

/// A reset followed by a refused connection proves a broker dead, with TLS as without.
#[tokio::test]
async fn a_secure_connection_that_is_reset_and_then_refused_proves_a_broker_dead() {
    let ca = TestCa::new();
    let mut broker = ca.start(2).await;
    let tls = ca.tls(1, CLUSTER);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let played = accept_with_tls(&listener, &tls, &hello_of(1, 1, CLUSTER)).await;
    broker.next_up(Side::Dialed).await;
    drop((listener, played));
    assert_eq!(broker.next_dead().await, incarnation_of(1, 1));
}

async fn accept_with_tls(
    listener: &TcpListener,
    tls: &Arc<PeerTls>,
    hello: &PeerHello,
) -> Framed<impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + use<>> {
    let (socket, _) = listener.accept().await.unwrap();
    let acceptor = bellwether_tls::tokio_rustls::TlsAcceptor::from(tls.current().server);
    let mut framed = Framed::new(acceptor.accept(socket).await.unwrap());
    handshake::accept_handshake(&mut framed, hello, None).await.unwrap();
    framed
}

/// An isolated broker still leads, and another process answers at its address with a new
/// incarnation. If that counted as proof of death, a second leader would be elected at once. Only
/// the holder of the broker's certificate can supply that proof.
#[tokio::test]
async fn an_answer_without_the_brokers_certificate_is_no_evidence_of_its_death() {
    let ca = TestCa::new();
    let other_ca = TestCa::new();
    let mut broker = ca.start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let good = ca.tls(1, CLUSTER);
    drop(accept_with_tls(&listener, &good, &hello_of(1, 1, CLUSTER)).await);
    broker.next_up(Side::Dialed).await;
    broker.next_down(Side::Dialed).await;

    // Try another broker of the cluster, the right broker id from another CA, and then plaintext.
    for tls in [ca.tls(3, CLUSTER), other_ca.tls(1, CLUSTER)] {
        let (socket, _) = listener.accept().await.unwrap();
        let acceptor = bellwether_tls::tokio_rustls::TlsAcceptor::from(tls.current().server);
        if let Ok(stream) = acceptor.accept(socket).await {
            let mut framed = Framed::new(stream);
            let welcomed =
                handshake::accept_handshake(&mut framed, &hello_of(1, 2, CLUSTER), None).await;
            assert!(welcomed.is_err(), "the dialer sent its hello despite a wrong certificate");
        }
    }
    let (mut plain, _) = listener.accept().await.unwrap();
    let mut framed = Framed::new(&mut plain);
    framed.write(&PeerFrame::Hello(hello_of(1, 2, CLUSTER))).await.unwrap();
    drop(plain);

    // The real broker returns with the same incarnation. If any answer above had counted as proof,
    // `Dead` would arrive before `Up`.
    let _played = accept_with_tls(&listener, &good, &hello_of(1, 1, CLUSTER)).await;
    broker
        .next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Dead { .. }) => panic!("an impostor proved the peer dead"),
            ShardInput::Peer(PeerEvent::Up { .. }) => Some(()),
            _ => None,
        })
        .await;
}

#[tokio::test]
async fn hello_must_match_the_broker_id_and_cluster_in_the_certificate() {
    let ca = TestCa::new();
    let broker = ca.start(2).await;
    let third = ca.tls(3, CLUSTER);
    let error = goodbye_to(&broker, &third, &hello_of(1, 1, CLUSTER)).await;
    assert_eq!(error.code, ErrorCode::WrongCertificate);
    assert!(error.message.contains("broker 1") && error.message.contains("broker/3"), "{error:?}");

    let elsewhere = ClusterId(Uuid::from_u128(8));
    let foreign = ca.tls(3, elsewhere);
    let error = goodbye_to(&broker, &foreign, &hello_of(3, 1, CLUSTER)).await;
    assert_eq!(error.code, ErrorCode::WrongCertificate);
    assert!(error.message.contains(&elsewhere.to_string()), "{error:?}");

    let taken = answer_to(&broker, &third, &hello_of(3, 1, CLUSTER)).await;
    assert!(matches!(taken, Ok(PeerFrame::Hello(_))), "{taken:?}");
}

#[tokio::test]
async fn peer_port_refuses_a_client_certificate_from_the_same_ca() {
    let ca = TestCa::new();
    let broker = ca.start(2).await;
    let files = ca.put(&ca.authority.client("billing", VALIDITY).unwrap());
    let as_peer = Tls::default().with_peer(files.clone(), BrokerId(1)).unwrap_err().to_string();
    assert!(as_peer.contains("names no broker"), "{as_peer}");

    let material = files.read().unwrap();
    let client = bellwether_tls::peer_client_config(&material).unwrap();
    let server =
        bellwether_tls::server_config(&material, bellwether_tls::ClientCertificates::Ignored)
            .unwrap();
    let configs = crate::config::tls::PeerConfigs { server, client };
    let as_client = Arc::new(PeerTls::open(files, move |_| Ok(configs.clone())).unwrap());
    let error = goodbye_to(&broker, &as_client, &hello_of(1, 1, CLUSTER)).await;
    assert_eq!(error.code, ErrorCode::WrongCertificate);
    assert!(error.message.contains("port for brokers"), "{error:?}");
}

#[tokio::test]
async fn certificate_from_another_ca_is_refused_by_both_ends() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let broker = ca.start(2).await;
    let error =
        answer_to(&broker, &other_ca.tls(1, CLUSTER), &hello_of(1, 1, CLUSTER)).await.unwrap_err();
    // Both CAs have the same name, so verification fails on the signature.
    assert!(error.contains("BadSignature"), "{error}");

    // The dialer trusts the broker here, and the broker does not trust the dialer.
    let files = other_ca.put(&other_ca.broker(1, CLUSTER));
    let trusting = Files { ca: Some(ca.dir.path().join("ca.crt")), ..files };
    let trusting = Tls::default().with_peer(trusting, BrokerId(1)).unwrap().peer().unwrap();
    let error = answer_to(&broker, &trusting, &hello_of(1, 1, CLUSTER)).await.unwrap_err();
    assert!(error.contains("UnknownCA") || error.contains("DecryptError"), "{error}");
}

#[tokio::test]
async fn peer_tls_mismatch_is_reported_in_both_directions() {
    let ca = TestCa::new();
    let secured = ca.start(2).await;
    let mut framed = Framed::new(TcpStream::connect(secured.address).await.unwrap());
    framed.write(&PeerFrame::Hello(hello_of(1, 1, CLUSTER))).await.unwrap();
    match (Played { framed }).next().await {
        PeerFrame::Goodbye(error) => {
            assert_eq!(error.code, ErrorCode::TlsExpected);
            assert!(error.message.contains("--peer-tls-cert"), "{error:?}");
        }
        other => panic!("expected Goodbye, got {other:?}"),
    }

    let plain = Broker::start(1).await;
    let config =
        PeersConfig { tls: Some(ca.tls(2, CLUSTER)), ..secured.peers.shared.config.clone() };
    let socket = TcpStream::connect(plain.address).await.unwrap();
    let target =
        dial::Target { incarnation: incarnation_of(1, 1), address: String::new(), tls: true };
    let Err(error) = transport::secure_outbound(&config, &target, socket).await else {
        panic!("a TLS handshake with a plaintext broker must fail")
    };
    assert!(error.to_string().contains("does not answer in TLS"), "{error}");
}

#[tokio::test]
async fn a_certificate_for_another_broker_or_an_expired_one_is_refused_when_it_is_read() {
    let ca = TestCa::new();
    let files = ca.put(&ca.broker(3, CLUSTER));
    let error = Tls::default().with_peer(files, BrokerId(1)).unwrap_err().to_string();
    assert!(error.contains("for broker 3, and this is broker 1"), "{error}");

    let name = BrokerName { cluster: CLUSTER.0, broker: 1 };
    let expired = ca.authority.broker(name, &[], Duration::ZERO).unwrap();
    let files = ca.put(&expired);
    // Certificate validity has a resolution of one second.
    eventually("the certificate expires", || {
        let opened = Tls::default().with_peer(files.clone(), BrokerId(1));
        opened.is_err_and(|error| error.to_string().contains("has expired"))
    })
    .await;
}
